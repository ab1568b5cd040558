package workspace

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// cacheCheckInterval limits how long a kept image or a cached pack outlasts a purge or a drop of history.
const cacheCheckInterval = time.Hour

// keptCheckpoint returns the digest of the checkpoint in the kept image that a copy with the record rec can use, or "".
func (m *Manager) keptCheckpoint(rec overlay.Record) string {
	for _, image := range m.cfg.Disk.KeptImages() {
		if image.Fits(rec) {
			return image.Version
		}
	}
	return ""
}

// runCacheChecks checks all that the node has cached at once and at each interval, until ctx is canceled.
func (m *Manager) runCacheChecks(ctx context.Context, images []overlay.KeptImage, dirs []store.Directory) {
	for {
		for _, image := range images {
			m.runCheck(ctx, image.Key.Workspace, func() error { return m.checkImage(ctx, image) })
		}
		for _, dir := range dirs {
			m.runCheck(ctx, dir.ID, func() error { return m.cfg.Store.CheckCached(ctx, dir) })
		}
		select {
		case <-ctx.Done():
			return
		case <-m.host.Clock.After(cacheCheckInterval):
		}
		images, dirs = m.cfg.Disk.KeptImages(), m.unreadDirectories()
	}
}

// unreadDirectories returns the directories with cached packs whose heads no saver reads. Each read of a head deletes
// the cached packs that it does not list.
func (m *Manager) unreadDirectories() []store.Directory {
	isRead := map[store.Directory]bool{}
	for _, w := range m.all() {
		isRead[store.Directory{Namespace: w.pod.Namespace, ID: w.writer().Workspace.ID}] = true
	}
	return slices.DeleteFunc(m.cfg.Store.CachedDirectories(), func(dir store.Directory) bool { return isRead[dir] })
}

func (m *Manager) runCheck(ctx context.Context, name string, check func() error) {
	if err := panics.CatchAndLog(m.cfg.Log, check); err != nil && ctx.Err() == nil {
		m.cfg.Log.Warn("checking whether cached data has been purged", "directory", name, "error", err)
	}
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
