package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const supersededMessage = "the workspace was taken over: this Pod's later changes are stored as recovered, and are not part of it"

// saveKind is the reason for a save.
type saveKind int

const (
	periodicSave saveKind = iota
	requestedSave
	finalSave
)

// Save saves the workspace whose copy has this ID, and returns its newest checkpoint.
func (s *Store) Save(ctx context.Context, podUID, id string) (grant.Checkpoint, error) {
	var w *saver
	if v := s.find(podUID, id); v != nil {
		w = v.saver.Load()
	}
	if w == nil {
		return grant.Checkpoint{}, refuse(grant.CodeSaveFailed, "the mount is not a workspace")
	}
	if err := w.turn.Acquire(ctx, 1); err != nil {
		return grant.Checkpoint{}, err
	}
	defer w.turn.Release(1)
	saved, err := w.saveMounted(ctx, requestedSave)
	if err := cmp.Or(w.report(ctx, err), w.update(nil).superseded); err != nil {
		return grant.Checkpoint{}, err
	}
	return grant.Checkpoint{Digest: saved.Digest, Bytes: saved.Size}, nil
}

// saveMounted saves a view that may have writers.
func (w *saver) saveMounted(ctx context.Context, kind saveKind) (generations.Archive, error) {
	w.mu.Lock()
	stack, err := w.openLayers(ctx)
	w.mu.Unlock()
	if err != nil {
		return generations.Archive{}, err
	}
	defer stack.close()
	return w.saveChanges(ctx, stack, true, kind)
}

// layers is a view's stack, without the base unless that is certain to be intact. A save would take what is missing
// there for absent, and drop its whiteouts.
type layers struct {
	layer.Stack
	lease context.Context //nolint:containedctx // it is canceled before the base loses its content
}

func (l layers) close() { closeStack(l.Stack) }

// openLayers needs only the view's image. It requires view.mu.
func (w *saver) openLayers(ctx context.Context) (l layers, err error) {
	if w.ctx.Err() != nil || !w.isUnsaved() {
		return l, errDiscarded
	}
	if err := w.mountDisk(ctx); err != nil {
		return l, err
	}
	rec, lease := w.current(), context.Background()
	if kind, _ := rec.Base.Kind.Info(); kind.Delivery == grant.DeliveryHolder {
		lease = w.store.cfg.Lease(rec.Holder)
	}
	if lease.Err() == nil && (rec.Base.Source == "" || w.isMounted(baseDir)) { // without a source, the base is an empty directory
		if stack, err := w.openStack(rec); err == nil && mountcheck.ReadDir(stack.Base) == nil {
			return layers{stack, lease}, nil
		} else if err == nil {
			closeStack(stack)
		}
	}
	upper, err := w.openUpper()
	return layers{Stack: layer.Stack{Upper: upper}, lease: context.Background()}, err
}

// readHead returns where the view's next save goes. Those of a superseded view have generations of their own.
func (w *saver) readHead(ctx context.Context) (store generations.Store, head generations.Record, err error) {
	store = w.store.generations(ctx, w.rec)
	if head, err = store.Head(); err != nil {
		return store, head, err
	}
	parent := head.LastSave().Digest
	if head.Writer.ID != w.rec.ID {
		w.update(func(s *saverState) { s.superseded = refuse(grant.CodeSuperseded, "%s", supersededMessage) })
		_ = w.retireOverlay(ctx) // it fails while a file is open for writing, and is repeated
		parent, store.Recovered = "", w.rec.ID
		for _, t := range head.Takeovers {
			if t.From.ID == w.rec.ID {
				parent = t.Save.Digest // without changes since then, there is nothing to recover
			}
		}
		if head, err = store.Head(); err != nil {
			return store, head, err
		}
		head.Writer, head.Base, parent = w.store.writer(w.rec), w.rec.Base, cmp.Or(head.LastSave().Digest, parent)
	}
	if head.Incomplete { // a full save repairs that
		parent = ""
	}
	w.update(func(s *saverState) { s.parent, s.Record = parent, head.Number })
	return store, head, nil
}

// saveChanges commits what has changed since the last save, and returns the last save. It requires w.turn.
func (w *saver) saveChanges(ctx context.Context, stack layers, hasWriters bool, kind saveKind) (generations.Archive, error) {
	// A restore holds every archive of the chain open, and reads what is obsolete in them too.
	const maxChain, minObsolete = 64, 1 << 20
	if err := w.podMemory.Acquire(ctx, 1); err != nil {
		return generations.Archive{}, err
	}
	defer w.podMemory.Release(1)
	stack.ListingSlots = w.store.listingSlots
	_ = os.MkdirAll(w.join(indexDir), 0o700) // without an index, the save is full
	// The store may hang, so new changes are reported before it is read. That needs a parent which is certain, because
	// layer.Changes deletes the indexes of all others. If it is not, the copy already counts as unsaved.
	var changed, full int64
	var err error
	before := w.update(nil)
	compared := before.UnsavedSince.IsZero()
	if compared {
		changed, full, err = layer.Changes(ctx, stack.Stack, w.join(indexDir), before.parent)
	}
	if changed > 0 {
		w.markUnsaved()
	}
	store, head, headErr := w.readHead(ctx)
	if parent := w.update(nil).parent; !compared || parent != before.parent {
		changed, full, err = layer.Changes(ctx, stack.Stack, w.join(indexDir), parent)
	}
	// A claim that fails is no reason to report a periodic save that has nothing to store.
	if err == nil && changed == 0 && (headErr == nil || kind == periodicSave) {
		w.update(func(s *saverState) { s.UnsavedSince = time.Time{} })
		return head.LastSave(), nil
	}
	w.markUnsaved()
	if err := cmp.Or(headErr, err); err != nil {
		return generations.Archive{}, err
	}
	for _, a := range head.Chain {
		changed += a.Size
	}
	o := layer.SaveOptions{
		Header: layer.Header{Parent: head.LastSave().Digest}, IndexDir: w.join(indexDir), Progress: w.progress(false),
		Full: len(head.Chain) == 0 || len(head.Chain) >= maxChain || changed > 2*full+minObsolete,
	}
	head, err = store.Save(head, func(to io.Writer, next *generations.Record) (layer.Result, error) {
		next.Omitted = ""
		o.Omitted = func(path string, why layer.Reason) {
			next.Omitted = fmt.Sprintf("%.100q was omitted because %s", path, why)
		}
		result, err := w.write(ctx, to, stack.Stack, o, hasWriters)
		usage := w.statfs(diskDir)
		next.Used = max(0, int64(usage.Blocks-usage.Bfree)*blockSize-sizeOf(w.join(diskDir+"/"+slackFile)))
		if stack.lease.Err() != nil {
			err = errors.New("the holder Pod of the image was killed")
		}
		return result, err
	})
	if err != nil {
		return generations.Archive{}, err
	}
	code := grant.Code("")
	if store.Recovered != "" {
		code = grant.CodeSuperseded
	}
	w.audit(audit.SaveWorkspace, head.LastSave().Digest, code)
	w.update(func(s *saverState) {
		s.parent, s.Record, s.UnsavedSince = head.LastSave().Digest, head.Number, time.Time{}
	})
	return head.LastSave(), w.store.count(&w.store.counts.Saves, nil)
}

// write writes one archive. It waits for no slot, and needs no space on the node, so that no other Pod can block it.
func (w *saver) write(ctx context.Context, to io.Writer, stack layer.Stack, o layer.SaveOptions, hasWriters bool) (layer.Result, error) {
	o.Header.Base, o.Header.Owner = w.rec.Base, w.rec.Owner
	if !hasWriters {
		return layer.Save(ctx, to, stack, o)
	}
	o.Freeze = &layer.Freeze{Spool: w.join(saveSpoolFile)}
	space := w.newAllocation()
	result, err := w.writeFrozen(ctx, to, stack, o, space)
	space.Release()
	if !isFull(err) {
		return result, err
	}
	// The watchdog still limits the pause if the claim hangs.
	root, err := w.store.claimDir(ctx, w.rec.Pod, w.rec.workspace().UID).OpenRoot()
	if err != nil {
		return result, err
	}
	defer root.Close()
	dir, err := root.Open(".")
	if err != nil {
		return result, err
	}
	defer dir.Close()
	o.Freeze.Spool = fmt.Sprintf("/proc/self/fd/%d/0.%s.spool", dir.Fd(), w.rec.ID) // generation 0 is always pruned
	return w.writeFrozen(ctx, to, stack, o, nil)
}

func (s *Store) explainSave(err error) error {
	switch {
	case errors.Is(err, fsfreeze.ErrTimeout), errors.Is(err, fsfreeze.ErrBlocked):
		return refuse(grant.CodeSaveFailed, "the writes to the workspace could not be paused and copied within %s: stop the process that keeps writing", s.cfg.MaxPause)
	case isFull(err):
		return refuse(grant.CodeNoSpace, "neither the node's disk nor the shared volume has room for the save: free space on the claim")
	}
	return err
}
