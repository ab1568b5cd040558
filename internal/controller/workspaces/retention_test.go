package workspaces

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// These tests decide the order of each step, and the time. Those in package controllercmd run the real controller.
func testRetention(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(*workspaces){
		"data is purged after its time, and leaves nothing":       retentionEnds,
		"data is kept while a workspace waits for it":             waitingPostponesPurge,
		"a mark from a backup purges nothing unannounced":         oldMarkPurgesNothing,
		"only the same owner adopts":                              onlyOwnersAdopt,
		"a service adopts only under the data's policy":           otherPoliciesDoNotAdopt,
		"a writer goes on saving through the adoption":            writerSurvivesAdoption,
		"the commit and the size are those of the data":           adoptionKeepsCommitAndSize,
		"a base snapshot need not exist any more":                 adoptionWithoutBaseSnapshot,
		"an unreadable directory keeps a workspace waiting":       unreadableDataBlocks,
		"a correction discards no earlier data":                   abandonSparesData,
		"retained data is charged, and only once":                 retainedDataIsCharged,
		"a purge and an adoption have one winner":                 purgeRacesWithAdoption,
		"a node that opens an empty predecessor is not ignored":   nodeOpensPredecessor,
		"a reconcile of a deleted object does not undo its mark":  lateReconcile,
		"a store from before the adoption is adopted again":       storeIsFromBeforeAdoption,
		"one that is restored before its store waits for that":    restoredBeforeStore,
		"a new workspace does not choose between two directories": twoDirectoriesAwaitChoice,
		"a new workspace reads no other directory":                creationReadsLittle,
		"a snapshot adopts only what it names and owns":           snapshotAdopts,
		"a stored snapshot reclaims its directory":                snapshotReclaims,
		"short-lived snapshots are not retained for long":         shortLivedSnapshots,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, api)) })
	}
}

// filled returns a released workspace with a checkpoint.
func (f *workspaces) filled(size string, changes ...func(*v1alpha1.WorkspaceSpec)) *v1alpha1.Workspace {
	f.Helper()
	w := f.createWorkspace(size, changes...)
	f.open(w, "a")
	f.save(f.store.SeriesOf(w), "file", 1)
	f.release(w, "a")
	f.sync(w)
	return w
}

// remove deletes an object without the controller's notice.
func (f *workspaces) remove(o client.Object) {
	f.Helper()
	f.reload(o)
	o.SetFinalizers(nil)
	f.must(f.api.Update(f.Context(), o))
	f.must(f.api.Delete(f.Context(), o))
}

// retain deletes an object, and lets the controller see that.
func (f *workspaces) retain(o client.Object) {
	f.Helper()
	f.remove(o)
	f.must(f.sweep(o))
}

// recreate creates a workspace with the name and the spec of a deleted one.
func (f *workspaces) recreate(old *v1alpha1.Workspace, changes ...func(*v1alpha1.WorkspaceSpec)) *v1alpha1.Workspace {
	f.Helper()
	w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, Name: old.Name}, Spec: *old.Spec.DeepCopy()}
	w.Spec.Abandon = ""
	for _, change := range changes {
		change(&w.Spec)
	}
	f.must(f.api.Create(f.Context(), w))
	return w
}

func (f *workspaces) expectAdopted(w, old *v1alpha1.Workspace) {
	f.Helper()
	f.sync(w)
	isAdopted := w.Status.StoreID == old.Status.StoreID && w.Status.Adopted
	if !isAdopted || w.ReadyCondition().Status != metav1.ConditionTrue {
		f.Fatalf("the status is %+v, want the directory %s", w.Status, old.Status.StoreID)
	}
	head := f.head(w)
	if head.Object.UID != string(w.UID) || head.IsDeleted() || len(head.Missing) > 0 {
		f.Fatalf("the head is %+v", head)
	}
}

func (f *workspaces) expectNew(w, old *v1alpha1.Workspace) {
	f.Helper()
	f.expectCondition(w, ready, available, "")
	if w.Status.StoreID == old.Status.StoreID || w.Opened() || w.Status.StoreID == string(w.UID) {
		f.Fatalf("the status is %+v, want a new directory", w.Status)
	}
}

func onGit(url, commit, revision string) func(*v1alpha1.WorkspaceSpec) {
	return func(s *v1alpha1.WorkspaceSpec) {
		s.Git = &v1alpha1.GitSource{URL: "https://example.org/" + url, Commit: strings.Repeat(commit, 40)}
		s.Revision = revision
	}
}

func retentionEnds(f *workspaces) {
	seen, unseen, empty := f.filled(""), f.filled(""), f.createWorkspace("")
	f.sync(empty)
	f.remove(unseen)
	f.retain(seen)
	if f.retain(empty); f.hasDir(empty) {
		f.Error("a workspace without data is retained")
	}
	f.clock.Step(retentionTime - time.Second)
	if f.must(f.sweep()); !f.hasDir(seen) {
		f.Fatal("the data is purged too early")
	}
	last := f.head(seen)
	f.clock.Step(time.Second)
	if f.must(f.sweep()); f.hasDir(seen) || !f.hasDir(unseen) {
		f.Fatalf("the deleted one has data: %t; the missing one: %t", f.hasDir(seen), f.hasDir(unseen))
	}

	f.clock.SetTime(time.Now()) // a tombstone has the real time
	f.writeChunk(f.store.SeriesOf(seen), last, "late")
	if f.must(f.sweep()); f.hasDir(seen) || !f.head(seen).Purged {
		f.Error("a late pack stays, or the tombstone does not")
	}
	f.clock.Step(2 * retention.TombstoneLifetime)
	f.must(f.sweep())
	if _, err := os.Stat(f.dir(seen)); !errors.Is(err, os.ErrNotExist) {
		f.Errorf("the tombstone stays: %v", err)
	}
	f.expectNew(f.recreate(seen), seen)
}

func waitingPostponesPurge(f *workspaces) {
	old := f.filled("")
	f.retain(old)
	w := f.recreate(old, onGit("app", "a", ""))
	f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataConflict, "retained purge "+w.Name)
	f.clock.Step(2 * retentionTime)
	f.must(f.sweep())
	f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataConflict, "")

	// A base cannot be changed, so the remedy is to delete the workspace, and to create it again.
	f.retain(w)
	f.clock.Step(retentionTime / 2)
	f.must(f.sweep())
	corrected := f.recreate(old)
	f.expectAdopted(corrected, old)

	f.retain(corrected)
	w = f.recreate(old, onGit("app", "a", ""))
	f.clock.Step(2 * retentionTime)
	f.must(f.sweep())
	f.retain(w)
	f.clock.Step(retentionTime)
	if f.must(f.sweep()); f.hasDir(old) {
		f.Error("the data is kept although nothing waits for it")
	}
}

// The store is from a time when the data was retained, and the object is lost before its next reconcile.
func oldMarkPurgesNothing(f *workspaces) {
	w := f.filled("")
	f.changeHead(w, func(head *records.Record) { head.DeletedAt = f.clock.Now().Add(-2 * retentionTime) })
	f.remove(w)
	for range 2 {
		if f.must(f.sweep()); !f.hasDir(w) {
			f.Fatal("the data is purged")
		}
		f.clock.Step(retentionTime / 2)
	}
	if f.must(f.sweep()); f.hasDir(w) {
		f.Error("the data outlasts its new retention")
	}
}

func onlyOwnersAdopt(f *workspaces) {
	f.limit("1Ti")
	as := func(a v1alpha1.Access) func(*v1alpha1.WorkspaceSpec) {
		return func(s *v1alpha1.WorkspaceSpec) { s.Access = a }
	}
	admin := &v1alpha1.Author{Name: f.user.User, Groups: []string{"system:masters"}}
	old := f.filled("16Mi")
	f.retain(old)
	for _, other := range []v1alpha1.Access{{User: "another"}, {Policy: f.user.Policy}, {Policy: f.user.Policy, Author: admin}} {
		w := f.recreate(old, as(other))
		f.expectNew(w, old)
		f.retain(w)
	}
	f.expectAdopted(f.recreate(old), old)
	f.expectEvents(v1alpha1.EventAdopted)

	// Without a user, the policy is the owner: the one that the object had last.
	old = f.filled("16Mi", as(v1alpha1.Access{}))
	f.edit(old, as(v1alpha1.Access{Policy: f.user.Policy}))
	f.sync(old)
	f.retain(old)
	other := f.recreate(old, as(v1alpha1.Access{}))
	f.expectNew(other, old)
	f.retain(other)
	f.expectAdopted(f.recreate(old), old)
}

func writerSurvivesAdoption(f *workspaces) {
	old := f.createWorkspace("")
	f.open(old, "a") // it has saved nothing yet
	f.sync(old)
	f.retain(old)
	w := f.recreate(old)
	if f.expectAdopted(w, old); w.Status.Writer != "a" || w.Status.Takeover != "" {
		f.Fatalf("the writer has lost its lock: %+v", w.Status)
	}
	f.save(f.store.SeriesOf(old), "last", 1)
	f.release(old, "a")
	if f.expectCondition(w, ready, available, ""); w.Status.SavedAt == nil {
		f.Errorf("the final save is lost: %+v", w.Status)
	}
}

func adoptionKeepsCommitAndSize(f *workspaces) {
	old := f.filled("16Mi", onGit("app", "a", "main"))
	f.resize(old, "32Mi")
	f.sync(old)
	want := v1alpha1.Mount{}.Resume(old)
	f.retain(old)
	for _, other := range []func(*v1alpha1.WorkspaceSpec){onGit("app", "b", ""), onGit("app", "b", "next"), onGit("other", "b", "main")} {
		w := f.recreate(old, other)
		f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataConflict, old.Spec.Git.Commit)
		f.retain(w)
	}
	smaller := func(s *v1alpha1.WorkspaceSpec) { s.Size = new(resource.MustParse("16Mi")) }
	for _, same := range []func(*v1alpha1.WorkspaceSpec){onGit("app", "b", "main"), onGit("app", "0", "main"), onGit("moved", "a", "")} {
		w := f.recreate(old, same, smaller)
		f.expectAdopted(w, old)
		got := v1alpha1.Mount{}.Resume(w)
		if got.Revision != want.Revision || got.Size != want.Size || w.Status.Base.Git.Commit != want.Revision {
			f.Errorf("the entry is %+v, and the status %+v", got, w.Status)
		}
		f.retain(w)
	}
}

func adoptionWithoutBaseSnapshot(f *workspaces) {
	s := f.storedSnapshot(func(*v1alpha1.MountSnapshot) {})
	old := f.createWorkspace("", func(spec *v1alpha1.WorkspaceSpec) { spec.Snapshot = &v1alpha1.SnapshotSource{Name: s.Name} })
	f.expectCondition(old, ready, available, "")
	f.retain(s)
	f.clock.Step(retentionTime)
	f.retain(old) // no node has opened it, but it has the only copy of its base
	w := f.recreate(old)
	f.expectAdopted(w, old)
	if f.hasDir(s) || w.Status.Snapshot.Ref != s.ContentRef() || !f.head(w).Snapshot.Exists() {
		f.Errorf("the status is %+v", w.Status)
	}
	f.edit(w, func(spec *v1alpha1.WorkspaceSpec) { spec.Abandon = w.UID })
	f.expectAdopted(w, old)
}

func unreadableDataBlocks(f *workspaces) {
	old := f.filled("")
	f.retain(old)
	backup := f.TempDir()
	f.must(os.CopyFS(backup, os.DirFS(f.dir(old))))
	head := filepath.Join(f.dir(old), "records", fmt.Sprint(f.head(old).Number, ".json"))
	w := f.recreate(old)

	f.hook = func(op storagetest.Op, _ string, perform func() error) error {
		if op == storagetest.Read {
			return errors.New("input/output error")
		}
		return perform()
	}
	f.expectCondition(w, ready, v1alpha1.ReasonStoreUnavailable, "")
	f.hook = performAll
	f.must(os.WriteFile(head, []byte("damaged"), 0o600))
	f.clock.Step(2 * retentionTime)
	f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataConflict, "cannot be read")
	f.must(os.RemoveAll(filepath.Dir(head)))
	f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataConflict, "cannot be read")

	f.must(os.RemoveAll(f.dir(old)))
	f.must(os.CopyFS(f.dir(old), os.DirFS(backup)))
	f.expectAdopted(w, old)
}

func abandonSparesData(f *workspaces) {
	old := f.filled("")
	f.retain(old)
	refused := f.recreate(old, onGit("app", "a", ""))
	f.edit(refused, func(s *v1alpha1.WorkspaceSpec) { s.Abandon = refused.UID })
	if f.sync(refused); !refused.Status.Abandoned {
		f.Errorf("the status is %+v", refused.Status)
	}
	f.retain(refused)

	// The adoption is committed, but the controller dies before the status shows it.
	w := f.recreate(old)
	f.write = func(func() error) error { return errors.New("killed") }
	if _, err := f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w)); err == nil {
		f.Fatal("the status was not written")
	}
	f.write = func(send func() error) error { return send() }
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Abandon = w.UID })
	f.expectAdopted(w, old)
}

func retainedDataIsCharged(f *workspaces) {
	f.limit("466Mi")
	old := f.filled("60Mi")
	f.retain(old)
	second := f.createWorkspace("16Mi")
	f.expectCondition(second, ready, v1alpha1.ReasonLimitExceeded, "purge the 420Mi of retained data")
	w := f.recreate(old)
	f.expectAdopted(w, old)
	f.expectCondition(second, ready, v1alpha1.ReasonLimitExceeded, "uses 420Mi of")
	f.resize(w, "66Mi")
	f.expectCondition(w, ready, available, "")

	f.retain(w)
	f.clock.Step(retentionTime)
	f.must(f.sweep())
	f.expectCondition(second, ready, available, "")

	// Each retained directory is an API object, however small it is.
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: f.user.Policy}}
	f.reload(p)
	p.Spec.Limits.Objects = 1
	f.must(f.api.Update(f.Context(), p))
	f.retain(f.filled("16Mi"))
	f.expectCondition(f.createWorkspace("16Mi"), ready, v1alpha1.ReasonLimitExceeded, "limits.objects")
}

// beforeCommit runs another actor just before the next record is committed.
func (f *workspaces) beforeCommit(other func()) {
	hasRun := false
	f.hook = func(op storagetest.Op, name string, perform func() error) error {
		if op == storagetest.Commit && strings.HasSuffix(name, ".json") && !hasRun {
			hasRun = true
			other()
		}
		return perform()
	}
	f.Cleanup(func() {
		if !hasRun {
			f.Error("no record was committed")
		}
	})
}

func purgeRacesWithAdoption(f *workspaces) {
	old := f.filled("")
	f.retain(old)
	f.clock.Step(retentionTime)
	var w *v1alpha1.Workspace
	f.beforeCommit(func() {
		w = f.recreate(old)
		f.sync(w)
	})
	f.must(f.sweep())
	f.expectAdopted(w, old)

	f.retain(w)
	w = f.recreate(old)
	f.beforeCommit(func() {
		p := f.process()
		dir, err := p.Read(f.Context(), f.namespace, old.Status.StoreID)
		f.must(err)
		f.must(p.orphans.Purge(f.Context(), dir))
	})
	if f.expectNew(w, old); f.hasDir(old) {
		f.Error("the purge is incomplete")
	}
}

func nodeOpensPredecessor(f *workspaces) {
	old := f.createWorkspace("")
	f.sync(old)
	f.remove(old)
	w := f.recreate(old)
	f.beforeCommit(func() {
		_, err := f.store.SeriesOf(old).Update(f.Context(), func(r *records.Record) error {
			r.Open(records.Writer{ID: "a", Node: f.node.Name, Pod: f.pod.Name, PodUID: string(f.pod.UID)}, "")
			return nil
		})
		f.must(err)
	})
	f.expectAdopted(w, old)
}

func lateReconcile(f *workspaces) {
	w := f.filled("")
	outdated := w.DeepCopy()
	f.retain(w)
	_, _ = f.workspaceReconciler().advance(f.Context(), outdated) // the head is checked instead
	if f.head(w).DeletedAt.IsZero() {
		f.Error("the data is no longer purged")
	}
}

func storeIsFromBeforeAdoption(f *workspaces) {
	old := f.filled("")
	restore := f.backUp(old)
	f.retain(old)
	w := f.recreate(old)
	f.open(w, "b")
	f.save(f.store.SeriesOf(w), "later", 1)
	f.release(w, "b")
	f.sync(w)
	restore()
	f.expectAdopted(w, old)
	f.expectCondition(w, v1alpha1.ConditionChangesLost, v1alpha1.ReasonChangesLost, "older")

	// Another cluster that shares the volume has been allowed to adopt it.
	_, err := f.store.SeriesOf(w).Update(f.Context(), func(r *records.Record) error {
		r.Object.Cluster, r.Object.UID = "another", "another"
		return nil
	})
	f.must(err)
	if f.expectCondition(w, ready, v1alpha1.ReasonAdoptionNotAllowed, "another cluster"); w.Prepared() {
		f.Errorf("a Pod can still get it: %+v", w.Status)
	}
}

func creationReadsLittle(f *workspaces) {
	f.limit("1Ti")
	live, retained, missed := f.filled("16Mi"), f.filled("16Mi"), f.filled("16Mi")
	f.retain(retained)
	f.remove(missed)
	reads := map[string]int{}
	f.hook = func(op storagetest.Op, name string, perform func() error) error {
		if op == storagetest.Read {
			reads[strings.Split(name, "/")[1]]++
		}
		return perform()
	}
	r := f.workspaceReconciler()
	for range 3 {
		_, err := r.Reconcile(f.Context(), workers.RequestFor(f.createWorkspace("16Mi")))
		f.must(err)
	}
	if reads[live.Status.StoreID] > 0 || reads[retained.Status.StoreID] > 0 || reads[missed.Status.StoreID] != 1 {
		f.Errorf("the reads are %v; %s has an object, and %s is retained", reads, live.Status.StoreID, retained.Status.StoreID)
	}
}

// untilComplete repeats a step with a controller that dies at its first change of the store, then just after that, then
// at its second change, and so on. prepare runs before each attempt, and check after it.
func (f *workspaces) untilComplete(prepare, step, check func()) {
	var mu sync.Mutex // files are deleted in parallel
	for allowed, isDead := 0, true; isDead; allowed++ {
		prepare()
		left := allowed
		isDead = false
		f.hook = func(op storagetest.Op, _ string, perform func() error) error {
			mu.Lock()
			defer mu.Unlock()
			isChange := op == storagetest.Commit || op == storagetest.Delete
			switch {
			case isDead:
			case !isChange:
				return perform()
			case left >= 2:
				left -= 2
				return perform()
			case left == 1:
				_ = perform() // the controller never learns the result
			}
			isDead = true
			return errors.New("killed")
		}
		step()
		f.hook = performAll
		check()
	}
}

func failureAtEachStep(f *workspaces) {
	reconcile := func(w *v1alpha1.Workspace) {
		_, _ = f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w))
	}
	var w *v1alpha1.Workspace
	f.untilComplete(func() { w = f.createWorkspace("") }, func() { reconcile(w) }, func() {
		f.expectCondition(w, ready, available, "")
		if all, err := f.workspaceReconciler().directoriesOf(f.Context(), w.Namespace, w.Name); len(all) != 1 || w.Opened() {
			f.Fatalf("the directories are %+v (%v), and the status is %+v", all, err, w.Status)
		}
	})

	old := f.filled("")
	w = old
	f.untilComplete(func() { f.remove(w) }, func() {
		_ = f.sweep(w)
		w = f.recreate(old)
		reconcile(w)
	}, func() { f.expectAdopted(w, old) })

	restore := f.backUp(w)
	f.remove(w)
	f.untilComplete(func() {
		restore()
		f.must(f.sweep(w))
		f.clock.Step(retentionTime)
	}, func() {
		_ = f.sweep() // which purges
		_ = f.sweep() // which deletes the tombstone
	}, func() {
		head, err := f.store.SeriesOf(w).Head(f.Context())
		if err == nil && len(head.Missing) > 0 {
			f.Fatalf("the directory could be adopted without its packs: %+v", head)
		}
		if f.must(f.sweep()); f.hasDir(w) && err == nil {
			f.Fatalf("the purge is not completed: %+v", head)
		}
	})
}

func restoredBeforeStore(f *workspaces) {
	old := f.filled("")
	restoreStore := f.backUp(old)
	f.remove(old)
	f.must(os.RemoveAll(f.dir(old)))
	restore := func(name string) *v1alpha1.Workspace {
		w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, Name: name, Annotations: old.Annotations}, Spec: old.Spec}
		f.must(f.api.Create(f.Context(), w))
		return w
	}
	w := restore(old.Name)
	f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataNotFound, "restore the store")
	f.expectNew(restore(old.Name+"-copy"), old)
	restoreStore()
	f.expectAdopted(w, old)
}
