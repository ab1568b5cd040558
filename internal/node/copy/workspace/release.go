package workspace

import (
	"context"
	"errors"
	"io/fs"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// finish takes a workspace that the Pod no longer uses to Released, as far as it gets. It requires the workspace's turn.
func (w *workspace) finish(ctx context.Context) error {
	ctx, cancel := context.WithCancel(timing.Start(ctx, timing.Release))
	defer cancel()
	w.setInterrupt(cancel)
	err := w.finalizeAndRelease(ctx)
	if err == nil && w.currentState() == Released {
		w.observe(ctx)
	}
	return w.report(ctx, err)
}

func (w *workspace) setInterrupt(cancel context.CancelFunc) {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	w.interruptFinalSave = cancel
}

// finalizeAndRelease holds the copy's lock throughout, so that no Mount makes the copy writable after its final save. A
// Pod that takes it back interrupts the final save instead.
func (w *workspace) finalizeAndRelease(ctx context.Context) error {
	if err := w.copy.Lock(ctx); err != nil {
		return err
	}
	defer w.copy.Unlock()
	if w.currentState().needsFinalSave() {
		if err := w.finalize(ctx); err != nil {
			return err
		}
	}
	if w.currentState() != Releasing {
		return nil // the Pod has taken the copy back, or a Mount has released it
	}
	return w.release(ctx)
}

// finalize makes the final save, and leads to Releasing unless the Pod takes the copy back first. It requires the copy's
// lock.
func (w *workspace) finalize(ctx context.Context) error {
	// The agent's search for processes can miss a file that is open for writing, but the kernel cannot. If there is one,
	// the copy is still saved, with a freeze, but not released.
	kind := finalSave
	readOnlyErr := w.copy.MakeReadOnly(ctx)
	if readOnlyErr != nil {
		kind = requestedSave
	}
	var head *stored.Head
	layers, err := w.openLayersLocked(ctx)
	if err == nil {
		defer layers.Close()
		head, err = w.save(ctx, &walkedLayers{Layers: layers, isStill: kind == finalSave}, kind, "")
	}
	switch {
	case isUnwanted(err):
		w.discard()
		return nil
	case err != nil:
		return err
	case layers.Stack().Salvage: // nothing can write to a failed copy
	case errors.Is(readOnlyErr, overlay.ErrBusy):
		return errStillWritable
	case readOnlyErr != nil:
		return readOnlyErr
	}
	if err := w.completeBaseForRelease(ctx); err != nil {
		return err
	}
	if stillLetGo := w.try(saved); stillLetGo && w.checkTakeover() == nil {
		w.imageVersion = head.Checkpoint().Digest
	}
	return nil
}

// discard leads to Releasing without a final save.
func (w *workspace) discard() {
	if stillLetGo := w.try(purged); stillLetGo {
		w.audit(audit.Discard, "", "")
	}
}

// release takes a workspace from Releasing to Released. Each step can be repeated. It requires the copy's lock.
func (w *workspace) release(ctx context.Context) error {
	timing.Enter(ctx, timing.Detach)
	// With the marker, the next agent would take the copy for one that still holds the lock.
	if err := w.copy.ClearUnsaved(); err != nil {
		return err
	}
	// The image is in the cache before the release, so that the next Pod on this node finds it.
	if w.imageVersion != "" {
		w.copy.KeepImage(ctx, w.imageVersion)
		w.imageVersion = ""
	}
	timing.Enter(ctx, timing.Commit)
	err := w.manager.cfg.Store.Release(ctx, w.writer())
	switch {
	case err == nil:
		w.audit(audit.ReleaseWorkspace, w.currentParent(), "")
	case errors.Is(err, fs.ErrNotExist):
		// The workspace was purged long ago, or this node has another volume. The copy has nothing to save, so at worst the next
		// Pod needs a takeover, which loses nothing.
	default:
		return err
	}
	timing.Enter(ctx, timing.Detach)
	// The record goes last, because it is what makes the next agent repeat the release.
	err = w.copy.Remove(context.WithoutCancel(ctx))
	if !w.copy.Record().Exists() { // package overlay deletes any remains
		w.move(removed)
	}
	return err
}
