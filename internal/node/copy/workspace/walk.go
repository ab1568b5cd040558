package workspace

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// walkedLayers are those of a copy's last save, which lists every directory. No work thus depends on the scan of the
// inodes alone (docs/design/store.md#the-scan).
type walkedLayers struct {
	stored.Layers
	// isStill is true if nothing can write to the copy.
	isStill bool
}

func (l *walkedLayers) Stack() upperdir.Stack { return l.Layers.Stack().Walking() }

var errScanMissed = errors.New("a walk has found other changes than the scan of the inodes")

// checkScan counts whether a scan gives the result that a comparison of layers with parent has just given.
func (w *workspace) checkScan(ctx context.Context, layers stored.Layers, parent string, changed int64) {
	walked, isWalked := layers.(*walkedLayers)
	if !isWalked || !walked.isStill || walked.Layers.Stack().Device == nil || parent == "" {
		return
	}
	m := w.manager
	scanned, err := m.cfg.Store.Compare(ctx, walked.Layers, parent)
	switch {
	case err != nil:
	case scanned == changed:
		m.count(&m.counts.Scans, nil)
	default:
		m.cfg.Log.Error(errScanMissed.Error(), "workspace", w.currentKey().Workspace, "walked", changed, "scanned", scanned)
		m.count(&m.counts.Scans, errScanMissed)
	}
}
