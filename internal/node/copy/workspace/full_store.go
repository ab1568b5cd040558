package workspace

import (
	"context"
	"time"

	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
)

// fullStoreRetry is how long a save that did not fit waits at most for a sign that it does now.
const fullStoreRetry = 10 * time.Minute

// fullStore describes a save that has failed because the store was full. Each such attempt takes all free space for a
// moment, and so fails the writes of every other user of the shared volume.
type fullStore struct {
	failedAt time.Time
	// changed is the save's estimate, and free is what the store had left after the save's files were deleted.
	changed, free int64
}

// noteFull remembers a save that did not fit, unless it cannot measure that. It requires the workspace's turn.
func (w *workspace) noteFull(ctx context.Context, layers stored.Layers) {
	m := w.manager
	changed, err := m.cfg.Store.Compare(ctx, layers, w.currentParent())
	if err != nil {
		return
	}
	if free, err := m.cfg.Store.FreeBytes(ctx, w.writer()); err == nil {
		w.lastFull = fullStore{failedAt: m.host.Clock.Now(), changed: changed, free: free}
	}
}

// isStillFull reports whether a save of that many changed bytes would fail as the last one has. It requires the
// workspace's turn.
func (w *workspace) isStillFull(ctx context.Context, changed int64) bool {
	m, last := w.manager, w.lastFull
	isRecent := m.host.Clock.Now().Sub(last.failedAt) < fullStoreRetry
	if !isRecent || changed < last.changed {
		return false
	}
	free, err := m.cfg.Store.FreeBytes(ctx, w.writer())
	if err != nil {
		return false
	}
	hasGrown := free > last.free+last.free/8 // other users change it a little all the time
	return !hasGrown && free < changed
}
