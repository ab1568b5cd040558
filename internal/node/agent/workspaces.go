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

// maxStorageWait is how long an ended Pod stays Terminating for its final saves, so that a drain or an autoscaler
// keeps the node. Saves continue after it.
const maxStorageWait = 10 * time.Minute

// workspaces returns the Pod's copies of workspaces. Each exists until its final save is stored.
func (r *reconciler) workspaces() []delivery.Copy {
	return slices.DeleteFunc(r.copies(), func(c delivery.Copy) bool { return c.Workspace == "" })
}

func (r *reconciler) hasWorkspaces() bool { return len(r.workspaces()) > 0 }

// endNotices are the signs that a Pod is about to end.
type endNotices struct{ terminating, disrupted bool }

// saveOnNotice saves the Pod's workspaces at each new sign of its end. The final save must wait for the Pod's processes
// to exit, and a spot node may be gone by then.
func (r *reconciler) saveOnNotice() {
	notices := endNotices{terminating: r.pod.Terminating, disrupted: r.pod.Disrupted}
	isEnding := notices.terminating || notices.disrupted
	if isEnding && notices != r.state.endNotices && r.hasWorkspaces() {
		r.workspaceManager.SaveSoon(r.pod.UID)
	}
	r.state.endNotices = notices
}

// SaveWorkspaces saves all workspaces of the node and completes the final saves, or returns when ctx is canceled. It
// must follow Start.
func (a *Agent) SaveWorkspaces(ctx context.Context) {
	if a.workspaceManager != nil {
		a.cfg.Log.Info("saving the workspaces before stopping")
		a.workspaceManager.SaveAll(ctx)
	}
}

// reportsOnStorage reports whether the Pod's annotations mention a copy. The agent must then reconcile the
// Pod even if it has nothing of it, because the annotations are outdated: a final save can end during a reconcile or
// just before a restart, and a node can lose its disk.
func reportsOnStorage(pod plan.Pod) bool {
	st, _ := grant.DecodeStatus(ptr.Deref(pod.Ready, "")) // an unreadable one lists nothing
	return len(st.Copies) > 0 || pod.WorkspaceReports != nil
}

// awaitStorage keeps kubelet from removing an ended Pod's volume, and so the Pod, until its final saves
// are stored. It returns for how long, or 0 if the Pod is to be released. A mount in the tree has that effect even
// while no agent runs.
func (r *reconciler) awaitStorage(ctx context.Context) (time.Duration, error) {
	s := r.state
	if !r.hasWorkspaces() {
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
	isWorkspace := func(target string) bool { return s.mounts.get(target).entry.Identity.Workspace != "" }
	revokeErr := r.revoke(ctx, slices.DeleteFunc(s.mounts.targets(), isWorkspace))
	retainErr := r.retain(ctx, delivery.Retention{PodEnded: true})
	return left, errors.Join(revokeErr, retainErr)
}
