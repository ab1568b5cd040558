package agent

import (
	"context"
	"maps"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
)

// updateStatusFile brings the status file in the Pod's tree up to date, if it has a tree. A failure
// stops nothing, because no revocation may depend on the file; every reconcile retries it.
//
// Unlike the ready annotation, the file does not wait for pending mounts, nor for kubelet to report a
// container to verify: a process that can read it sees the tree.
func (r *reconciler) updateStatusFile(ctx context.Context) {
	if t := r.state.tree; t.Mount != nil && t.Mount.Record != nil {
		if err := t.WriteStatusFile(ctx, r.fileStatus().Encode()); err != nil {
			r.log.Warn("writing the status file", "error", err)
		}
	}
}

// fileStatus returns the mounts and failures that are known at this point of the reconcile.
func (r *reconciler) fileStatus() statusfile.Status {
	found := problems{}
	maps.Copy(found, r.problems)
	r.addMountProblems(found)
	pending, _ := r.pendingMounts()
	maps.DeleteFunc(found, func(key string, _ problem) bool { return pending[key] != "" })
	st := r.state.buildStatus("", found)
	return statusfile.Status{Mounted: st.Mounted, Failed: st.Failed}
}
