package workspace

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// A copy whose filesystem has failed may lack files, so no save of it may become a checkpoint. Its writer takes the
// workspace from itself, and the copy then ends like any superseded one (docs/design/store.md#a-failed-copy).

const failedMessage = "the filesystem of the workspace's copy on the node is damaged: what is readable is stored as recovered changes, " +
	"and the workspace continues from its last checkpoint"

var errFailed = refuse(grant.CodeSuperseded, failedMessage)

// abandon returns a head in which the writer of a failed copy is superseded.
func (w *workspace) abandon(ctx context.Context, head *stored.Head) (*stored.Head, error) {
	w.manager.mu.Lock()
	w.hasFailed = true
	w.manager.mu.Unlock()
	if head.IsSuperseded() {
		return head, nil
	}
	w.manager.cfg.Log.Error("the filesystem of a workspace's copy is damaged", "pod", w.pod, "workspace", w.currentKey().Workspace, "copy", w.id)
	return head.Abandon(ctx)
}

// handleUnopened follows the failure to open a copy for a save. If the copy has failed, it frees the workspace for other
// Pods. It returns cause, unless the store shows that the copy's changes are no longer wanted.
func (w *workspace) handleUnopened(ctx context.Context, cause error) error {
	if !w.copy.HasFailed() {
		return cause
	}
	if _, err := w.readHead(ctx); isUnwanted(err) {
		return err
	}
	return cause
}

// isUnwanted reports whether an error of the store allows a node to delete unsaved changes.
func isUnwanted(err error) bool {
	return errors.Is(err, records.ErrPurged) || errors.Is(err, stored.ErrDiscarded)
}
