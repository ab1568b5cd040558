package agent

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/grant"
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
	return statusfile.Status{Mounted: st.Mounted, Failed: st.Failed, Incomplete: incompleteRequests(r.state.entries, st), Unreserved: r.state.unreserved}
}

// requestEntry is an entry of the grant annotation, valid or not. key is as in grant.Status.Failed.
type requestEntry struct{ key, request, missing string }

// recordRequests records which entries belong together. It must precede every change of the status file, or an
// application could start on the first mount of a request.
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
	awaited, incomplete := map[string]string{}, map[string]string{} // by request, and by target
	for _, e := range entries {
		// CodeHeld is about an earlier mount at the target.
		if code := st.Failed[e.key]; !slices.Contains(st.Mounted, e.key) || code != "" && code != grant.CodeHeld {
			e.missing = e.key
		}
		awaited[e.request] = cmp.Or(awaited[e.request], e.missing)
	}
	for _, e := range entries {
		if awaited[e.request] != "" && slices.Contains(st.Mounted, e.key) {
			incomplete[e.key] = awaited[e.request]
		}
	}
	return incomplete
}
