package workspaces

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

// unreliable is a fixture whose store is behind a network, with a controller that keeps its memory between reconciles.
// Only the requests of that controller have faults.
type unreliable struct {
	*workspaces
	network    *storagetest.Network
	conditions storagetest.Conditions
	controller *process
}

//soak:also workspaces
func TestLateRequests(t *testing.T) {
	api := startAPI(t)
	for name, test := range map[string]func(*unreliable){
		"purged data does not come back":             lateWritesAfterAPurge,
		"a check deletes what comes back of a drop":  lateWritesAfterADrop,
		"a workspace that is kept is not marked":     lateDeletionMark,
		"a withdrawn rewind does not become pending": lateRewindRequest,
		"a deleted workspace adopts nothing":         lateAdoption,
		"the directory of a deleted workspace goes":  lateFirstRecord,
	} {
		t.Run(name, func(t *testing.T) { test(newUnreliable(t, api, 0)) })
	}
	for seed := range soak.Size(uint64(1), 50) {
		t.Run(fmt.Sprint("random lives with the seed ", seed), func(t *testing.T) {
			l := &lives{unreliable: newUnreliable(t, api, seed), random: rand.New(rand.NewPCG(seed, 0))}
			l.run()
		})
	}
}

func newUnreliable(t *testing.T, api client.WithWatch, seed uint64) *unreliable {
	f := &unreliable{workspaces: newWorkspaces(t, api)}
	f.network = storagetest.NewNetwork(storage.Local(f.volume.Root), seed, storagetest.Conditions{})
	f.storageFor = func(string) storage.Storage { return f.network }
	f.restart()
	return f
}

func (f *unreliable) restart() {
	f.controller = f.newProcess()
	f.controller.Events = nil // the test reads none, so they would fill their channel
}

// exposed runs a step of the controller under f.conditions.
func (f *unreliable) exposed(step func()) {
	f.network.SetConditions(f.conditions)
	defer f.network.SetConditions(storagetest.Conditions{})
	f.running = f.controller
	defer func() { f.running = nil }()
	step()
}

// reconcileOnce leaves its error to the next call, as the queue does.
func (f *unreliable) reconcileOnce(w *v1alpha1.Workspace) {
	f.exposed(func() { _, _ = f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w)) })
	f.reload(w)
}

func (f *unreliable) sweepOnce(deleted ...client.Object) (err error) {
	f.exposed(func() { err = f.sweep(deleted...) })
	return err
}

// reconcileLate leaves the first commit of a reconcile in flight.
func (f *unreliable) reconcileLate(w *v1alpha1.Workspace) {
	f.Helper()
	f.conditions.Choose = storagetest.Always(storagetest.Delayed)
	f.reconcileOnce(w)
	f.conditions.Choose = nil
	if len(f.network.InFlight()) == 0 {
		f.Fatalf("nothing is in flight, and the status is %+v", w.Status)
	}
}

// duplicating keeps a duplicate of each change of an action in flight.
func (f *unreliable) duplicating(action func()) {
	f.network.SetConditions(storagetest.Conditions{Choose: storagetest.Always(storagetest.Duplicated)})
	defer f.network.SetConditions(storagetest.Conditions{})
	action()
}

// storedFiles returns the paths of the namespace's files, without their directory's ID.
func (f *unreliable) storedFiles() (paths []string) {
	f.Helper()
	files, err := f.network.ListAll(f.Context(), f.namespace)
	f.must(err)
	for _, file := range files {
		_, inDirectory, _ := strings.Cut(file.Name, "/")
		paths = append(paths, inDirectory)
	}
	return paths
}

func (f *unreliable) expectEmptyStoreInTheEnd() {
	f.Helper()
	for range 2 { // the first sweep may purge
		f.clock.Step(2 * retention.TombstoneLifetime)
		f.must(f.sweep())
	}
	if left := f.storedFiles(); len(left) > 0 {
		f.Errorf("the store has %q", left)
	}
}

func (f *workspaces) requestPurge(o client.Object) {
	f.Helper()
	f.reload(o)
	o.SetAnnotations(map[string]string{v1alpha1.PurgeAnnotation: string(o.GetUID())})
	f.must(f.api.Update(f.Context(), o))
}

func lateWritesAfterAPurge(f *unreliable) {
	var old *v1alpha1.Workspace
	f.duplicating(func() { old = f.filled("") })
	f.requestPurge(old)
	f.retain(old)
	if left := f.storedFiles(); len(left) != 1 {
		f.Errorf("the store has %q, want only the tombstone", left)
	}
	f.clock.Step(20 * time.Hour)
	f.must(f.sweep())
	f.network.Flush()
	w := f.recreate(old)
	f.expectNew(w, old)
	f.retain(w)
	f.expectEmptyStoreInTheEnd()
}

func lateWritesAfterADrop(f *unreliable) {
	var w *v1alpha1.Workspace
	f.duplicating(func() { w, _, _ = f.withHistory() })
	f.revoke()
	f.drop(w, 0)
	f.expectDrop(w, completed, "")
	if f.network.Flush(); !f.storeHasOldFile(w) {
		f.Fatal("no pack has come back")
	}
	f.clock.Step(2 * checkInterval)
	f.check(w)
	head := f.head(w)
	recordFiles, err := os.ReadDir(filepath.Join(f.dir(w), "records"))
	if err != nil || f.storeHasOldFile(w) || len(recordFiles) != 2 || len(head.Missing) > 0 {
		f.Errorf("the store has %q: %v", f.storedFiles(), err)
	}
	f.clock.Step(2 * checkInterval)
	if f.check(w); f.head(w).Number != head.Number {
		f.Error("a check that finds nothing has committed a record")
	}
}

func lateDeletionMark(f *unreliable) {
	w := f.idle()
	f.announceExpiry(w)
	f.reconcileLate(w)
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.IdleTTLSeconds = 0 })
	f.reconcileOnce(w)
	if f.network.Flush(); f.head(w).IsDeleted() || w.ReadyCondition().Reason != available {
		f.Errorf("the status is %+v, and the head %+v", w.Status, f.head(w))
	}
}

func lateRewindRequest(f *unreliable) {
	w, older, _ := f.mountedWithHistory()
	f.sync(w)
	f.rewind(w, older)
	f.reconcileLate(w)
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Rewind = v1alpha1.RewindRequest{} })
	f.reconcileOnce(w)
	if f.network.Flush(); f.head(w).Rewind.Pending {
		f.Errorf("the writer would rewind: %+v", f.head(w))
	}
}

func lateAdoption(f *unreliable) {
	old := f.filled("")
	f.retain(old)
	w := f.recreate(old)
	f.reconcileLate(w)
	f.remove(w)
	f.must(f.sweepOnce(w))
	f.network.Flush()
	f.clock.Step(retentionTime)
	f.expectEmptyStoreInTheEnd()
}

func lateFirstRecord(f *unreliable) {
	old := f.createWorkspace("")
	f.reconcileLate(old)
	f.retain(old)
	w := f.recreate(old)
	f.open(w, "a")
	f.save(f.store.SeriesOf(w), "file", 1)
	f.release(w, "a")
	f.sync(w)
	f.network.Flush()
	f.retain(w)
	successor := f.recreate(old)
	f.expectAdopted(successor, w)
	f.requestPurge(successor)
	f.retain(successor)
	f.expectEmptyStoreInTheEnd()
}

// lives creates and deletes Workspaces of one name at random, and knows what content their users expect.
type lives struct {
	*unreliable
	random *rand.Rand
	w      *v1alpha1.Workspace
	// content is the root that the newest checkpoint must have, or zero.
	content pack.Digest
	saves   int
}

func (l *lives) run() {
	l.conditions = storagetest.Conditions{FaultOneIn: 2, ReadFaultOneIn: 50, LateOneIn: 20}
	l.w = l.createWorkspace("16Mi")
	steps := []func(){l.saveInPod, l.saveInPod, l.rewindOrCancel, l.rewindOrCancel, l.dropAll, l.takeSnapshot, l.replace, l.purgeAndRecreate}
	for range 12 {
		l.until("the workspace is available", func() bool { return l.w.ReadyCondition().Reason == available })
		l.expectContent()
		steps[l.random.IntN(len(steps))]()
	}
	l.until("the workspace is available", func() bool { return l.w.ReadyCondition().Reason == available })
	l.purge()
	l.network.Flush()
	l.expectEmptyStoreInTheEnd()
}

// until runs the parts of the controller in a random order.
func (l *lives) until(what string, isDone func() bool) {
	l.Helper()
	for range 200 {
		if isDone() {
			return
		}
		l.disturb()
		l.reconcileOnce(l.w)
		l.exposed(func() { _, _ = l.work(l.w) })
	}
	l.Fatalf("it never happens that %s: %+v", what, l.w.Status)
}

func (l *lives) disturb() {
	switch l.random.IntN(6) {
	case 0:
		l.restart()
	case 1:
		l.network.Strike()
	case 2:
		_ = l.sweepOnce()
	}
}

// expectContent also checks that no late request changes the result which the status shows.
func (l *lives) expectContent() {
	l.Helper()
	if l.random.IntN(2) == 0 {
		l.network.Strike()
	}
	head := l.head(l.w)
	report, err := checkpoints.Check(l.Context(), checkpoints.Ref{Series: l.store.SeriesOf(l.w)})
	if err != nil || !report.IsIntact() || head.Newest().Root != l.content || hasPendingRequest(head) {
		l.Fatalf("the head is %+v, want the content %v; the check has found %+v, %v", head, l.content, report.Packs, err)
	}
}

func (l *lives) saveInPod() {
	l.saves++
	writer := fmt.Sprint("writer-", l.saves)
	l.duplicating(func() {
		l.open(l.w, writer)
		l.save(l.store.SeriesOf(l.w), "file", l.saves)
		l.release(l.w, writer)
	})
	l.revoke()
	l.content = l.head(l.w).Newest().Root
}

func (l *lives) rewindOrCancel() {
	kept := l.head(l.w).Checkpoints
	if len(kept) == 0 {
		return
	}
	target := kept[l.random.IntN(len(kept))]
	l.rewind(l.w, target)
	if l.random.IntN(2) == 0 {
		l.reconcileOnce(l.w)
		l.exposed(func() { _, _ = l.work(l.w) })
		l.edit(l.w, func(s *v1alpha1.WorkspaceSpec) { s.Rewind.Cancel = true })
	}
	l.until("the rewind ends", func() bool { return l.w.Status.Rewind.Request == l.w.Spec.Rewind.Request })
	if l.w.Status.Rewind.Succeeded() {
		l.content = target.Root
	}
}

func (l *lives) dropAll() {
	l.drop(l.w, 0)
	l.until("the drop ends", func() bool { return l.w.Status.DropHistory.Request == l.w.Spec.DropHistory.Request })
	if kept := l.head(l.w).Checkpoints; l.w.Status.DropHistory.Succeeded() && len(kept) > 1 {
		l.Fatalf("the checkpoints are %+v", kept)
	}
}

func (l *lives) takeSnapshot() {
	if l.content.IsZero() {
		return
	}
	s := l.snapshotOf(l.w, "")
	l.until("the snapshot ends", func() bool {
		l.exposed(func() { _, _ = l.process().snapshots.Reconcile(l.Context(), workers.RequestFor(s)) })
		return l.reload(s) && s.Done()
	})
	l.network.Strike()
	err := checkpoints.Verify(l.Context(), checkpoints.Ref{Series: l.store.SeriesOf(s), Digest: l.content})
	if err != nil || s.Status.Digest != l.content.String() {
		l.Fatalf("the snapshot's status is %+v: %v", s.Status, err)
	}
	l.requestPurge(s)
	l.remove(s)
	l.until("the snapshot is purged", func() bool { return l.sweepOnce(s) == nil })
}

// replace also creates a Workspace that is deleted after one reconcile.
func (l *lives) replace() {
	for range 2 {
		l.remove(l.w)
		_ = l.sweepOnce(l.w)
		l.recreateWithoutRequests()
		l.reconcileOnce(l.w)
	}
}

func (l *lives) purge() {
	l.requestPurge(l.w)
	l.until("the purge has its finalizer", func() bool { return len(l.w.Finalizers) > 0 })
	l.must(l.api.Delete(l.Context(), l.w))
	l.until("the workspace is gone", func() bool { return !l.reload(l.w) })
	l.content = pack.Digest{}
}

func (l *lives) purgeAndRecreate() {
	l.purge()
	l.recreateWithoutRequests()
}

func (l *lives) recreateWithoutRequests() {
	next := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: l.namespace, Name: l.w.Name}}
	next.Spec = v1alpha1.WorkspaceSpec{Access: l.user, Size: l.w.Spec.Size}
	l.must(l.api.Create(l.Context(), next))
	l.w = next
}
