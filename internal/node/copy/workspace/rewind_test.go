package workspace_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file has the stories about notes, rewinds and drops. A Pod of these tests never counts as using its copy, so its
// next mount carries a pending rewind out.

// openForRewind returns a Pod with the files "kept" and "present", and the number of a checkpoint with "kept" and "target".
func (w *world) openForRewind() (p *pod, target int64) {
	w.Helper()
	p = w.openWith("kept", "target")
	w.must(p.save())
	w.must(p.disk.Delete(p.copyID, "target"))
	p.mustWrite("present")
	return p, w.head().Newest().Number
}

// requestRewind acts as the controller, and returns the number of its record.
func (w *world) requestRewind(target int64) int64 {
	w.Helper()
	head, err := w.inStore(workspaceRef).RequestRewind(w.Context(), target)
	w.must(err)
	return head.Number
}

// rewindUnmounted is the controller's own rewind.
func (w *world) rewindUnmounted(target int64) {
	w.Helper()
	w.requestRewind(target)
	_, err := checkpoints.Rewind(w.Context(), w.series(), w.head().Rewind.Request, nil)
	w.must(err)
}

func (w *world) cancelRewind() { w.must(w.inStore(workspaceRef).CancelRewind(w.Context())) }

func (w *world) wantFailedRewind(reason, text string) {
	w.Helper()
	if got := w.head().Rewind; got.Pending || got.Reason != reason || !strings.Contains(got.Message, text) {
		w.Fatalf("the rewind is %+v, want %s with %q", got, reason, text)
	}
}

func (p *pod) announce(record int64) {
	p.agent.NoticeRecord(p.request.Pod.UID, p.copyID, record)
	synctest.Wait()
}

// awaitingUnmount returns a Pod whose workspace waits to be unmounted for a pending rewind.
func (w *world) awaitingUnmount() *pod {
	w.Helper()
	p, target := w.openForRewind()
	p.announce(w.requestRewind(target))
	p.wantState(workspace.Unmounting)
	return p
}

// mustKeepPresentState mounts the copy, and checks that it is as before the rewind.
func (p *pod) mustKeepPresentState() {
	p.Helper()
	id := p.copyID
	if p.mustMount(); p.copyID != id {
		p.Fatal("the Pod has another copy")
	}
	p.wantState(workspace.Open)
	p.wantFiles("kept", "present")
}

func savesWithNotes(w *world) {
	p := w.openWith()
	save := func(note string) grant.Checkpoint {
		checkpoint, err := p.agent.Save(w.Context(), "first", p.copyID, note)
		if w.must(err); checkpoint.Number == 0 || checkpoint.Number != w.head().Newest().Number {
			w.Fatalf("the result is %+v, and the head %+v", checkpoint, w.head())
		}
		return checkpoint
	}
	first := save("turn 0")
	if save("turn 0") != first || save("") != first || w.head().Newest().Note != "turn 0" {
		w.Errorf("a repeated save has made the head %+v", w.head())
	}
	if noted := save("turn 1"); noted.Number == first.Number || noted.Digest != first.Digest || noted.Bytes != 0 {
		w.Errorf("with another note, the result is %+v after %+v", noted, first)
	}
	p.mustWrite("work")
	if save("turn 2"); len(w.head().Checkpoints) != 3 || w.head().Newest().Note != "turn 2" {
		w.Errorf("the head is %+v", w.head())
	}
}

func savesAreThinned(w *world) {
	p := w.openWith()
	w.changeHead(func(r *records.Record) { r.Keep = records.Keep{Last: 2} })
	for _, name := range []string{"a", "b", "c", "d"} {
		p.mustWrite(name)
		w.must(p.save())
	}
	if head := w.head(); len(head.Checkpoints) != 2 {
		w.Errorf("the head is %+v", head)
	}
}

func rewindAndUndo(w *world) {
	p := w.awaitingUnmount()
	id, target := p.copyID, w.head().Rewind.Target
	if got := p.status(); !got.AwaitsUnmount || got.EndedRewind != 0 {
		w.Errorf("before the rewind, the status is %+v", got)
	}
	p.mustMount()
	p.wantFiles("kept", "target")
	head := w.head()
	want := workspace.Status{Record: head.Number, Checkpoint: head.Newest().Number, EndedRewind: 1, Rewound: statusfile.Rewind{Checkpoint: head.Newest().Number, To: target}}
	if got := p.status(); got != want {
		w.Errorf("the status is %+v, want %+v", got, want)
	}
	if w.must(p.save()); w.head().Newest() != head.Newest() {
		w.Errorf("a save has found changes: %+v", w.head())
	}

	w.requestRewind(head.Rewind.Previous.Number)
	w.advance(readInterval) // the controller is down, and does not name the record
	p.mustKeepPresentState()
	if m := p.agent.Metrics(); m.Restores.Successes != 1 || !w.head().IsLockedBy(id) {
		w.Errorf("the metrics are %+v, and the head is %+v", m, w.head())
	}
}

func refusedRewind(w *world) {
	p := w.awaitingUnmount()
	undo := p.failStore()
	p.agent.RefuseRewind("first", p.copyID, &workspace.BusyError{Reason: "process 7 uses it"})
	synctest.Wait()
	undo()
	w.must(p.save())
	p.wantState(workspace.Open)
	w.advance(retryDelay)
	w.wantFailedRewind(records.ReasonBusy, "process 7")
	if p.mustKeepPresentState(); p.status().EndedRewind != 1 {
		w.Errorf("the status is %+v", p.status())
	}
}

func rewindOfAWritableCopy(w *world) {
	p := w.awaitingUnmount()
	closeFile, err := p.disk.Create(p.copyID, "present")
	w.must(err)
	defer closeFile()
	p.mustKeepPresentState()
	w.wantFailedRewind(records.ReasonBusy, "open for writing")
}

func canceledRewind(w *world) {
	p := w.awaitingUnmount()
	target := w.head().Rewind.Target
	w.cancelRewind()
	p.announce(w.head().Number)
	p.wantState(workspace.Open)
	for _, step := range []string{"make read-only", "create rewinding", "sync the content"} {
		p.announce(w.requestRewind(target))
		p.before(step, w.cancelRewind)
		p.mustKeepPresentState()
		w.wantFailedRewind("RequestCanceled", "")
	}
}

func rewindToADamagedTarget(w *world) {
	p := w.awaitingUnmount()
	w.must(p.save())
	// This pack also has the file that both states share.
	w.must(os.Truncate(w.packPath(w.head().Packs[0]), 0))
	p.mustKeepPresentState()
	w.wantFailedRewind(records.ReasonDamaged, "damaged files")
	p.revoke()
	w.mustResume("kept", "present")
}

// fillStore fails the steps that follow the creation of a new file in the store, until that is removed.
func (n *node) fillStore() (undo func()) {
	var mu sync.Mutex // or a read would fail for the file of a concurrent commit
	return n.inject(func(_ context.Context, step string, run func() error) error {
		if step != storeStep {
			return run()
		}
		mu.Lock()
		defer mu.Unlock()
		before, _ := filepath.Glob(n.storeDir() + "/*/*.partial")
		err := run()
		after, _ := filepath.Glob(n.storeDir() + "/*/*.partial")
		if len(after) <= len(before) {
			return err
		}
		for _, partial := range after {
			n.must(os.Remove(partial))
		}
		return unix.ENOSPC
	})
}

func rewindOnAFullStore(w *world) {
	p, target := w.openForRewind()
	// The first time the present state does not fit, and the second time the rewind's record.
	for range 2 {
		p.announce(w.requestRewind(target))
		undo := p.fillStore()
		p.mustKeepPresentState()
		w.advance(retryDelay)
		p.wantState(workspace.Open)
		undo()
		w.advance(retryDelay)
		w.wantFailedRewind(records.ReasonRewindFailed, "the shared volume is full")
		w.must(p.save())
	}
}

func rewindToATargetThatDoesNotFit(w *world) {
	p := w.awaitingUnmount()
	failures := 2 // in place, and in a new image
	p.inject(func(_ context.Context, step string, run func() error) error {
		if step == "sync the content" && failures > 0 {
			failures--
			return unix.ENOSPC
		}
		return run()
	})
	p.mustKeepPresentState()
	w.wantFailedRewind(records.ReasonRewindFailed, "the node's disk is full")
}

// interruptRewind ends the agent's call after the copy has got the target, and before the commit.
func (p *pod) interruptRewind() {
	p.Helper()
	ctx, cancel := context.WithCancel(p.Context())
	defer cancel()
	p.before("sync the content", cancel)
	if _, err := p.agent.Mount(ctx, p.request); !errors.Is(err, context.Canceled) {
		p.Fatalf("the canceled mount: %v", err)
	}
	synctest.Wait()
	p.wantState(workspace.Rewinding)
}

func revokedDuringARewind(w *world) {
	p := w.awaitingUnmount()
	target := w.head().Rewind.Target
	mustLeaveItPending := func() {
		p.revoke()
		if p.wantState(workspace.Released); !w.head().Rewind.Pending || !w.hasStored("", "present") {
			w.Fatalf("the head is %+v", w.head())
		}
		w.cancelRewind()
		p.mustMount()
		p.wantFiles("kept", "present")
	}
	mustLeaveItPending()
	p.announce(w.requestRewind(target))
	p.interruptRewind()
	w.wantCode(p.save(), grant.CodeSaveFailed, "being rewound")
	w.advance(saveInterval)
	mustLeaveItPending()
}

func takeoverDuringARewind(w *world) {
	takeOver := func(old *pod) *pod {
		w.cancelRewind()
		return w.takeOver(old)
	}
	old := w.awaitingUnmount()
	target := w.head().Rewind.Target
	p := takeOver(old)
	w.wantCode(old.mount(), grant.CodeWorkspaceInUse, "taken over")
	if old.wantState(workspace.Released); !w.hasStored(old.copyID, "present") {
		w.Error("the changes are not recovered")
	}

	p.mustWrite("more")
	p.announce(w.requestRewind(target))
	var last *pod
	p.before("sync the content", func() { last = takeOver(p) })
	w.wantCode(p.mount(), grant.CodeWorkspaceInUse, "is open in the Pod successor")
	p.wantState(workspace.Released)
	last.wantFiles("kept", "target", "more")
}

func purgeDuringARewind(w *world) {
	p := w.awaitingUnmount()
	p.before("sync the content", w.purge)
	w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "purged")
	p.wantState(workspace.Released)
}

// dieDuringARewind returns a Pod whose agent was stopped before it changed the content, and has not been started again.
func (w *world) dieDuringARewind() *pod {
	w.Helper()
	p := w.awaitingUnmount()
	p.before("unmount for an update", p.agent.kill)
	if p.mount() == nil {
		w.Fatal("a dead agent has mounted the copy")
	}
	p.stop()
	return p
}

func restartDuringARewind(w *world) {
	p := w.dieDuringARewind()
	id := p.copyID
	p.start(nil)
	w.advance(saveInterval)
	p.wantState(workspace.Rewinding)
	undo := p.failStore()
	if p.mount() == nil || !w.head().IsLockedBy(id) {
		w.Fatalf("without the store, the head is %+v", w.head())
	}
	undo()
	if p.mustMount(); p.copyID != id || !w.head().Rewind.HasSucceeded() {
		w.Errorf("the copy is %s, and the head %+v", p.copyID, w.head())
	}
	p.wantFiles("kept", "target")
}

func damageAfterARestartDuringARewind(w *world) {
	p := w.dieDuringARewind()
	for _, stored := range w.head().Packs {
		w.must(os.Truncate(w.packPath(stored), 0))
	}
	p.evictPacks()
	p.start(nil)
	w.wantCode(p.mount(), grant.CodeWorkspaceRefused, "set spec.acceptDamage to")
	p.wantNoCopies()
}

func openWithAPendingRewind(w *world) {
	first, target := w.openForRewind()
	first.revoke()
	w.requestRewind(target)
	p := w.newNode().newPod("next")
	w.wantCode(p.mount(), grant.CodeWorkspaceInUse, "being rewound")
	p.mustMount()
	p.wantFiles("kept", "target")
}

func offerFromBeforeARewind(w *world) {
	p, target := w.openForRewind()
	p.revoke()
	p.before("write the record", func() { w.rewindUnmounted(target) })
	w.wantCode(p.mount(), grant.CodeWorkspaceInUse, "")
	p.mustMount()
	p.wantFiles("kept", "target")
}

func keptImageAndRewinds(w *world) {
	p, target := w.openForRewind()
	p.revoke()
	w.rewindUnmounted(target)
	w.rewindUnmounted(w.head().Rewind.Previous.Number)
	p.mustMount()
	p.wantFiles("kept", "present")
	p.revoke()
	w.rewindUnmounted(target)
	p.mustMount()
	p.wantFiles("kept", "target")
	if m := p.agent.Metrics(); m.Resumes.Successes != 1 {
		w.Errorf("the metrics are %+v", m)
	}
}

func writerDropsHistory(w *world) {
	p, _ := w.openForRewind()
	w.must(p.save())
	// The store hangs from the drop's first commit on, until a save interrupts that.
	startHungDrop := func() {
		head, err := w.inStore(workspaceRef).RequestDrop(w.Context())
		w.must(err)
		p.hangNextCommit()
		if p.announce(head.Number); p.agent.fault.Load() != nil || !w.head().Drop.Pending {
			w.Fatalf("no drop hangs; the head is %+v", w.head())
		}
	}
	startHungDrop()
	w.must(p.save())
	if head := w.head(); !head.Drop.HasSucceeded() || len(head.Checkpoints) != 1 || p.status().Record != head.Number {
		w.Fatalf("the head is %+v, and the status %+v", head, p.status())
	}

	// The node must not take the dropped chunks for stored.
	p.mustWrite("target")
	startHungDrop()
	p.revoke()
	if p.wantState(workspace.Released); !w.head().Drop.Pending {
		w.Errorf("the release has waited for the drop; the head is %+v", w.head())
	}
	w.mustResume("kept", "present", "target")
}
