package snapshots

import (
	"context"
	"errors"
	"io/fs"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/controller/access"
)

// abandonedWriter holds the lock of an abandoned workspace for ever. It is not a valid v1alpha1.WriterID, so no
// takeover can name it.
const abandonedWriter = "-abandoned"

// abandonIfRequested carries out spec.abandon, and returns a problem if the workspace is abandoned.
//
// The status cannot show whether a node has opened the workspace, because it lags behind the store. So the controller
// competes with the nodes for the first record, which only one of them can commit (docs/adr/0055).
func (r *workspaceReconciler) abandonIfRequested(ctx context.Context, w *v1alpha1.Workspace) error {
	if w.AbandonRequested() {
		locked, err := r.lockIfNeverOpened(ctx, w)
		if err != nil {
			return err
		}
		w.Status.Abandoned = locked
	}
	if w.Status.Abandoned {
		return access.Problemf(v1alpha1.ReasonWorkspaceNotFound, "the workspace was abandoned before its first mount: mount it with a base or a size to create it again")
	}
	return nil
}

// lockIfNeverOpened reports whether no node has opened the workspace, and none ever can.
func (r *workspaceReconciler) lockIfNeverOpened(ctx context.Context, w *v1alpha1.Workspace) (bool, error) {
	// The status does not prove that the workspace has no directory: it may be from a backup.
	if !w.Prepared() {
		if _, err := r.store.list(ctx, dirOf(w)); errors.Is(err, fs.ErrNotExist) {
			return true, nil
		}
	}
	store := generations.Store{Files: r.store.files(ctx, dirOf(w))}
	head, err := readHead(store)
	if err != nil {
		return false, err
	}
	if head.Number == 0 {
		_, err := store.Commit(generations.Record{Writer: generations.Writer{ID: abandonedWriter}})
		if err != nil && !errors.Is(err, generations.ErrConflict) {
			return false, storeProblem("locking the workspace", err)
		}
		if head, err = readHead(store); err != nil {
			return false, err
		}
	}
	return head.Writer.ID == abandonedWriter, nil
}
