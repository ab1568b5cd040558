package workspace

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// cacheCheckInterval limits how long a kept image or a cached pack outlasts a purge or a drop of history.
// A check that has failed is repeated sooner.
const cacheCheckInterval, cacheRetryInterval = time.Hour, 5 * time.Minute

// keptCheckpoint returns the digest of the checkpoint in the kept image that a copy with the record rec can use, or "".
func (m *Manager) keptCheckpoint(rec overlay.Record) string {
	for _, image := range m.cfg.Disk.KeptImages() {
		if image.Fits(rec) {
			return image.Version
		}
	}
	return ""
}

// runCacheChecks makes these checks at once, and new ones at each interval, until ctx is canceled.
func (m *Manager) runCacheChecks(ctx context.Context, checks []func(context.Context) error) {
	succeeds := func(check func(context.Context) error) bool {
		err := panics.CatchAndLog(m.cfg.Log, func() error { return check(ctx) })
		if err != nil && ctx.Err() == nil {
			m.cfg.Log.Warn("checking whether cached data has been purged", "error", err)
		}
		return err == nil
	}
	for ; ; checks = m.listCacheChecks() {
		for left := cacheCheckInterval; left > 0; {
			delay := left
			if checks = slices.DeleteFunc(checks, succeeds); len(checks) > 0 {
				delay = cacheRetryInterval
			}
			left -= delay
			select {
			case <-ctx.Done():
				return
			case <-m.host.Clock.After(delay):
			}
		}
	}
}

// listCacheChecks returns a check for each kept image, and for the cached packs of each directory that no saver reads.
func (m *Manager) listCacheChecks() (checks []func(context.Context) error) {
	for _, image := range m.cfg.Disk.KeptImages() {
		checks = append(checks, func(ctx context.Context) error { return m.checkImage(ctx, image) })
	}
	var writers []stored.Writer
	for _, w := range m.all() {
		writers = append(writers, w.writer())
	}
	return append(checks, m.cfg.Store.CacheChecks(writers)...)
}

// checkImage deletes a kept image that may contain data which its user has removed from the store. The free blocks of an
// image contain deleted files of any age, so it does not matter when the history was dropped.
func (m *Manager) checkImage(ctx context.Context, image overlay.KeptImage) error {
	reader := stored.Writer{Pod: plan.Ref{Namespace: image.Pod.Namespace, UID: stored.CacheChecker}, Workspace: image.Workspace()}
	head, err := m.cfg.Store.Head(ctx, reader)
	isGone := errors.Is(err, records.ErrPurged) || errors.Is(err, fs.ErrNotExist)
	if err != nil && !isGone {
		return err
	}
	if isGone || head.WasDropRequested() {
		m.cfg.Disk.EvictImage(image.ID)
	}
	return nil
}
