package workspace

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// quickWalk is the longest comparison after which a requested save freezes the copy without comparing first.
const quickWalk = 2 * time.Second

// saveKind says why a copy is saved, and whether it can change meanwhile.
type saveKind int

const (
	// periodicSave needs no store, unless there is something to store.
	periodicSave saveKind = iota
	// requestedSave succeeds only if the store confirms that it has the copy's content.
	requestedSave
	// finalSave saves a read-only copy, and so needs no freeze. It also needs the store's confirmation.
	finalSave
)

// Save saves the workspace whose copy has this ID, and returns its newest checkpoint, which has the note unless that is
// "". The changes of a superseded copy are stored as recovered, but Save then returns an error.
func (m *Manager) Save(ctx context.Context, podUID, copyID, note string) (grant.Checkpoint, error) {
	w := m.find(podUID, copyID)
	if w == nil {
		return grant.Checkpoint{}, refuse(grant.CodeSaveFailed, "the mount is not a workspace")
	}
	ctx = timing.Start(ctx, timing.Save)
	endTurn, err := w.waitAheadOfPrunes(ctx)
	if err != nil {
		return grant.Checkpoint{}, err
	}
	defer endTurn()
	// A copy loses its content only in a step that holds the turn.
	switch state := w.currentState(); {
	case state == Rewinding:
		return grant.Checkpoint{}, errSaveWhileRewinding
	case !state.hasContent():
		return grant.Checkpoint{}, overlay.ErrDiscarded
	}
	head, err := w.saveWhileWritable(ctx, requestedSave, note)
	err = w.report(ctx, err)
	pending, _ := w.currentRequests()
	mayHaveInterruptedDrop := pending.Drop != 0
	mayNeedPrune := err == nil && w.mayNeedPrune
	if mayHaveInterruptedDrop || w.copy.HasFailed() || mayNeedPrune {
		w.wakeSaver()
	}
	if err != nil {
		return grant.Checkpoint{}, err
	}
	if err := w.checkTakeover(); err != nil {
		return grant.Checkpoint{}, err
	}
	if err := w.storeBase(ctx); err != nil {
		return grant.Checkpoint{}, err
	}
	w.observe(ctx)
	return head.Checkpoint(), nil
}

// saveAutomatically is observed only if it has added a checkpoint. Only the saver calls it, with the workspace's turn.
func (w *workspace) saveAutomatically(ctx context.Context) error {
	ctx = timing.Start(ctx, timing.Save)
	clock, parent := w.manager.host.Clock, w.currentParent()
	began := clock.Now()
	_, err := w.saveWhileWritable(ctx, periodicSave, "")
	if err == nil {
		w.saveTime = clock.Now().Sub(began)
	}
	if err == nil && w.currentParent() != parent {
		w.observe(ctx)
	}
	return w.report(ctx, err)
}

// saveWhileWritable saves a copy that the Pod may be using. It holds the copy's lock only while it opens the layers, so
// that a store that hangs delays no remount. It requires the workspace's turn.
func (w *workspace) saveWhileWritable(ctx context.Context, kind saveKind, note string) (*stored.Head, error) {
	endSaving := w.noteSaving()
	defer endSaving()
	layers, err := w.openLayers(ctx)
	if err != nil {
		return nil, err
	}
	head, err := w.save(ctx, layers, kind, note)
	layers.Close() // this notices a failed filesystem
	if err != nil && w.copy.HasFailed() && !layers.Stack().Salvage {
		return nil, errFailed
	}
	return head, err
}

func (w *workspace) openLayers(ctx context.Context) (stored.Layers, error) {
	if err := w.copy.Lock(ctx); err != nil {
		return nil, err
	}
	defer w.copy.Unlock()
	return w.openLayersLocked(ctx)
}

// openLayersLocked requires the copy's lock.
func (w *workspace) openLayersLocked(ctx context.Context) (stored.Layers, error) {
	layers, err := w.copy.OpenForSave(ctx)
	if err != nil {
		return nil, w.handleUnopened(ctx, err)
	}
	return layers, nil
}

// save commits what has changed since the store's newest checkpoint, and returns the head afterwards. That may be nil
// after a periodic save without changes. It requires the workspace's turn.
func (w *workspace) save(ctx context.Context, layers stored.Layers, kind saveKind, note string) (*stored.Head, error) {
	endTurn, err := w.waitForPod(ctx)
	if err != nil {
		return nil, err
	}
	defer endTurn()
	o := stored.SaveOptions{ReadOnly: kind == finalSave, Note: note, Automatic: kind == periodicSave}
	// The store may hang, so new changes are reported before it is read. That needs a parent which is certain, because a
	// comparison deletes the indexes of all others. If it is not, the copy already counts as unsaved.
	parentIsCertain := w.currentStatus().UnsavedSince.IsZero()
	if parentIsCertain && kind == requestedSave && w.isQuickToWalk {
		return w.saveInOneWalk(ctx, layers, o)
	}
	compare := w.newComparison(layers)
	if parentIsCertain {
		changed, err := compare(ctx) // the second call returns the same result
		isIdle := err == nil && changed == 0 && kind == periodicSave
		if isIdle && !w.isReadDue() {
			return nil, nil
		}
	}
	head, headErr := w.readFencedHead(ctx)
	changed, compareErr := compare(ctx)
	unchanged := compareErr == nil && changed == 0
	switch {
	case unchanged && headErr == nil:
		w.markSaved()
		if kind != requestedSave { // the next lock or rewind removes the mark of an automatic checkpoint
			return head, nil
		}
		return w.markRequested(ctx, head, note)
	case unchanged && parentIsCertain && kind == periodicSave:
		return nil, nil
	}
	w.reportUnsaved()
	if headErr != nil {
		return nil, headErr
	}
	if compareErr != nil {
		return nil, fmt.Errorf("looking for changes: %w", compareErr)
	}
	if w.isStillFull(ctx, changed) {
		return nil, storage.ErrFull
	}
	o.Changes = changed
	return w.commit(ctx, head, layers, o)
}

// saveInOneWalk skips the comparison, because a caller usually has changes and the capture finds them too. It compares
// only to avoid a needless recovered workspace, or an error from a freeze that had nothing to save.
func (w *workspace) saveInOneWalk(ctx context.Context, layers stored.Layers, o stored.SaveOptions) (*stored.Head, error) {
	w.reportUnsaved()
	head, err := w.readFencedHead(ctx)
	if err != nil {
		return nil, err
	}
	isUnchanged := func() bool {
		changed, err := w.newComparison(layers)(ctx)
		return err == nil && changed == 0
	}
	if hasNothingToRecover := head.IsSuperseded() && isUnchanged(); !hasNothingToRecover {
		saved, err := w.commit(ctx, head, layers, o)
		if !isFreezeError(err) || !isUnchanged() {
			return saved, err
		}
	}
	w.markSaved()
	return w.markRequested(ctx, head, o.Note)
}

// newComparison returns a function that compares the copy with its parent, and reports any changes in the status. It
// reads the copy again only if the parent has changed since its last call.
func (w *workspace) newComparison(layers stored.Layers) func(context.Context) (int64, error) {
	var (
		compared bool
		parent   string
		changed  int64
		err      error
	)
	return func(ctx context.Context) (int64, error) {
		current := w.currentParent()
		if compared && current == parent {
			return changed, err
		}
		timing.Enter(ctx, timing.Compare)
		compared = true
		parent = current
		clock := w.manager.host.Clock
		began := clock.Now()
		changed, err = w.manager.cfg.Store.Compare(ctx, layers, parent)
		w.isQuickToWalk = err == nil && clock.Now().Sub(began) < quickWalk
		if changed > 0 {
			w.reportUnsaved()
		}
		if err == nil {
			w.checkScan(ctx, layers, parent, changed)
		}
		return changed, err
	}
}

// commit stores the changes on top of head.
func (w *workspace) commit(ctx context.Context, head *stored.Head, layers stored.Layers, o stored.SaveOptions) (*stored.Head, error) {
	timing.Enter(ctx, timing.Capture)
	o.Progress = w.reportProgress(grant.Progress{})
	saved, err := head.Save(ctx, layers, o)
	w.lastFull = fullStore{}
	if errors.Is(err, storage.ErrFull) {
		w.noteFull(ctx, layers)
	}
	if err != nil {
		return nil, err
	}
	if saved.Number() != head.Number() {
		w.noteSave(saved)
	}
	w.markSaved()
	if o.Automatic || o.ReadOnly {
		return saved, nil
	}
	return w.markRequested(ctx, saved, o.Note) // the files may have turned out equal to an automatic checkpoint
}

// markRequested ends a requested save whose content is the newest checkpoint of head, and returns the head afterwards.
func (w *workspace) markRequested(ctx context.Context, head *stored.Head, note string) (*stored.Head, error) {
	next, err := head.MarkRequested(ctx, note)
	if errors.Is(err, storage.ErrFull) && !head.Record().NeedsNote(note) { // a full volume must not prevent an export
		return head, nil
	}
	if err != nil {
		return nil, err
	}
	if next.Number() != head.Number() {
		w.noteSave(next)
	}
	return next, nil
}

// noteSave follows the commit of a checkpoint.
func (w *workspace) noteSave(head *stored.Head) {
	w.mayNeedPrune = head.NeedsPrune()
	checkpoint := head.Checkpoint()
	var code grant.Code
	if head.IsSuperseded() {
		code = grant.CodeSuperseded
	}
	w.audit(audit.SaveWorkspace, checkpoint.Digest, code)
	w.noteRecord(head, checkpoint.Digest)
	w.markSaved()
	w.manager.count(&w.manager.counts.Saves, nil)
	w.noteRequests(head)
}

// readHead returns the record on top of which the copy's next save goes. This is where a takeover and a
// pending request are noticed.
func (w *workspace) readHead(ctx context.Context) (_ *stored.Head, err error) {
	timing.Enter(ctx, timing.Head)
	w.scheduleRead(readInterval) // before the read, so that a NoticeRecord during it causes another
	defer func() {
		if err != nil && !errors.Is(err, records.ErrPurged) { // nothing follows a tombstone
			w.scheduleRead(0)
		}
	}()
	writer := w.writer()
	writer.ExpectedRecord = w.lastNoticedRecord()
	head, err := w.manager.cfg.Store.Head(ctx, writer)
	if err != nil {
		return nil, err
	}
	if w.copy.HasFailed() {
		if head, err = w.abandon(ctx, head); err != nil {
			return nil, err
		}
	}
	if head.IsSuperseded() {
		w.try(takenOver)
		_ = w.copy.MakeReadOnly(ctx) // or the saver's next step does
		head, err = head.Recovered(ctx)
		if err != nil {
			return nil, err
		}
	}
	w.noteHead(head)
	return head, nil
}

// readFencedHead returns the newest record, after fencing every commit that the node has abandoned. The caller can
// then rely on that record without a commit of its own. It requires the workspace's turn.
func (w *workspace) readFencedHead(ctx context.Context) (*stored.Head, error) {
	head, err := w.readHead(ctx)
	if err != nil {
		return nil, err
	}
	return w.fence(ctx, head)
}

// fence returns a head that no abandoned commit can replace. It makes no request if the node has seen its last commit succeed.
func (w *workspace) fence(ctx context.Context, head *stored.Head) (*stored.Head, error) {
	fenced, err := head.FencePendingCommits(ctx)
	if err != nil {
		return nil, err
	}
	if fenced.Number() != head.Number() {
		w.noteHead(fenced)
	}
	return fenced, nil
}

func (w *workspace) noteHead(head *stored.Head) {
	w.noteRecord(head, head.Parent())
	w.noteBase(head)
	w.noteRequests(head)
}
