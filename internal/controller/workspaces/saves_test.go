package workspaces

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/workers"
)

// requestSave raises spec.saveRequest, and returns it.
func (f *workspaces) requestSave(w *v1alpha1.Workspace) int64 {
	f.Helper()
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.SaveRequest++ })
	f.sync(w)
	return w.Spec.SaveRequest
}

// expectEnded checks the last save request that has ended, and a part of its error.
func (f *workspaces) expectEnded(w *v1alpha1.Workspace, number int64, failure string) {
	f.Helper()
	f.sync(w)
	if s := w.Status; s.SaveRequest != number || !strings.Contains(s.SaveRequestError, failure) || (failure == "") != (s.SaveRequestError == "") {
		f.Fatalf("the status is %+v, want the request %d with %q", s, number, failure)
	}
}

func (f *workspaces) expectRequested(id string, number int64) {
	f.Helper()
	f.reload(f.pod)
	if got := f.saveRequests(); len(got) != 1 || got[id].Number != number {
		f.Fatalf("the requests are %+v, want only %d for %s", got, number, id)
	}
}

func saveIsRequested(f *workspaces) {
	w := f.createWorkspace("")
	if f.expectEnded(w, f.requestSave(w), ""); w.Status.SaveRequestCheckpoint.Number == 0 {
		f.Errorf("a workspace without changes has no checkpoint: %+v", w.Status)
	}
	f.open(w, "a")

	failing := f.requestSave(w)
	f.expectRequested("a", failing)
	f.reportOn(w, "a", grant.WorkspaceReport{Requested: grant.SaveResult{Number: failing, Failure: grant.Failure{Code: grant.CodeSaveFailed, Message: "the cause"}}})
	f.expectEnded(w, failing, "the cause")

	// A result counts once the store has its record, also if the next request has been made meanwhile.
	first, second := f.requestSave(w), f.requestSave(w)
	f.expectRequested("a", second)
	f.reportOn(w, "a", grant.WorkspaceReport{Record: f.head(w).Number + 1, Requested: grant.SaveResult{Number: first}})
	f.expectEnded(w, failing, "the cause")
	f.expectCondition(w, saved, waiting, "")
	f.save(f.store.SeriesOf(w), "file", 1)
	if f.expectEnded(w, first, ""); w.Status.SavedAt == nil {
		f.Errorf("the status is %+v", w.Status)
	}

	// After a revocation, the final save is the result.
	f.revoke()
	f.reportOn(w, "a", grant.WorkspaceReport{Requested: grant.SaveResult{Number: second, Failure: grant.Failure{Code: grant.CodeSaveFailed}}})
	f.expectEnded(w, first, "")
	f.release(w, "a")
	f.expectEnded(w, second, "")

	f.open(w, "b")
	f.expectRequested("b", f.requestSave(w))
}

func foreignReports(f *workspaces) {
	w := f.createWorkspace("")
	f.open(w, "a")
	number := f.requestSave(w)
	forged := grant.WorkspaceReport{Failure: grant.Failure{Code: grant.CodeNoSpace}, Requested: grant.SaveResult{Number: number}}
	expectIgnored := func() {
		f.Helper()
		f.expectEnded(w, 0, "")
		f.expectCondition(w, saved, waiting, "")
	}
	f.reportOn(w, "another-copy", forged)
	expectIgnored()

	f.reportOn(w, "a", grant.WorkspaceReport{Record: 99, Progress: grant.Progress{Written: -1, Total: 1 << 62}, Requested: grant.SaveResult{Number: 99}})
	expectIgnored()

	f.deletePod(0)
	f.createPod(metav1.ObjectMeta{Name: f.pod.Name})
	f.reportOn(w, "a", forged)
	expectIgnored()
}

// expectPoll checks how the controller waits for a workspace that has just been reconciled, and returns that poll.
func (f *workspaces) expectPoll(w *v1alpha1.Workspace, want expectation) poll {
	f.Helper()
	seen, _ := f.poller.get(workers.RequestFor(w))
	if seen.expects != want || f.poller.interval(seen) == 0 || f.poller.hasChanged(f.Context(), seen) {
		f.Fatalf("the poll is %+v, want one with the expectation %d", seen, want)
	}
	return seen
}

func (f *workspaces) expectNoPoll(w *v1alpha1.Workspace) {
	f.Helper()
	if seen, isWatched := f.poller.get(workers.RequestFor(w)); isWatched && f.poller.interval(seen) > 0 {
		f.Fatalf("the workspace is polled: %+v", seen)
	}
}

func pollsOnlyWithoutReport(f *workspaces) {
	w := f.createWorkspace("")
	expectIdle := func() {
		f.Helper()
		if f.sync(w); !f.result.IsZero() {
			f.Errorf("an idle workspace is reconciled again: %+v", f.result)
		}
		f.expectNoPoll(w)
	}
	expectIdle()
	f.open(w, "a")
	expectIdle()

	f.deletePod(0)
	f.sync(w)
	seen := f.expectPoll(w, expectsChange)
	f.release(w, "a")
	if !f.poller.hasChanged(f.Context(), seen) {
		f.Error("the release goes unnoticed")
	}
	expectIdle()
}

func nodeIsReplaced(f *workspaces) {
	w := f.createWorkspace("")
	inquiries := f.storageFor(inquiry.Dir)
	reply := func(hasCopy bool) {
		f.Helper()
		seen := f.expectPoll(w, expectsChange)
		listing, err := inquiry.List(f.Context(), inquiries)
		f.must(err)
		f.must(listing.Reply(f.Context(), inquiries, string(f.agent.UID), func(inquiry.Inquiry) bool { return hasCopy }))
		if !f.poller.hasChanged(f.Context(), seen) {
			f.Error("the reply goes unnoticed")
		}
	}
	expectTakeover := func(want string) {
		f.Helper()
		if f.sync(w); w.Status.Takeover != want {
			f.Fatalf("the status is %+v, want the takeover %q", w.Status, want)
		}
	}
	const writer = "replaced" // no other test's workspace has it
	f.open(w, writer)
	f.deletePod(0)
	expectTakeover("")
	reply(true)
	expectTakeover("")

	// The controller does not see the deletion, and the old reply is about another Node.
	f.must(f.api.Delete(f.Context(), f.node))
	f.node = &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: f.node.Name}, Status: f.node.Status}
	f.must(f.api.Create(f.Context(), f.node))
	expectTakeover(writer)
	reply(true)
	expectTakeover("")

	// The Node stays, but its disk does not. That is not forgotten with the agent's Pod.
	reply(false)
	expectTakeover(writer)
	f.must(f.api.Delete(f.Context(), f.agent, client.GracePeriodSeconds(0)))
	expectTakeover(writer)

	countInquiries := func() int {
		f.clock.Step(2 * inquiryLifetime)
		f.must(f.workspaceReconciler().deleteOldInquiries(f.Context()))
		files, err := inquiries.List(f.Context(), inquiry.Dir)
		f.must(err)
		return len(files)
	}
	if countInquiries() == 0 {
		f.Error("the inquiries about a writer are removed")
	}
	f.createPod(metav1.ObjectMeta{GenerateName: "pod-"})
	f.open(w, "successor")
	if f.sync(w); countInquiries() > 0 {
		f.Error("the inquiries outlive their writer")
	}
}
