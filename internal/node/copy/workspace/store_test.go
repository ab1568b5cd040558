package workspace_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file has the stories about what others do to the store, and about pruning it.

func (w *world) packPath(p pack.Pack) string { return filepath.Join(w.storeDir(), "packs", p.Name) }

func (w *world) changeHead(change func(*records.Record)) {
	w.Helper()
	_, err := w.series().Update(w.Context(), func(r *records.Record) error {
		change(r)
		return nil
	})
	w.must(err)
}

// beforeEachCommit calls action whenever the agent has started to write a record of the workspace.
func (n *node) beforeEachCommit(action func()) {
	seen := map[string]bool{}
	n.inject(func(_ context.Context, _ string, run func() error) error {
		partials, _ := filepath.Glob(n.storeDir() + "/records/*.partial")
		if len(partials) > 0 && !seen[partials[0]] {
			seen[partials[0]] = true
			action()
		}
		return run()
	})
}

func purgeDuringARecoveredSave(w *world) {
	old := w.openWith("unsaved")
	w.takeOver(old)
	// The copy is made read-only for its final save, and again once that has read the takeover.
	old.before("make read-only", func() { old.before("make read-only", w.purge) })
	old.revoke()
	old.wantState(workspace.Released)
	if left, err := os.ReadDir(w.storeDir()); err != nil || len(left) != 1 || !w.head().Purged {
		w.Errorf("the directory has %v, %v", left, err)
	}
}

func retainedWorkspace(w *world) {
	p := w.openWith("work")
	w.must(w.inStore(workspaceRef).Retain(w.Context()))
	p.revoke()
	if p.wantState(workspace.Released); !w.hasStored("", "work") || !w.head().Released || !w.head().IsDeleted() {
		w.Fatalf("the head is %+v", w.head())
	}
	w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "the workspace ada has been deleted, and its files are retained")
	w.purge()
	w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "purged")
	if w.advance(time.Hour); len(p.agent.disk.KeptImages()) > 0 {
		w.Error("the image of a purged workspace is kept")
	}
	p.wantNoCopies()
}

func otherObjectIsRefused(w *world) {
	w.openWith("work").revoke()
	own := w.head().Object
	for _, change := range []func(*records.Record){
		func(r *records.Record) { r.Object.Name = "grace" },
		func(r *records.Record) { r.Object.Namespace = "other" },
		func(r *records.Record) { r.Object.Kind = records.KindSnapshot },
	} {
		w.changeHead(change)
		number := w.head().Number
		p := w.newNode().newPod("stranger")
		w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "is not that of the workspace ada")
		if p.wantNoCopies(); w.head().Number != number {
			w.Errorf("the head is %+v", w.head())
		}
		w.changeHead(func(r *records.Record) { r.Object = own })
	}
}

func controllerCommitsMeanwhile(w *world) {
	p := w.newNode().newPod("pod")
	commits := 0
	p.beforeEachCommit(func() {
		if commits++; commits%2 == 1 {
			w.changeHead(func(r *records.Record) { r.Object.Size++ })
		}
	})
	p.mustMount()
	p.mustWrite("work")
	w.must(p.save())
	p.revoke()
	if p.wantState(workspace.Released); w.head().Object.Size != 3 {
		w.Errorf("the head is %+v", w.head())
	}
	w.mustResume("work")
}

func supersededCopyOfADamagedCheckpoint(w *world) {
	old := w.openWith("work")
	w.must(old.save())
	w.must(os.Truncate(w.packPath(w.head().Packs[0]), 0))
	successor := w.newNode().newPod("successor")
	successor.request.Takeover = old.copyID
	w.wantCode(successor.mount(), grant.CodeWorkspaceRefused, "damaged")
	old.revoke()
	if old.wantState(workspace.Released); !w.hasStored(old.copyID, "work") {
		w.Error("the only intact files are gone")
	}
}

func keptImageOfADamagedCheckpoint(w *world) {
	p := w.openWith("work")
	p.revoke()
	w.must(os.Truncate(w.packPath(w.head().Packs[0]), 0))
	p.evictPacks()
	size := p.request.Size
	p.request.Size *= 2
	w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "damaged")
	p.revoke()
	p.request.Size = size
	p.mustMount()
	p.wantFiles("work")

	// The image does not keep its user from continuing without the damaged files.
	p.revoke()
	p.evictPacks()
	for _, stored := range w.head().Packs {
		w.must(os.Truncate(w.packPath(stored), 0))
	}
	p.request.Size *= 2
	w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "damaged")
	p.revoke()
	p.request.Takeover = w.head().Damage.Name()
	p.mustMount()
}

func (w *world) makePruneDue() { w.must(w.inStore(workspaceRef).MakePruneDue(w.Context())) }

func (w *world) isPruned() bool { return w.head().Pruned.Packs > 0 }

// hangNextCommit lets the agent's next commit hang until it is canceled.
func (n *node) hangNextCommit() {
	n.inject(func(ctx context.Context, step string, run func() error) error {
		partials, _ := filepath.Glob(n.storeDir() + "/records/*.partial")
		if step != storeStep || len(partials) == 0 {
			return run()
		}
		n.agent.fault.Store(nil)
		<-ctx.Done()
		return ctx.Err()
	})
}

func hungPruneDelaysNothing(w *world) {
	w.openWith("work").revoke()
	w.makePruneDue()
	p := w.newNode().newPod("pod")
	// Only a prune commits between the lock and the next save.
	p.before("create unsaved", p.hangNextCommit)
	p.mustMount()
	if p.agent.fault.Load() != nil || w.isPruned() {
		w.Fatalf("no prune hangs; the head is %+v", w.head())
	}
	p.mustWrite("requested")
	if w.must(p.save()); !w.hasStored("", "requested") || !w.isPruned() {
		w.Fatalf("after the requested save, the head is %+v", w.head())
	}

	p.revoke()
	w.makePruneDue()
	p.before("create unsaved", p.hangNextCommit)
	p.mustMount()
	p.mustWrite("final")
	p.revoke()
	if p.wantState(workspace.Released); w.isPruned() {
		w.Errorf("the release has waited for a prune; the head is %+v", w.head())
	}
	w.mustResume("work", "requested", "final")
}

func onlyFinalSaves(w *world) {
	const sessions = 80
	p := w.newNode().newPod("pod")
	var files []string
	for i := range sessions {
		p.mustMount()
		files = append(files, fmt.Sprint(i))
		p.mustWrite(files[i])
		p.revoke()
	}
	if packs, err := os.ReadDir(w.storeDir() + "/packs"); err != nil || len(packs) > sessions/2 {
		w.Errorf("the store has %d packs, %v", len(packs), err)
	}
	w.mustResume(files...)
}
