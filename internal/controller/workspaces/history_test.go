package workspaces

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

const (
	completed  = v1alpha1.ReasonCompleted
	canceled   = v1alpha1.ReasonRequestCanceled
	notKept    = v1alpha1.ReasonCheckpointNotFound
	dropFailed = v1alpha1.ReasonDropHistoryFailed

	// oldSize is that of the file which only the older checkpoint of withHistory has.
	oldSize = 5000
)

func testHistory(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(*workspaces){
		"the record has spec.history, and so has retained data": keepIsRecorded,
		"a note reaches its checkpoint":                         notesAreRecorded,
		"an unmounted workspace is rewound, and back":           rewindIsUndone,
		"a drop removes the data":                               dropRemovesData,
		"a request that cannot be met is refused":               requestsAreRefused,
		"a damaged workspace refuses requests":                  damageRefusesRequests,
		"a mounted one shows a result once its Pod sees it":     writerRewinds,
		"a rewind does not strike late":                         rewindIsAborted,
		"an old manifest repeats nothing":                       staleManifests,
		"a store from an older backup repeats nothing":          storeLosesRequests,
		"a killed controller ends each request once":            killedDuringRequests,
		"a snapshot has any kept checkpoint":                    snapshotOfCheckpoint,
		"a snapshot of a checkpoint survives a prune":           snapshotDuringPrune,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, api)) })
	}
}

// mountedWithHistory returns a workspace that the writer "a" has, and its checkpoints with the files "old" and "new".
func (f *workspaces) mountedWithHistory() (w *v1alpha1.Workspace, older, newer records.Checkpoint) {
	f.Helper()
	w = f.createWorkspace("16Mi")
	f.open(w, "a")
	f.save(f.store.SeriesOf(w), "old", oldSize)
	f.save(f.store.SeriesOf(w), "new", 1)
	all := f.head(w).Checkpoints
	return w, all[0], all[1]
}

// withHistory returns a released workspace, and its checkpoints with the files "old" and "new".
func (f *workspaces) withHistory() (w *v1alpha1.Workspace, older, newer records.Checkpoint) {
	f.Helper()
	w, older, newer = f.mountedWithHistory()
	f.release(w, "a")
	return w, older, newer
}

// rewind requests a rewind as a client does, and reconciles nothing.
func (f *workspaces) rewind(w *v1alpha1.Workspace, to records.Checkpoint) {
	f.Helper()
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) {
		s.Rewind = v1alpha1.RewindRequest{Request: max(s.Rewind.Request, w.Status.Rewind.Request) + 1, Checkpoint: to.Number, Digest: to.Root.String()}
	})
}

func (f *workspaces) drop(w *v1alpha1.Workspace, before int64) {
	f.Helper()
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) {
		s.DropHistory = v1alpha1.DropHistoryRequest{Request: max(s.DropHistory.Request, w.Status.DropHistory.Request) + 1, Before: before}
	})
}

// work runs historyWorker for the last request that was handed over, and reports whether there was one.
func (f *workspaces) work(w *v1alpha1.Workspace) (bool, error) {
	work := f.handedOver
	if work == nil {
		return false, nil
	}
	f.handedOver = nil
	_, err := work(f.Context(), workers.RequestFor(w))
	return true, err
}

// finish alternates between reconciling the workspace and running the history worker, until no work is left.
func (f *workspaces) finish(w *v1alpha1.Workspace) {
	f.Helper()
	for hasWorked := true; hasWorked; {
		f.sync(w)
		var err error
		hasWorked, err = f.work(w)
		f.must(err)
	}
}

func (f *workspaces) expectResult(got v1alpha1.RequestResult, number int64, reason, text string) {
	f.Helper()
	if got.Request != number || got.Reason != reason || !strings.Contains(got.Message, text) {
		f.Fatalf("the result is %+v, want the request %d with %q and %q", got, number, reason, text)
	}
}

// expectRewind and expectDrop check the result of the request in the spec.
func (f *workspaces) expectRewind(w *v1alpha1.Workspace, reason, text string) {
	f.Helper()
	f.finish(w)
	f.expectResult(w.Status.Rewind.RequestResult, w.Spec.Rewind.Request, reason, text)
}

func (f *workspaces) expectDrop(w *v1alpha1.Workspace, reason, text string) {
	f.Helper()
	f.finish(w)
	f.expectResult(w.Status.DropHistory, w.Spec.DropHistory.Request, reason, text)
}

// expectHistory checks the content of all checkpoints, and that no request can change them any more.
func (f *workspaces) expectHistory(w *v1alpha1.Workspace, want ...records.Checkpoint) {
	f.Helper()
	f.finish(w)
	head := f.head(w)
	roots := func(all []records.Checkpoint) (text string) {
		for _, c := range all {
			text += c.Root.String() + " "
		}
		return text
	}
	if roots(head.Checkpoints) != roots(want) || hasPendingRequest(head) {
		f.Fatalf("the head is %+v, want the content of %+v", head, want)
	}
}

// storeHasOldFile searches all files of a workspace's directory.
func (f *workspaces) storeHasOldFile(w *v1alpha1.Workspace) (has bool) {
	f.Helper()
	f.must(filepath.WalkDir(f.dir(w), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		has = has || bytes.Contains(content, []byte(checkpointstest.Incompressible(oldSize)[:64]))
		return err
	}))
	return has
}

// expectIdle checks that a reconcile changes nothing, and that nothing but an event causes the next one.
func (f *workspaces) expectIdle(w *v1alpha1.Workspace) {
	f.Helper()
	version, number := w.ResourceVersion, f.head(w).Number
	f.sync(w)
	hasWritten := w.ResourceVersion != version || f.head(w).Number != number
	if hasWritten || !f.result.IsZero() || f.handedOver != nil {
		f.Errorf("an idle workspace has caused work: %+v, %+v", f.result, w.Status)
	}
	f.expectNoPoll(w)
}

func (f *workspaces) expectAudited(count int, texts ...string) {
	f.Helper()
	found := 0
	for line := range strings.Lines(f.audit.String()) {
		hasAll := true
		for _, text := range texts {
			hasAll = hasAll && strings.Contains(line, text)
		}
		if hasAll {
			found++
		}
	}
	if found != count {
		f.Errorf("%d lines have %q, want %d:\n%s", found, texts, count, f.audit.String())
	}
}

func keepIsRecorded(f *workspaces) {
	w := f.filled("")
	if number := f.head(w).Number; number != 4 {
		f.Errorf("the defaults have cost a commit: the head is %d", number)
	}
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.History = v1alpha1.History{KeepLast: 150, KeepDaily: new(int32(0))} })
	f.sync(w)
	want := records.Keep{Last: 150, Hourly: 24}
	if got := f.head(w).Keep; got != want {
		f.Errorf("the record keeps %+v", got)
	}
	f.expectIdle(w)

	f.retain(w)
	retained := v1alpha1.NewRetainedData(f.namespace, v1alpha1.RetainedDirectory{Namespace: f.namespace, StoreID: w.Status.StoreID})
	f.reload(retained)
	if got := catalog.KeepOf(retained.Data.Workspace.Spec(f.user).History); got != want {
		f.Errorf("a template would continue its retained data with %+v", got)
	}
}

func notesAreRecorded(f *workspaces) {
	w, _, newer := f.mountedWithHistory()
	request := func(note string) int64 {
		f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.SaveRequest, s.SaveNote = s.SaveRequest+1, note })
		f.sync(w)
		return w.Spec.SaveRequest
	}
	expectNote := func(note string, kept int32) {
		f.Helper()
		f.expectEnded(w, w.Spec.SaveRequest, "")
		got := w.Status.SaveRequestCheckpoint
		isNewest := got.Number == w.Status.Checkpoint.Number && got.Digest == newer.Root.String()
		if !isNewest || f.head(w).Newest().Note != note || w.Spec.SaveNote != "" || w.Status.KeptCheckpoints != kept {
			f.Fatalf("the status is %+v, want the note %q", w.Status, note)
		}
	}

	// The result is the checkpoint that the agent names, also after a later save.
	number := request("private 1")
	if f.reload(f.pod); f.saveRequests()["a"].Note != "private 1" {
		f.Fatalf("the Pod has %v", f.pod.Annotations)
	}
	noted, err := f.store.SeriesOf(w).Update(f.Context(), func(r *records.Record) error { return r.AddNote("private 1") })
	f.must(err)
	f.save(f.store.SeriesOf(w), "later", 1)
	newer = f.head(w).Newest()
	f.reportOn(w, "a", grant.WorkspaceReport{Requested: grant.SaveResult{Number: number, Checkpoint: grant.Checkpoint{Number: noted.Number, Digest: noted.Newest().Root.String()}}})
	if f.expectEnded(w, number, ""); w.Status.SaveRequestCheckpoint.Number != noted.Number || w.Status.Checkpoint.Number != newer.Number {
		f.Fatalf("the status is %+v", w.Status)
	}

	f.sync(w)
	if f.reload(f.pod); f.saveRequests()["a"].Note != "" {
		f.Errorf("after the save, the Pod has %v", f.pod.Annotations)
	}

	// The final save knows nothing of the request.
	f.revoke()
	request("private 2")
	f.release(w, "a")
	expectNote("private 2", 5)

	request("private 2")
	expectNote("private 2", 5)
	request("")
	expectNote("private 2", 5)
	request("private 3")
	expectNote("private 3", 6)
	f.expectIdle(w)
	f.expectAudited(0, "private")
}

func rewindIsUndone(f *workspaces) {
	w, older, newer := f.withHistory()
	f.rewind(w, older)
	f.sync(w)
	if f.expectPoll(w, expectsChange); w.Status.Rewind.Request != 0 {
		f.Fatalf("a pending request has a result: %+v", w.Status.Rewind)
	}
	f.expectRewind(w, completed, "")
	result := w.Status.Rewind
	isShown := result.Checkpoint.Number == w.Status.Checkpoint.Number && result.Checkpoint.RewoundTo == older.Number
	if !isShown || result.Previous.Digest != newer.Root.String() {
		f.Fatalf("the status is %+v", w.Status)
	}
	f.rewind(w, records.Checkpoint{Number: result.Previous.Number})
	f.expectRewind(w, completed, "")
	f.expectHistory(w, older, newer, older, newer)
	f.expectIdle(w)
	for _, reason := range []string{waiting, completed} {
		f.expectAudited(1, "action=rewind-workspace", "workspace="+w.Ref(), "user="+f.user.User, fmt.Sprint("checkpoint=", older.Number, " request=1"), "reason="+reason)
	}
}

func dropRemovesData(f *workspaces) {
	w, older, newer := f.withHistory()
	if !f.storeHasOldFile(w) {
		f.Fatal("the search cannot find the file")
	}
	f.drop(w, older.Number)
	f.expectDrop(w, completed, "")
	f.expectHistory(w, older, newer)
	f.drop(w, 0)
	if f.expectDrop(w, completed, ""); f.storeHasOldFile(w) || w.Status.KeptCheckpoints != 1 {
		f.Errorf("the store still has the file: %+v", w.Status)
	}
	f.expectIdle(w)
	f.expectAudited(2, "action=drop-history", "user="+f.user.User, "request=2")

	// A rewind gets its target before a drop in the same spec takes that.
	w, older, _ = f.withHistory()
	f.rewind(w, older)
	f.drop(w, 0)
	f.expectRewind(w, completed, "")
	f.expectDrop(w, completed, "")

	// A mount does not wait for a drop, which its node then continues.
	w, _, _ = f.withHistory()
	f.drop(w, 0)
	f.sync(w)
	requested := f.head(w).Number
	f.beforeCommit(func() { f.open(w, "b") })
	_, err := f.work(w)
	f.must(err)
	if f.sync(w); !f.head(w).Drop.Pending || w.Status.DropHistory.Request != 0 {
		f.Errorf("the drop is %+v", f.head(w).Drop)
	}
	f.expectAnnounced(w, "b", requested)

	// Another announcement would interrupt the drop, so the node's own commits cause none.
	f.save(f.store.SeriesOf(w), "file", 1)
	f.expectAnnounced(w, "b", requested)
}

func requestsAreRefused(f *workspaces) {
	f.limit("1Gi")
	unopened := f.createWorkspace("16Mi")
	f.sync(unopened)
	f.rewind(unopened, records.Checkpoint{Number: 4})
	f.expectRewind(unopened, notKept, "no other checkpoint")
	f.drop(unopened, 0)
	if f.expectDrop(unopened, completed, "no checkpoint"); unopened.Opened() {
		f.Errorf("the requests have opened the workspace: %+v", unopened.Status)
	}

	w, older, newer := f.withHistory()
	f.rewind(w, records.Checkpoint{Number: 1})
	f.expectRewind(w, notKept, fmt.Sprint("the nearest is ", older.Number))
	f.rewind(w, records.Checkpoint{Number: older.Number, Root: newer.Root})
	f.expectRewind(w, notKept, "another digest")
	f.drop(w, 99)
	f.expectDrop(w, notKept, fmt.Sprint("the nearest is ", newer.Number))

	// On a full volume, not even the refusal can be committed.
	f.hook = fullVolume
	f.rewind(w, older)
	f.expectRewind(w, v1alpha1.ReasonNoSpace, "full")
	f.hook = performAll
	f.expectHistory(w, older, newer)

	p := &v1alpha1.MountPolicy{}
	p.Name = f.user.Policy
	f.reload(p)
	p.Spec.Allow = []v1alpha1.Rule{{Git: &v1alpha1.GitRule{URL: "https://example.org/app"}}}
	f.must(f.api.Update(f.Context(), p))
	f.rewind(w, older)
	f.drop(w, 0)
	f.expectRewind(w, v1alpha1.ReasonPolicyDenied, "")
	f.expectDrop(w, v1alpha1.ReasonPolicyDenied, "")
	f.expectAudited(2, "reason=PolicyDenied", "user="+f.user.User)
	f.expectHistory(w, older, newer)

	f.open(w, "b")
	f.sync(w)
	f.must(f.api.Delete(f.Context(), w))
	f.rewind(w, older)
	f.expectRewind(w, v1alpha1.ReasonTerminating, "being deleted")
}

func fullVolume(op storagetest.Op, _ string, perform func() error) error {
	if op == storagetest.Create {
		return storage.ErrFull
	}
	return perform()
}

func damageRefusesRequests(f *workspaces) {
	w, older, newer := f.withHistory()
	f.must(checkpointstest.Flip(f.Context(), f.store.SeriesOf(w), f.head(w).Packs[0], oldSize/2))
	f.rewind(w, older)
	f.expectRewind(w, v1alpha1.ReasonDamaged, `"old"`)
	f.expectHistory(w, older, newer)

	// What was refused without the records stays refused when they are back.
	w, older, newer = f.withHistory()
	restore := f.backUp(w)
	f.must(os.RemoveAll(f.dir(w)))
	f.rewind(w, older)
	f.drop(w, 0)
	f.expectEnded(w, f.requestSave(w), "restore the workspace's directory")
	f.expectRewind(w, v1alpha1.ReasonWorkspaceRefused, "restore")
	restore()
	f.expectDrop(w, v1alpha1.ReasonWorkspaceRefused, "restore")
	f.expectHistory(w, older, newer)
}

// expectAnnounced checks which record the writer's Pod names to its agent.
func (f *workspaces) expectAnnounced(w *v1alpha1.Workspace, writer string, record int64) {
	f.Helper()
	f.sync(w)
	f.reload(f.pod)
	if got := f.saveRequests()[writer]; got.Record != record {
		f.Fatalf("the Pod has %+v, want the record %d", got, record)
	}
}

func (f *workspaces) expectPending(w *v1alpha1.Workspace) {
	f.Helper()
	if f.finish(w); !w.HasRewindRequest() || !f.head(w).Rewind.Pending || f.result.RequeueAfter == 0 {
		f.Fatalf("the rewind is %+v, the status has %+v, and the result is %+v", f.head(w).Rewind, w.Status.Rewind, f.result)
	}
}

func writerRewinds(f *workspaces) {
	w, older, _ := f.mountedWithHistory()
	writer := checkpoints.Writer{Series: f.store.SeriesOf(w), ID: "a", Size: 16 << 20}
	expectOnlyAfterRemount := func(reason string) {
		f.Helper()
		if f.finish(w); !w.HasRewindRequest() {
			f.Fatalf("the Pod may lack the mount, but the status has %+v", w.Status.Rewind)
		}
		f.reportOn(w, "a", grant.WorkspaceReport{Record: f.head(w).Number, Rewind: w.Spec.Rewind.Request})
		f.expectRewind(w, reason, "")
	}
	save := f.requestSave(w)
	f.rewind(w, older)
	f.expectPending(w)
	f.expectAnnounced(w, "a", f.head(w).Number)
	f.expectRequested("a", save)
	_, err := writer.Update(f.Context(), func(r *records.Record) error { return r.FailRewind(1, v1alpha1.ReasonWorkspaceBusy, "a shell") })
	f.must(err)
	expectOnlyAfterRemount(v1alpha1.ReasonWorkspaceBusy)

	f.rewind(w, older)
	f.expectPending(w)
	_, err = writer.Rewind(f.Context(), 2, records.Checkpoint{})
	f.must(err)
	expectOnlyAfterRemount(completed)

	// The controller takes over what a Pod leaves pending.
	f.rewind(w, older)
	f.expectPending(w)
	f.revoke()
	f.expectPending(w)
	f.release(w, "a")
	f.expectRewind(w, completed, "")
}

func rewindIsAborted(f *workspaces) {
	w, older, newer := f.mountedWithHistory()
	start := func() {
		f.Helper()
		f.rewind(w, older)
		f.expectPending(w)
	}
	cancel := func(s *v1alpha1.WorkspaceSpec) { s.Rewind.Cancel = true }
	start()
	f.edit(w, cancel)
	f.expectRewind(w, canceled, "withdrawn")
	f.expectAnnounced(w, "a", f.head(w).Number)

	f.rewind(w, older)
	f.edit(w, cancel)
	f.expectRewind(w, canceled, "withdrawn")

	start()
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Rewind = v1alpha1.RewindRequest{} })
	f.finish(w)
	f.expectResult(w.Status.Rewind.RequestResult, 3, canceled, "withdrawn")

	// A long restore is no reason to abort.
	start()
	f.reportOn(w, "a", grant.WorkspaceReport{Progress: grant.Progress{Restoring: true, Total: 1 << 30}})
	f.clock.Step(overdueAfter)
	f.expectPending(w)
	f.reportOn(w, "a", grant.WorkspaceReport{})
	f.expectRewind(w, canceled, "has not carried out")

	// An agent has the time to restart.
	f.must(f.api.Delete(f.Context(), f.agent))
	f.drop(w, 0)
	start()
	f.clock.Step(resultTimeout)
	f.expectRewind(w, canceled, "agent is not ready")
	f.expectDrop(w, dropFailed, "agent is not ready")

	start()
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Takeover = "a" })
	f.expectRewind(w, canceled, "is lost")
	f.rewind(w, older)
	f.expectRewind(w, canceled, "is lost")

	// The controller is down between the request and its work.
	f.release(w, "a")
	f.rewind(w, older)
	f.sync(w)
	f.clock.Step(overdueAfter)
	f.expectRewind(w, canceled, "workspace controller")
	f.expectHistory(w, older, newer)
}
