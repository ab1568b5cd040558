package workspaces

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const pinned = v1alpha1.ReasonCheckpointPinned

func testForks(t *testing.T, api client.WithWatch) {
	for name, test := range map[string]func(*workspaces){
		"a pin lasts until the last fork is purged":          pinLastsForForks,
		"a missing object ends no pin":                       missingForkKeepsPin,
		"only the owner forks and promotes":                  onlyOwnersFork,
		"the TTL and the retention of a parent wait":         expiryWaitsForForks,
		"a purge loses against a new fork":                   purgeRacesWithFork,
		"a temporary parent is purged after its forks":       temporaryParentIsPurgedLast,
		"a temporary workspace adopts no retained data":      temporaryOneAdoptsNothing,
		"a temporary workspace expires, even if it is stuck": temporaryOneExpires,
		"concurrent forks all get their pin":                 concurrentForks,
		"a promotion is undone by a rewind":                  promotionIsUndone,
		"a parent that no node has opened is not abandoned":  forkedOneIsNotAbandoned,
		"the budget is limited and charged":                  budgetIsCharged,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, api)) })
	}
}

func forkOf(origin *v1alpha1.Workspace, c records.Checkpoint) func(*v1alpha1.WorkspaceSpec) {
	return func(s *v1alpha1.WorkspaceSpec) {
		s.Fork = &v1alpha1.ForkSource{Workspace: origin.Name, Checkpoint: c.Number, Digest: c.Root.String()}
	}
}

func temporary(s *v1alpha1.WorkspaceSpec) { s.Temporary = true }

func withBudget(budget string) func(*v1alpha1.WorkspaceSpec) {
	return func(s *v1alpha1.WorkspaceSpec) { s.History.Budget = new(resource.MustParse(budget)) }
}

// fork returns a released fork of the newest checkpoint, with a checkpoint of its own.
func (f *workspaces) fork(origin *v1alpha1.Workspace) *v1alpha1.Workspace {
	f.Helper()
	defer f.revoke()
	return f.filled("", forkOf(origin, f.head(origin).Newest()))
}

// deleteTemporary deletes a temporary workspace as kubectl does, and expects its purge.
func (f *workspaces) deleteTemporary(w *v1alpha1.Workspace) {
	f.Helper()
	f.must(f.api.Delete(f.Context(), w))
	if f.sync(w) || f.hasDir(w) {
		f.Fatalf("the temporary workspace is not purged: %+v", w.Status)
	}
}

func (f *workspaces) expectForks(parent *v1alpha1.Workspace, forks ...*v1alpha1.Workspace) {
	f.Helper()
	want := map[string]string{}
	for _, fork := range forks {
		want[fork.Status.StoreID] = fork.Name
	}
	if got := f.head(parent).Forks(); !maps.Equal(got, want) {
		f.Fatalf("the head lists the forks %v, want %v", got, want)
	}
	if f.sync(parent); !slices.Equal(parent.Status.Forks, slices.Sorted(maps.Values(want))) {
		f.Fatalf("the status lists the forks %q, want %v", parent.Status.Forks, want)
	}
}

// setPins replaces spec.pins, and returns the reasons in status.pins.
func (f *workspaces) setPins(w *v1alpha1.Workspace, numbers ...int64) string {
	f.Helper()
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) {
		s.Pins = nil
		for _, number := range numbers {
			s.Pins = append(s.Pins, v1alpha1.Pin{Checkpoint: number})
		}
	})
	f.sync(w)
	var reasons []string
	for _, pin := range w.Status.Pins {
		reasons = append(reasons, pin.Reason)
	}
	return strings.Join(reasons, " ")
}

func pinLastsForForks(f *workspaces) {
	parent, older, _ := f.withHistory()
	first := f.createWorkspace("", forkOf(parent, older))
	f.expectCondition(first, ready, available, "its idle TTL ends")
	if head := f.head(first); len(head.AllPacks()) > 0 || first.Status.Parent.Checkpoint != older.Number || first.StoredBytes() != 7*16<<20 {
		f.Fatalf("the fork has the head %+v and the status %+v", head, first.Status)
	}
	f.save(f.store.SeriesOf(first), "change", 1)
	second := f.fork(first)
	if start := f.head(second).Checkpoints[0]; second.Status.Parent != first.Status.Parent || start.Root != f.head(first).Newest().Root {
		f.Fatalf("the fork of a fork starts with %+v above %+v", start, second.Status.Parent)
	}
	f.setPins(parent, older.Number)
	f.setPins(parent)
	f.expectForks(parent, first, second)
	f.deleteTemporary(first)
	f.drop(parent, 0)
	f.expectDrop(parent, pinned, second.Name)
	f.deleteTemporary(second)
	f.expectForks(parent)
	f.drop(parent, 0)
	f.expectDrop(parent, completed, "")
	late := f.createWorkspace("", forkOf(parent, older))
	if f.expectCondition(late, ready, notKept, parent.Name); f.hasDir(late) {
		f.Error("a refused fork has a directory")
	}
}

func missingForkKeepsPin(f *workspaces) {
	parent := f.filled("16Mi")
	lost := f.fork(parent)
	f.remove(lost)
	f.clock.Step(2 * retentionTime)
	f.sync(parent)
	f.expectForks(parent, lost)
	restored := f.recreate(lost)
	if f.expectAdopted(restored, lost); restored.Status.Parent != lost.Status.Parent {
		f.Errorf("the parent is %+v", restored.Status.Parent)
	}
	f.deleteTemporary(restored)
	f.expectForks(parent)
}

// promote requests the promotion of a fork's newest checkpoint, and reconciles nothing.
func (f *workspaces) promote(fork, into *v1alpha1.Workspace, options ...func(*v1alpha1.RewindRequest)) {
	f.Helper()
	f.edit(into, func(s *v1alpha1.WorkspaceSpec) {
		s.Rewind = v1alpha1.RewindRequest{Request: s.Rewind.Request + 1, Fork: fork.Name, Checkpoint: f.head(fork).Newest().Number}
		for _, set := range options {
			set(&s.Rewind)
		}
	})
}

func onlyOwnersFork(f *workspaces) {
	parent := f.filled("16Mi")
	fork := f.fork(parent)
	newest := f.head(parent).Newest()
	unrelated := f.filled("16Mi")
	f.promote(fork, unrelated)
	f.expectRewind(unrelated, v1alpha1.ReasonRewindFailed, "is not a fork of")

	asOtherUser := func(s *v1alpha1.WorkspaceSpec) { s.User = "other" }
	f.expectCondition(f.createWorkspace("", forkOf(parent, newest), asOtherUser), ready, v1alpha1.ReasonPolicyDenied, "another user")
	foreign := f.filled("16Mi", asOtherUser)
	f.promote(fork, foreign)
	f.expectRewind(foreign, v1alpha1.ReasonPolicyDenied, "another user")
	f.limit("1Ti")
	f.expectCondition(f.createWorkspace("", forkOf(parent, newest)), ready, v1alpha1.ReasonPolicyDenied, "its own MountPolicy")
	f.expectForks(parent, fork)
}

func (f *workspaces) deleteWithPurge(w *v1alpha1.Workspace) {
	f.Helper()
	f.requestPurge(w)
	f.sync(w)
	f.must(f.api.Delete(f.Context(), w))
}

func expiryWaitsForForks(f *workspaces) {
	parent := f.idle()
	fork := f.fork(parent)
	f.passTTL()
	f.expectKept(parent, available, fork.Name)
	f.retain(parent)
	f.clock.Step(2 * retentionTime)
	var retained v1alpha1.RetainedDataList
	f.must(f.api.List(f.Context(), &retained, client.InNamespace(f.namespace)))
	f.requestPurge(&retained.Items[0])
	if f.must(f.sweep()); !f.hasDir(parent) || !slices.Equal(retained.Items[0].Data.Forks, []string{fork.Name}) {
		f.Fatalf("the parent is purged, or does not name its fork: %+v", retained.Items)
	}
	if f.expectExpired(fork); f.hasDir(fork) || f.hasDir(parent) {
		f.Error("the expired fork or its parent is not purged")
	}
}

func purgeRacesWithFork(f *workspaces) {
	parent := f.filled("16Mi")
	p := f.process()
	withoutForks, err := p.Read(f.Context(), f.namespace, parent.Status.StoreID)
	f.must(err)
	fork := f.fork(parent)
	if err := p.orphans.Purge(f.Context(), withoutForks); !errors.Is(err, records.ErrConflict) {
		f.Errorf("the purge returns %v", err)
	}
	f.expectForks(parent, fork)
}

func temporaryParentIsPurgedLast(f *workspaces) {
	parent := f.filled("16Mi", temporary)
	fork := f.fork(parent)
	f.must(f.api.Delete(f.Context(), parent))
	if f.sync(parent) || !f.hasDir(parent) {
		f.Fatalf("the object exists, or its data does not: %+v", parent.Status)
	}
	f.expectNew(f.recreate(parent), parent)
	further := f.fork(fork)
	if f.deleteTemporary(fork); !f.hasDir(parent) {
		f.Fatal("the parent is purged before its last fork")
	}
	if f.deleteTemporary(further); f.hasDir(parent) {
		f.Error("the parent is not purged")
	}
}

func temporaryOneAdoptsNothing(f *workspaces) {
	old := f.filled("16Mi")
	f.retain(old)
	w := f.recreate(old, temporary)
	f.expectCondition(w, ready, v1alpha1.ReasonRetainedDataConflict, "set temporary to false")
	f.retain(w)
	f.expectAdopted(f.recreate(old), old)
}

func temporaryOneExpires(f *workspaces) {
	w := f.filled("16Mi", temporary)
	f.revoke()
	refused := f.createWorkspace("", forkOf(w, records.Checkpoint{Number: 999}))
	f.expectCondition(refused, ready, notKept, "")
	f.passTTL()
	f.expectExpired(refused)
	if f.expectExpired(w); f.hasDir(w) {
		f.Error("the files are retained")
	}
}

func forkFailsAtEachStep(f *workspaces) {
	parent := f.filled("16Mi")
	origin := f.fork(parent)
	var w *v1alpha1.Workspace
	create := func() { w = f.createWorkspace("", forkOf(origin, f.head(origin).Newest())) }
	reconcile := func() { _, _ = f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w)) }
	f.untilComplete(create, reconcile, func() {
		f.sync(parent) // which must not unpin the unfinished fork
		f.expectCondition(w, ready, available, "")
		if f.expectForks(parent, origin, w); f.head(w).NeedsStart() {
			f.Fatal("the fork lacks the changes of its origin")
		}
		f.deleteTemporary(w)
		f.must(os.RemoveAll(f.dir(w))) // each sweep would read the tombstone
	})
	f.untilComplete(func() {
		create()
		f.sync(w)
		f.must(f.api.Delete(f.Context(), w))
	}, reconcile, func() {
		if f.sync(w) || f.hasDir(w) {
			f.Fatal("the fork is not purged")
		}
		f.expectForks(parent, origin)
		f.must(os.RemoveAll(f.dir(w)))
	})
}

func concurrentForks(f *workspaces) {
	parent := f.filled("16Mi")
	newest := f.head(parent).Newest()
	pinnedCheckpoint := records.Parent{CheckpointRef: records.CheckpointRef{ID: parent.Status.StoreID, Name: parent.Name, Checkpoint: newest.Number}}
	p := f.process()
	results := make([]error, records.MaxForks+1)
	var running sync.WaitGroup
	for i := range results {
		fork := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, Name: fmt.Sprint("fork-", i)}}
		fork.Status.StoreID = fork.Name
		running.Go(func() { results[i] = p.PinForFork(f.Context(), fork, pinnedCheckpoint, 0) })
	}
	running.Wait()
	refusals := slices.DeleteFunc(results, func(err error) bool { return err == nil })
	if len(refusals) != 1 || !catalog.HasReason(refusals[0], v1alpha1.ReasonLimitExceeded) || len(f.head(parent).Forks()) != records.MaxForks {
		f.Errorf("%d forks are pinned, and the errors are %v", len(f.head(parent).Forks()), refusals)
	}
}

func promotionIsUndone(f *workspaces) {
	parent, _, newer := f.withHistory()
	fork := f.fork(parent)
	further := f.fork(fork)
	f.promote(further, fork)
	f.expectRewind(fork, completed, "the fork "+further.Name)
	f.promote(fork, parent)
	f.expectRewind(parent, completed, "the fork "+fork.Name)
	if result := parent.Status.Rewind; result.Checkpoint.PromotedFrom != fork.Name || result.Previous.Number != newer.Number {
		f.Errorf("the result is %+v", result)
	}
	f.rewind(parent, newer)
	f.expectRewind(parent, completed, "")

	f.promote(fork, parent)
	f.sync(parent)
	f.deleteTemporary(fork)
	if f.finish(parent); parent.Status.Rewind.Succeeded() || f.head(parent).Newest().Root != newer.Root {
		f.Errorf("a fork that has vanished is promoted: %+v", parent.Status.Rewind)
	}
}

func forkedOneIsNotAbandoned(f *workspaces) {
	parent := f.createWorkspace("16Mi", func(s *v1alpha1.WorkspaceSpec) { s.SaveRequest = 1 })
	f.sync(parent)
	fork := f.fork(parent)
	f.promote(fork, parent)
	f.expectRewind(parent, completed, "")
	f.deleteTemporary(fork)
	f.edit(parent, func(s *v1alpha1.WorkspaceSpec) { s.Abandon = parent.UID })
	if f.expectCondition(parent, ready, available, ""); parent.AbandonRequested() {
		f.Errorf("the request is undecided: %+v", parent.Status)
	}
}

func budgetIsCharged(f *workspaces) {
	f.restart()
	f.limit("200Mi")
	w := f.filled("16Mi")
	fork := f.createWorkspace("", forkOf(w, f.head(w).Newest()))
	f.expectCondition(fork, ready, v1alpha1.ReasonLimitExceeded, "needs 112Mi")
	f.expectForks(w)
	for budget, reason := range map[string]string{"153Mi": v1alpha1.ReasonLimitExceeded, "321Mi": v1alpha1.ReasonPolicyDenied} {
		f.edit(w, withBudget(budget))
		f.expectCondition(w, ready, reason, "")
	}
	f.edit(w, withBudget("40Mi"))
	f.expectCondition(w, ready, available, "")
	f.expectCondition(fork, ready, available, "")

	// The packs of a larger history stay charged until a prune has deleted them.
	head := f.head(w)
	head.Packs = []pack.Pack{{Size: 100 << 20}}
	if got := catalog.HistoryBytes(head); got != (100-3*16)<<20 {
		f.Errorf("the history is charged %d bytes", got)
	}
}
