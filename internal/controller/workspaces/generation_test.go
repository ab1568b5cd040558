package workspaces

import (
	"errors"
	"os"
	"testing"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
)

func testGenerations(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(*workspaces){
		"the writer in the status gets the lock, once":        statusWriterGetsLock,
		"another store without the step changes no status":    otherStoreIsIgnored,
		"a backup that is newer than the status is kept":      newerBackupIsKept,
		"an idle workspace reports only a real loss":          idleOneReportsLoss,
		"pending requests are aborted":                        restoredRequestsAreAborted,
		"a missing directory is created only for its content": missingOneIsRecreated,
		"a forged base snapshot is not linked":                forgedBaseIsNotLinked,
		"a fork needs its pin":                                forkNeedsRestoredPin,
		"retained data admits the nodes too":                  retainedDataEntersGeneration,
		"purged data does not displace its successor":         successorIsNotDisplaced,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, api)) })
	}
}

// lose updates a workspace's status, and deletes its directory.
func (f *workspaces) lose(w *v1alpha1.Workspace) {
	f.Helper()
	f.sync(w)
	f.must(os.RemoveAll(f.dir(w)))
}

// movedSinceBackup returns a workspace of the writer b, whose directory is from the time of the writer a.
func (f *workspaces) movedSinceBackup() (w *v1alpha1.Workspace, restore func()) {
	f.Helper()
	w = f.mountedWith("old")
	restore = f.backUp(w)
	f.release(w, "a")
	f.open(w, "b")
	f.save(f.store.SeriesOf(w), "new", 1)
	f.sync(w)
	restore()
	return w, restore
}

// expectRepair checks that a writer must save its whole copy, and that nothing is lost once it has.
func (f *workspaces) expectRepair(w *v1alpha1.Workspace, writer string) {
	f.Helper()
	lastRecord := w.Status.Record
	f.expectCondition(w, ready, mounted, "")
	head := f.head(w)
	hasLock := head.IsLockedBy(writer) && head.Writer.PodUID == string(f.pod.UID) && head.Generation == f.settings.Generation
	if !hasLock || !head.NeedsFullSave || head.Number <= lastRecord || savedCondition(w).Reason == v1alpha1.ReasonStored {
		f.Fatalf("the head is %+v, and the status %+v", head, w.Status)
	}
	asAgent := checkpoints.Writer{Series: f.store.SeriesOf(w), ID: writer, Size: head.Object.Size}
	_, err := asAgent.Save(f.Context(), head, checkpoints.SaveOptions{}, checkpointstest.Write(f.Context(), map[string]string{"present": ""}))
	f.must(err)
	f.release(w, writer)
	f.expectNoLoss(w)
}

func (f *workspaces) expectNoLoss(w *v1alpha1.Workspace) {
	f.Helper()
	f.expectCondition(w, ready, available, "")
	if catalog.FindCondition(w, v1alpha1.ConditionChangesLost).Reason != "" || f.head(w).AwaitsResume() || w.Status.Store != f.settings {
		f.Fatalf("the status is %+v", w.Status)
	}
}

func statusWriterGetsLock(f *workspaces) {
	w, restore := f.movedSinceBackup()
	f.settings.Generation++
	f.expectRepair(w, "b")

	f.open(w, "c")
	f.lose(w)
	f.expectCondition(w, ready, v1alpha1.ReasonWorkspaceRefused, "no record")
	restore()
	if f.sync(w); !f.head(w).IsLockedBy("a") || f.head(w).Generation != 1 || w.Status.LostRecord == "" {
		f.Errorf("after a later restore, the head is %+v, and the status %+v", f.head(w), w.Status)
	}
}

func otherStoreIsIgnored(f *workspaces) {
	f.settings.Name = "s3://lost"
	w, _ := f.movedSinceBackup()
	f.settings.Name = "s3://new"
	f.expectCondition(w, ready, v1alpha1.ReasonStoreUnavailable, "raise store.generation")
	f.settings.Generation++
	f.expectRepair(w, "b")
}

func newerBackupIsKept(f *workspaces) {
	w := f.mountedWith("old")
	f.save(f.store.SeriesOf(w), "last", 1)
	f.release(w, "a")
	f.settings.Generation++
	f.expectNoLoss(w)
}

func idleOneReportsLoss(f *workspaces) {
	for _, isSavedSince := range []bool{false, true} {
		w := f.mountedWith("old")
		restore := f.backUp(w)
		if isSavedSince {
			f.save(f.store.SeriesOf(w), "new", 1)
		}
		f.release(w, "a")
		f.sync(w)
		restore()
		f.settings.Generation++
		if !isSavedSince {
			f.expectNoLoss(w)
			continue
		}
		f.expectCondition(w, v1alpha1.ConditionChangesLost, v1alpha1.ReasonChangesLost, "older one")
		if f.open(w, "b"); f.head(w).Loss(0).Cause != grant.LossRollback {
			f.Errorf("the next Pod learns nothing from %+v", f.head(w))
		}
	}
}

func restoredRequestsAreAborted(f *workspaces) {
	w, older, newer := f.mountedWithHistory()
	f.drop(w, 0)
	restore := f.backUp(w)
	f.rewind(w, older)
	f.sync(w)
	restore()
	f.settings.Generation++
	f.expectDrop(w, dropFailed, "store was replaced")
	f.expectRewind(w, canceled, "store was replaced")
	f.expectHistory(w, older, newer)
}

func missingOneIsRecreated(f *workspaces) {
	idle, unused := f.filled("16Mi"), f.createWorkspace("16Mi")
	running := f.filledOnGit(map[string]string{"base": "base"})
	f.open(running, "b")
	original, restoreIdle := f.head(running), f.backUp(idle)
	f.lose(idle)
	f.lose(unused)
	f.lose(running)
	f.settings.Generation++

	f.expectRepair(running, "b")
	if head := f.head(running); head.Object != original.Object || head.Base != original.Base || !head.NeedsGit() {
		f.Errorf("the head is %+v, and was %+v", head, original)
	}
	f.expectNoLoss(unused)
	f.expectCondition(idle, ready, v1alpha1.ReasonWorkspaceRefused, "from a backup")
	restoreIdle()
	f.expectNoLoss(idle)
}

func baseSnapshotIsLinkedAgain(f *workspaces) {
	s := f.snapshotOf(f.filled("16Mi"), "")
	f.expect(s, v1alpha1.ReasonStored, "")
	var w *v1alpha1.Workspace
	prepare := func() {
		w = f.createWorkspace("", func(spec *v1alpha1.WorkspaceSpec) { spec.Snapshot = &v1alpha1.SnapshotSource{Name: s.Name} })
		f.open(w, "b")
		f.lose(w)
		f.settings.Generation++
	}
	reconcileAndDie := func() {
		write := f.write
		f.write = func(func() error) error { return errors.New("killed") }
		_, _ = f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w))
		f.write = write
	}
	f.untilComplete(prepare, reconcileAndDie, func() {
		if f.expectRepair(w, "b"); f.head(w).Snapshot.Root.String() != s.Status.Digest {
			f.Fatalf("the head is %+v", f.head(w))
		}
	})

	prepare()
	f.must(os.RemoveAll(f.dir(s)))
	f.expectStranded(w, "snapshot "+s.Name)
}

func forgedBaseIsNotLinked(f *workspaces) {
	f.user = author("ada")
	adas := f.filled("16Mi")
	f.user = author("bob")
	intact, lost := f.filled("16Mi"), f.mountedWith("file")
	f.sync(intact)
	f.lose(lost)
	for _, w := range []*v1alpha1.Workspace{intact, lost} {
		w.Status.Snapshot.Ref = adas.Ref() + "@" + f.head(adas).Newest().Root.String()
		f.must(f.api.Status().Update(f.Context(), w))
	}
	f.settings.Generation++
	if f.sync(intact); f.head(intact).Snapshot.Exists() {
		f.Errorf("Bob's workspace contains Ada's files: %+v", f.head(intact))
	}
	f.expectStranded(lost, "the data of another object")
}

// expectStranded checks that a workspace's copy stays on its node until the user purges it.
func (f *workspaces) expectStranded(w *v1alpha1.Workspace, cause string) {
	f.Helper()
	f.expectCondition(w, ready, v1alpha1.ReasonWorkspaceRefused, cause)
	if f.expectCondition(w, saved, v1alpha1.ReasonSaveFailed, "only copy"); f.hasDir(w) {
		f.Fatalf("the head is %+v", f.head(w))
	}
	f.deleteWithPurge(w)
	if f.sync(w) || !f.head(w).KeepTombstone {
		f.Errorf("after the purge, the head is %+v", f.head(w))
	}
}

func forkNeedsRestoredPin(f *workspaces) {
	parent := f.filled("16Mi")
	earlier := f.fork(parent)
	restore := f.backUp(parent)
	later := f.fork(parent)
	original := f.head(earlier)
	for _, fork := range []*v1alpha1.Workspace{later, earlier} {
		f.open(fork, "b")
		f.lose(fork)
	}
	restore()
	f.settings.Generation++

	if f.expectRepair(earlier, "b"); f.head(earlier).Object != original.Object {
		f.Errorf("the head is %+v, and was %+v", f.head(earlier), original)
	}
	f.expectStranded(later, "lacks the fork's pin")

	next := f.createWorkspace("", forkOf(parent, f.head(parent).Newest()))
	f.expectCondition(next, ready, v1alpha1.ReasonInProgress, "does not match the store yet")
	f.expectNoLoss(parent)
	f.expectNoLoss(next)
	f.expectForks(parent, earlier, next)
}

func retainedDataEntersGeneration(f *workspaces) {
	w := f.filled("16Mi")
	f.retain(w)
	f.settings.Generation++
	if f.must(f.sweep()); f.head(w).Generation != 1 {
		f.Errorf("the head is %+v", f.head(w))
	}
	// A new cluster starts with the generation 0, whatever its backup has.
	f.settings.Generation = 0
	adopter := f.recreate(w)
	if f.expectAdopted(adopter, w); f.head(adopter).Generation != 0 {
		f.Errorf("the head is %+v", f.head(adopter))
	}
}

// A day's backup keeps what was purged on that day, beside the next workspace of that name.
func successorIsNotDisplaced(f *workspaces) {
	purged := f.filled("16Mi")
	restorePurged := f.backUp(purged)
	f.deleteWithPurge(purged)
	f.sync(purged)

	f.clock.Step(time.Hour)
	successor := f.recreate(purged)
	f.open(successor, "b")
	f.save(f.store.SeriesOf(successor), "work", 1)
	f.release(successor, "b")
	f.sync(successor)
	f.retain(successor)

	restorePurged()
	f.settings.Generation++
	p := f.process()
	p.requested = []string{successor.Status.StoreID, purged.Status.StoreID}
	f.must(p.reconcileRequested())
	w := f.recreate(successor)
	f.expectCondition(w, ready, v1alpha1.ReasonDuplicateData, successor.Status.StoreID)
	w.Annotations = successor.Annotations // as in a backup of the object
	f.must(f.api.Update(f.Context(), w))
	f.expectAdopted(w, successor)
}
