package workspaces

import (
	"errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func staleManifests(f *workspaces) {
	w, older, newer := f.withHistory()
	f.rewind(w, older)
	f.drop(w, older.Number)
	f.finish(w)
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.SaveRequest, s.SaveNote = 1, "turn 1" })
	manifest := w.DeepCopy()
	f.finish(w)
	f.rewind(w, newer)
	history := []records.Checkpoint{older, newer, older, older, newer}
	f.expectHistory(w, history...)

	// kubectl apply.
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { *s = manifest.Spec })
	f.expectHistory(w, history...)
	f.expectResult(w.Status.Rewind.RequestResult, 2, completed, "")

	// kubectl replace --force, or a restore without the status. The next request must get a new number.
	f.remove(w)
	w = f.recreate(manifest)
	f.expectHistory(w, history...)
	f.expectResult(w.Status.Rewind.RequestResult, 2, completed, "")
	f.expectDrop(w, completed, "")
	f.expectEnded(w, 1, "before the workspace was first ready")

	// The manifest has requests that the store has never seen.
	f.remove(w)
	w = f.recreate(manifest, func(s *v1alpha1.WorkspaceSpec) {
		s.Rewind.Request = 7
		s.DropHistory = v1alpha1.DropHistoryRequest{Request: 7}
	})
	f.expectRewind(w, canceled, "before the workspace was first ready")
	f.expectDrop(w, canceled, "before the workspace was first ready")
	f.expectHistory(w, history...)

	// The earlier object has left a request pending, and the manifest has the same.
	f.rewind(w, older)
	f.sync(w)
	f.handedOver = nil
	f.remove(w)
	w = f.recreate(w)
	f.expectRewind(w, canceled, "deleted before")
	f.expectHistory(w, history...)

	// A new workspace gets a checkpoint with that number and digest later, and then loses its status.
	fresh := f.createWorkspace("16Mi", func(s *v1alpha1.WorkspaceSpec) { s.Rewind = manifest.Spec.Rewind })
	f.expectRewind(fresh, canceled, "")
	f.open(fresh, "b")
	f.save(f.store.SeriesOf(fresh), "first", 1)
	f.save(f.store.SeriesOf(fresh), "second", 1)
	f.release(fresh, "b")
	history = f.head(fresh).Checkpoints
	f.edit(fresh, func(s *v1alpha1.WorkspaceSpec) { s.Rewind = v1alpha1.RewindRequest{} })
	f.edit(fresh, func(s *v1alpha1.WorkspaceSpec) {
		s.Rewind = v1alpha1.RewindRequest{Request: 1, Checkpoint: history[0].Number}
	})
	fresh.Status.Rewind = v1alpha1.RewindResult{}
	f.must(f.api.Status().Update(f.Context(), fresh))
	f.expectRewind(fresh, canceled, "")
	f.expectHistory(fresh, history...)
}

func storeLosesRequests(f *workspaces) {
	w, older, newer := f.withHistory()
	restoreWithoutRequests := f.backUp(w)
	f.rewind(w, older)
	f.drop(w, 0)
	restoreWithPendingRequests := f.backUp(w)
	f.expectRewind(w, completed, "")
	f.expectDrop(w, completed, "")
	for _, restore := range []func(){restoreWithPendingRequests, restoreWithoutRequests} {
		restore()
		f.expectRewind(w, canceled, "backup")
		f.expectDrop(w, dropFailed, "backup")
		f.expectHistory(w, older, newer)
		f.expectCondition(w, v1alpha1.ConditionChangesLost, v1alpha1.ReasonChangesLost, "older one")
	}
	f.rewind(w, older)
	f.expectRewind(w, completed, "")
}

// killedDuringRequests never lets the first controller write the status, so the second has only the store.
func killedDuringRequests(f *workspaces) {
	var w *v1alpha1.Workspace
	var older, newer records.Checkpoint
	prepare := func(request func()) func() {
		return func() {
			w, older, newer = f.withHistory()
			request()
		}
	}
	step := func() {
		write := f.write
		f.write = func(func() error) error { return errors.New("killed") }
		_, _ = f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w))
		_, _ = f.work(w)
		f.write = write
	}
	note := func(s *v1alpha1.WorkspaceSpec) { s.SaveRequest, s.SaveNote = 1, "turn 1" }
	f.untilComplete(prepare(func() { f.edit(w, note) }), step, func() {
		if f.expectHistory(w, older, newer, newer); f.head(w).Newest().Note != "turn 1" {
			f.Fatalf("the status is %+v", w.Status)
		}
	})
	f.untilComplete(prepare(func() { f.rewind(w, older) }), step, func() {
		f.expectRewind(w, completed, "")
		f.expectHistory(w, older, newer, older)
		f.expectAudited(1, "workspace="+w.Ref(), "reason="+completed)
	})
	f.untilComplete(prepare(func() { f.drop(w, 0) }), step, func() {
		f.expectDrop(w, completed, "")
		if f.expectHistory(w, newer); f.storeHasOldFile(w) {
			f.Fatal("the store still has the file")
		}
	})
}
