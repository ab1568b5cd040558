package workspace_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/workspacetest"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// startSaveAll returns a function that reports whether the call has returned.
func (n *node) startSaveAll(ctx context.Context) (hasReturned func() bool) {
	var returned atomic.Bool
	go func() {
		n.agent.SaveAll(ctx)
		returned.Store(true)
	}()
	synctest.Wait()
	return returned.Load
}

func (n *node) mustSaveAll(file string) {
	n.Helper()
	hasReturned := n.startSaveAll(n.Context())
	if !hasReturned() || !n.hasStored("", file) {
		n.Fatalf("the save of %s is not complete", file)
	}
}

func TestAnUrgentSave(t *testing.T) {
	for name, story := range map[string]func(*world){
		"needs no store without changes":      urgentSaveWithoutChanges,
		"skips the backoff of a long pause":   urgentSaveAfterALongPause,
		"interrupts a prune":                  urgentSaveDuringAPrune,
		"is retried soon after a long outage": urgentSaveDuringAnOutage,
		"waits for no other Pod's workspace":  urgentSaveBesideAHungOne,
		"includes a Pod that ends meanwhile":  podEndsDuringAnUrgentSave,
	} {
		t.Run(name, func(t *testing.T) { inWorld(t, &sync.Map{}, story) })
	}
}

func urgentSaveWithoutChanges(w *world) {
	p := w.openWith("work")
	p.mustSaveAll("work")
	if calls := p.countSteps(storeStep, func() { p.mustSaveAll("work") }); calls > 0 {
		w.Errorf("it makes %d calls on the store", calls)
	}
}

func urgentSaveAfterALongPause(w *world) {
	p := w.openWith("work")
	_, undo := p.failFreezes(fsfreeze.ErrTimeout)
	w.advance(saveInterval)
	undo()
	p.mustSaveAll("work")
}

func urgentSaveDuringAPrune(w *world) {
	w.openWith("earlier").revoke()
	w.makePruneDue()
	p := w.newNode().newPod("pod")
	p.before("create unsaved", p.hangNextCommit)
	p.mustMount()
	p.mustWrite("work")
	p.mustSaveAll("work")
}

func urgentSaveDuringAnOutage(w *world) {
	p := w.openWith("work")
	undo := p.failStore()
	for range 6 {
		w.advance(saveInterval)
	}
	hasReturned := p.startSaveAll(w.Context())
	if hasReturned() {
		w.Fatal("a failed save ends the wait")
	}
	undo()
	w.advance(time.Second)
	if !hasReturned() || !w.hasStored("", "work") {
		w.Errorf("the save is not repeated; the status is %+v", p.status())
	}
}

func urgentSaveBesideAHungOne(w *world) {
	p := w.openWith("work")
	w.must(w.inStore("bob@w2").Create(w.Context(), records.KindWorkspace))
	hung := p.newPod("hung")
	hung.request.Request = workspacetest.Request("hung", "bob@w2")
	hung.request.SaveInterval = saveInterval
	hung.mustMount()
	_, undo := p.hangStore()
	hung.revoke()
	undo()
	ctx, endGracePeriod := context.WithCancel(w.Context())
	hasReturned := p.startSaveAll(ctx)
	if hasReturned() || !w.hasStored("", "work") {
		w.Error("it must save the one workspace, and wait for the other")
	}
	endGracePeriod()
	synctest.Wait()
	if !hasReturned() {
		w.Error("it waits beyond the grace period")
	}
}

func podEndsDuringAnUrgentSave(w *world) {
	p := w.openWith("work")
	p.before(workspacetest.FreezeStep, func() { p.agent.Retain(p.request.Pod.UID, overlay.Retention{PodEnded: true}) })
	p.agent.SaveAll(w.Context())
	p.stop()
	p.wantState(workspace.Released)
}
