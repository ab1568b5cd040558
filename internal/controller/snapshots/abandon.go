package snapshots

import (
	"context"
	"slices"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// abandonIfRequested carries out spec.abandon, and returns a problem if the workspace is abandoned.
//
// The status cannot show whether a node has opened the workspace, because it lags behind the store. So the controller
// competes with the nodes for the next record, which only one of them can commit (docs/adr/0055).
func (r *workspaceReconciler) abandonIfRequested(ctx context.Context, w *v1alpha1.Workspace) error {
	if w.AbandonRequested() {
		isAbandoned, err := r.purgeIfNeverOpened(ctx, w)
		if err != nil {
			return err
		}
		w.Status.Abandoned = isAbandoned
	}
	if w.Status.Abandoned {
		return access.Problemf(v1alpha1.ReasonWorkspaceNotFound, "the workspace was abandoned before its first mount: mount it with a base or a size to create it again")
	}
	return nil
}

// purgeIfNeverOpened reports whether no node has opened the workspace, and none ever can. It touches only a directory
// that this very object has created: what it has adopted or could adopt is never lost to a correction.
func (r *workspaceReconciler) purgeIfNeverOpened(ctx context.Context, w *v1alpha1.Workspace) (bool, error) {
	// The status does not prove that the workspace has no directory: it may be from a backup.
	all, err := r.directoriesOf(ctx, w)
	if err != nil {
		return false, err
	}
	own := slices.IndexFunc(all, func(dir directory) bool { return dir.object.UID == string(w.UID) })
	if own < 0 {
		return !w.Prepared(), nil
	}
	if all[own].state == dirUnreadable { // the next step reports that
		return false, nil
	}
	isPurged, err := r.purgeIf(ctx, all[own], func(_ directory, head records.Record) bool { return !head.WasOpened() && !head.Object.Adopted })
	return isPurged, storeProblem("abandoning the workspace", err)
}
