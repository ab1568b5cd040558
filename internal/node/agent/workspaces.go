package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// maxStorageWait is how long an ended Pod stays Terminating for its saves and snapshots, so that a drain or an autoscaler
// keeps the node. Saves continue after it.
const maxStorageWait = 10 * time.Minute

func (r *reconciler) hasWorkspaces() bool {
	return slices.ContainsFunc(r.copies(), func(c delivery.Copy) bool { return c.Workspace != "" })
}

// reportsOnStorage reports whether the Pod has a status that may be outdated although the agent has nothing of the Pod: a
// final save can end during a reconcile, or just before a restart.
func reportsOnStorage(pod plan.Pod) bool {
	st, _ := grant.DecodeStatus(ptr.Deref(pod.Ready, "")) // an unreadable one lists nothing
	return len(st.Copies) > 0 || pod.SnapshotStatus != nil
}

// workspaceStatuses returns the entries of the snapshot status that no request has asked for.
func (r *reconciler) workspaceStatuses() grant.SnapshotStatuses {
	statuses := grant.SnapshotStatuses{}
	for _, c := range r.copies() {
		if j := r.state.mounts.get(c.Target).job; j != nil && c.Progress.Restoring {
			j.started = r.cfg.Clock.Now() // a restore may take any time, because each of its reads has a timeout
		}
		status := grant.SnapshotStatus{Restoring: c.Progress.Restoring, Written: c.Progress.Written, Total: c.Progress.Total}
		if c.Err != nil || c.Progress.Total > 0 {
			status.UnsavedSince = c.UnsavedSince
		}
		if c.Err != nil {
			status.Code, status.Message = delivery.ExplainSnapshot(c.Err, grant.CodeSaveFailed)
		}
		if r.pod.UID != "" && status != (grant.SnapshotStatus{}) {
			statuses[c.Workspace] = status
		}
	}
	return statuses
}

// awaitStorage keeps kubelet from removing an ended Pod's volume, and so the Pod, until its snapshots and final saves
// are stored. It returns for how long, or 0 if the Pod is to be released. A mount in the tree has that effect even
// while no agent runs.
func (r *reconciler) awaitStorage(ctx context.Context) (time.Duration, error) {
	s, snapshots := r.state, false
	reported := grant.DecodeSnapshotStatuses(ptr.Deref(r.pod.SnapshotStatus, ""))
	for ref := range grant.DecodeSnapshotRequests(ptr.Deref(r.pod.SnapshotRequests, "")) {
		snapshots = snapshots || !reported[ref].Done()
	}
	if !snapshots && !r.hasWorkspaces() {
		return 0, nil
	}
	if alive, err := r.cfg.Processes.HasProcesses(s.ref.UID); alive || err != nil {
		return 0, nil // the release finds the processes that hold a mount
	}
	if s.termination.exited.IsZero() {
		s.termination.exited = r.cfg.Clock.Now()
	}
	left := maxStorageWait - r.cfg.Clock.Since(s.termination.exited)
	if left <= 0 {
		return 0, nil
	}
	r.cancelUndesiredJobs(nil)
	defer r.updateView(viewTerminating)
	err := r.revoke(ctx, slices.DeleteFunc(s.mounts.targets(), func(target string) bool {
		id := s.mounts.get(target).entry.Identity
		return id.Workspace != "" || snapshots && id.IsCopy()
	}))
	return left, errors.Join(err, r.retain(ctx, delivery.Retention{PodEnded: !snapshots}))
}
