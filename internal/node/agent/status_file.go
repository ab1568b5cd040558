package agent

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
)

// updateStatusFile brings the status file in the Pod's tree up to date, if it has a tree. A failure
// stops nothing, because no revocation may depend on the file; every reconcile retries it.
//
// Unlike the ready annotation, the file does not wait for pending mounts, nor for kubelet to report a
// container to verify: a process that can read it sees the tree.
func (r *reconciler) updateStatusFile(ctx context.Context) {
	tree := r.state.tree
	hasTree := tree.Mount != nil && tree.Mount.Record != nil
	if !hasTree {
		return
	}
	if err := tree.WriteStatusFile(ctx, r.fileStatus().Encode()); err != nil {
		r.log.Warn("writing the status file", "error", err)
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
	return statusfile.Status{
		Mounted: st.Mounted, Secrets: r.secretTargets(), Failed: st.Failed, Incomplete: incompleteRequests(r.state.entries, st),
		ChangesLost: r.losses(), Rewound: r.rewinds(), Home: r.homeTarget(), Root: r.rootID(), Unreserved: r.state.unreserved,
	}
}

// losses returns statusfile.Status.ChangesLost.
func (r *reconciler) losses() map[string]grant.Loss {
	losses := map[string]grant.Loss{}
	for _, c := range r.workspaces() {
		if c.Mounted && c.Loss.Cause != "" {
			losses[c.Target] = c.Loss
		}
	}
	return losses
}

// rewinds returns statusfile.Status.Rewound.
func (r *reconciler) rewinds() map[string]statusfile.Rewind {
	rewinds := map[string]statusfile.Rewind{}
	for _, c := range r.workspaces() {
		if c.Mounted && c.Rewound.Checkpoint != 0 {
			rewinds[c.Target] = c.Rewound
		}
	}
	return rewinds
}

// homeTarget returns statusfile.Status.Home.
func (r *reconciler) homeTarget() string {
	for _, c := range r.workspaces() {
		if ref, _ := grant.ParseObjectRef(c.Workspace); c.Mounted && objectname.IsHome(ref.Name) {
			return c.Target
		}
	}
	return ""
}

// requestEntry is an entry of the grant annotation, valid or not. key is as in grant.Status.Failed.
type requestEntry struct{ key, request, missing string }

// recordRequests records which entries were requested together, as by one MountBinding. It must precede every
// change of the status file, or an application could start on the first mount of a request.
func (r *reconciler) recordRequests(set grant.Set) {
	if set.Invalid != nil {
		return // the mounts stay as they are, too
	}
	var entries []requestEntry
	for _, m := range set.Mounts {
		entries = append(entries, requestEntry{m.Target, m.Request, m.Missing})
	}
	if len(set.Refused) > 0 {
		all := grant.Entries(*r.pod.Grant)
		for _, refusal := range set.Refused {
			entries = append(entries, requestEntry{key: refusal.Key, request: all[refusal.Key].Request})
		}
	}
	r.state.entries = entries
}

// incompleteRequests returns statusfile.Status.Incomplete.
func incompleteRequests(entries []requestEntry, st grant.Status) map[string]string {
	awaited := map[string]string{} // for each request, the first part that it lacks
	for _, e := range entries {
		code := st.Failed[e.key]
		hasFailed := code != "" && code != grant.CodeHeld // CodeHeld is about an earlier mount at the target
		if hasFailed || !slices.Contains(st.Mounted, e.key) {
			e.missing = e.key
		}
		awaited[e.request] = cmp.Or(awaited[e.request], e.missing)
	}
	incomplete := map[string]string{}
	for _, e := range entries {
		if awaited[e.request] != "" && slices.Contains(st.Mounted, e.key) {
			incomplete[e.key] = awaited[e.request]
		}
	}
	return incomplete
}
