package workspace

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// rewindIfDue carries a pending rewind out, if the Pod no longer has the mount. It returns no error if the rewind has ended
// in any way. The copy then has the content of the newest checkpoint, or its state says why it must not be mounted.
// hasCheckedLock is true if it has found out whether the writer still holds the lock.
func (w *workspace) rewindIfDue(ctx context.Context) (hasCheckedLock bool, err error) {
	if !w.isRewindDue() {
		return false, nil
	}
	timing.Reclassify(ctx, timing.Rewind)
	endTurn, err := w.waitAheadOfPrunes(ctx)
	if err != nil {
		return false, err
	}
	defer endTurn()
	defer w.wakeSaver() // for the prune or the drop that was interrupted
	if err := w.copy.Lock(ctx); err != nil {
		return false, err
	}
	defer w.copy.Unlock()
	defer w.closeTarget()
	defer func() { w.target = stored.Target{} }()
	defer w.changeStatus(func(s *Status) { s.Progress = grant.Progress{} })
	var head *stored.Head
	if w.currentState() == Unmounting {
		if head, err = w.beginRewind(ctx); err != nil {
			return false, err
		}
	}
	if w.currentState() != Rewinding {
		return false, nil
	}
	return true, w.finishRewind(ctx, head)
}

func (w *workspace) isRewindDue() bool {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	isUnmounted := w.state == Unmounting && !w.inUse
	return isUnmounted || w.state == Rewinding
}

// beginRewind leads to Rewinding and returns the head, or else fails the rewind and leaves the copy as it is.
func (w *workspace) beginRewind(ctx context.Context) (*stored.Head, error) {
	pending, _ := w.currentRequests()
	head, err := w.saveAndVerify(ctx)
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		w.failRewind(pending.Rewind, err)
	case w.target.Request != 0: // nothing is verified if the rewind has ended during the save
		w.verifiedRewind = w.target.Request
		w.try(presentSaved) // unless the rewind has ended meanwhile
	}
	return head, nil
}

// saveAndVerify stores the present state, and then reads all that the rewind will need from the store. A damaged pack can
// have chunks of both states, and then only the copy has the present one. It returns the head.
func (w *workspace) saveAndVerify(ctx context.Context) (*stored.Head, error) {
	err := w.copy.MakeReadOnly(ctx)
	if errors.Is(err, overlay.ErrBusy) {
		return nil, &BusyError{Reason: "a process that could not be identified has a file open for writing"}
	}
	if err != nil {
		return nil, err
	}
	head, err := w.savePresent(ctx)
	if err != nil {
		return nil, fmt.Errorf("saving the present state: %w", err)
	}
	if w.currentState() != Unmounting {
		return head, nil
	}
	w.content = head.Checkpoint()
	if head, err = w.prepareTarget(ctx, head); err != nil {
		return nil, err
	}
	timing.Enter(ctx, timing.Verify)
	layers, err := w.copy.OpenForSave(ctx)
	if err != nil {
		return nil, err
	}
	defer layers.Close()
	if err := w.openTarget(head, w.target.Checkpoint()).Verify(ctx, layers); err != nil {
		return nil, fmt.Errorf("checking the files to restore: %w", err)
	}
	return head, nil
}

// prepareTarget sets w.target for head's pending rewind, and returns a head whose packs contain that.
func (w *workspace) prepareTarget(ctx context.Context, head *stored.Head) (_ *stored.Head, err error) {
	if isPrepared := w.target.Request == head.Requests().Rewind; isPrepared {
		return head, nil
	}
	w.closeTarget() // it does not know the packs that a promotion adds
	endTurn, err := w.waitForPod(ctx)
	if err != nil {
		return nil, err
	}
	defer endTurn()
	if head.Record().Rewind.IsPromotion() {
		timing.Reclassify(ctx, timing.Promotion)
		timing.Enter(ctx, timing.Merge)
	}
	w.target, head, err = head.PrepareRewind(ctx, w.reportProgress(grant.Progress{Restoring: true}))
	return head, err
}

func (w *workspace) savePresent(ctx context.Context) (*stored.Head, error) {
	layers, err := w.copy.OpenForSave(ctx)
	if err != nil {
		return nil, err
	}
	defer layers.Close()
	return w.save(ctx, layers, finalSave, "")
}

// finishRewind ends Rewinding. It can be repeated from any step, also by another agent. The rewind is committed only when
// the copy has the target, so whatever fails before leaves the present state as the newest checkpoint.
//
// head is the result of beginRewind, or nil. It may be outdated, because the rewind's commit fails after an abort or a takeover.
func (w *workspace) finishRewind(ctx context.Context, head *stored.Head) (err error) {
	if err := w.copy.MarkRewinding(); err != nil {
		return err
	}
	if head == nil || w.isReadDue() {
		head, err = w.readHead(ctx)
	} else {
		w.noteHead(head) // the commit of a promotion's packs may have found other requests
	}
	if err == nil {
		head, err = w.fence(ctx, head)
	}
	if err == nil && w.mustRewind() && !w.isOtherRewind(head) {
		head, err = w.applyRewind(ctx, head)
	}
	if errors.Is(err, records.ErrPurged) {
		w.try(purged)
		return nil
	}
	if err != nil {
		return explainOpen(w.workspaceName(), err)
	}
	if w.currentState() != Rewinding {
		return nil // it was taken over, or the Pod has let go
	}
	if head.Record().AwaitsRepair() { // the present state was only in a store that has been replaced
		w.try(failed) // a new copy reports the loss
		return nil
	}
	err = w.bringTo(ctx, head, head.Checkpoint())
	if errors.Is(err, layer.ErrDamaged) || errors.Is(err, records.ErrNoCheckpoint) {
		w.try(failed) // a new copy reports what the store has lost, and offers the remedies
		return nil
	}
	if err != nil {
		return err
	}
	if err := w.copy.MarkUnsaved(); err != nil {
		return err
	}
	w.try(restored)
	w.noteRequests(head) // another rewind may be pending
	return nil
}

// isOtherRewind reports whether another request has replaced the verified one. That starts from the present state, with a
// verification of its own.
func (w *workspace) isOtherRewind(head *stored.Head) bool {
	return w.verifiedRewind != 0 && w.verifiedRewind != head.Requests().Rewind
}

// applyRewind brings the copy to the target of head's pending rewind, and commits that. It returns the newest record.
func (w *workspace) applyRewind(ctx context.Context, head *stored.Head) (*stored.Head, error) {
	pending := head.Requests()
	head, err := w.prepareTarget(ctx, head)
	if err == nil {
		err = w.bringTo(ctx, head, w.target.Checkpoint())
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		w.failRewind(pending.Rewind, err)
		return w.readHead(ctx)
	}
	timing.Enter(ctx, timing.Commit)
	rewound, err := w.manager.cfg.Store.CompleteRewind(ctx, w.writer(), w.target)
	switch {
	case err == nil:
		w.mayNeedPrune = rewound.NeedsPrune()
		w.audit(audit.RewindWorkspace, w.target.Checkpoint().Digest, "")
		w.noteHead(rewound)
		return rewound, nil
	case errors.Is(err, storage.ErrFull):
		w.failRewind(pending.Rewind, err)
	case errors.Is(err, records.ErrConflict): // the newest record says who has ended the rewind or taken the lock
	default:
		// The commit may still take effect. If the Pod had the present state again by then, its next save would undo it.
		return nil, err
	}
	return w.readHead(ctx)
}

// bringTo gives the copy the content of a checkpoint of head, and keeps w.content true however that ends.
func (w *workspace) bringTo(ctx context.Context, head *stored.Head, to grant.Checkpoint) error {
	contentIsKnown := w.content.Digest != ""
	if contentIsKnown && w.content.Digest == to.Digest {
		return nil
	}
	endTurn, err := w.waitForPod(ctx)
	if err != nil {
		return err
	}
	defer endTurn()
	draft := w.copy.Redraft()
	defer draft.Close()
	w.content = grant.Checkpoint{}
	if err := w.restore(ctx, draft, w.openTarget(head, to), contentIsKnown); err != nil {
		return err
	}
	w.content = to
	return nil
}

// openTarget returns the content of a checkpoint of head. It reuses the previous result if it can, so that a rewind does
// not download again what it has verified.
func (w *workspace) openTarget(head *stored.Head, to grant.Checkpoint) *stored.Content {
	if w.opened == nil || w.opened.Checkpoint() != to {
		w.closeTarget()
		w.opened = head.Content(to, w.reportProgress(grant.Progress{Restoring: true}))
	}
	return w.opened
}

func (w *workspace) closeTarget() {
	if w.opened != nil {
		w.opened.Close()
	}
	w.opened = nil
}
