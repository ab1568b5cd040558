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
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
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
		"a damaged workspace refuses requests":                  damageRefusesRequests,
		"an old manifest repeats nothing":                       staleManifests,
		"a store from an older backup repeats nothing":          storeLosesRequests,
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
