package overlay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
)

const (
	defaultMaxPause = 30 * time.Second
	// spliceInterval is how long a splice(2) of the Pod can block a freeze, and with it the Pod's writers.
	spliceInterval = 500 * time.Millisecond
	// partialFile is the name of a snapshot's file until it is complete.
	partialFile = "partial"
)

// Snapshot stores the changes of the copy with this ID on the claim, and returns a status with the digest. If
// the snapshot is stored already, it only returns that. An error with a code of its own is a *grant.Refusal.
func (s *Store) Snapshot(ctx context.Context, podUID, id string, ref grant.ObjectRef, maxBytes int64, progress func(written, total int64)) (grant.SnapshotStatus, error) {
	v := s.find(podUID, id)
	if v == nil {
		return grant.SnapshotStatus{}, ErrNoView
	}
	file, paused, err := v.snapshot(ctx, id, ref, maxBytes, progress)
	if err != nil {
		return grant.SnapshotStatus{}, s.explainSnapshot(err)
	}
	return grant.SnapshotStatus{Written: file.size, Total: file.size, Digest: file.digest, Base: file.base, PausedMillis: paused.Milliseconds()}, nil
}

// snapshot waits for its turn and takes the snapshot, unless it is stored. Discarding the view cancels it.
func (v *view) snapshot(ctx context.Context, id string, ref grant.ObjectRef, maxBytes int64, progress func(written, total int64)) (file stored, paused time.Duration, err error) {
	v.mu.Lock()
	rec, lifetime := v.current(), v.lifetime
	stack, err := v.openStack(rec)
	v.mu.Unlock()
	if err != nil {
		return file, 0, err
	}
	defer closeStack(stack)
	if rec.ID != id {
		return file, 0, errDiscarded
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(lifetime, cancel)()
	defer func() {
		if err != nil && lifetime.Err() != nil {
			err = errDiscarded
		}
	}()
	dir := v.store.claimDir(ctx, rec.Pod, ref.UID)
	dir.Replace, dir.MaxBytes = true, maxBytes
	if file, err = findStored(dir, ""); !errors.Is(err, errNotStored) {
		return file, 0, err
	}
	// Each snapshot starts a watchdog before it waits for the node's slot.
	if err := v.snapshotTurn.Acquire(ctx, 1); err != nil {
		return file, 0, err
	}
	defer v.snapshotTurn.Release(1)
	var result layer.Result
	err = dir.Create(partialFile, func(w io.Writer) (name string, err error) {
		result, err = v.writeLayer(ctx, w, rec, stack, progress)
		// A filesystem that was shut down may have seemed empty.
		return snapshotdir.File(result.Digest), errors.Join(err, lifetime.Err())
	})
	return stored{digest: result.Digest, size: result.Size, base: rec.Base}, result.Paused, err
}

// writeLayer writes the view's changes since its base, through a temporary copy on the node's disk.
func (v *view) writeLayer(ctx context.Context, w io.Writer, rec record, stack layer.Stack, progress func(written, total int64)) (layer.Result, error) {
	// The slot is taken after the first freeze, so a mount that cannot be frozen does not occupy it.
	release := func() {}
	admit := func(ctx context.Context) (err error) {
		release, err = v.awaitSlot(ctx)
		return err
	}
	space := v.newAllocation()
	defer func() {
		space.Release()
		release()
	}()
	// The status of a snapshot cannot list omissions, and its origin is still there to be corrected.
	var tooDeep error
	omitted := func(path string, why layer.Reason) {
		if why == layer.PathTooLong {
			tooDeep = fmt.Errorf("%w: a path that starts with %.100q has more than 4095 bytes; move or delete it", layer.ErrTooLarge, path)
		}
	}
	result, err := v.writeFrozen(ctx, w, stack, layer.SaveOptions{
		Header: layer.Header{Base: rec.Base, Owner: rec.Owner}, Flatten: true,
		Freeze: &layer.Freeze{Spool: v.join(spoolFile), Admit: admit}, Omitted: omitted, Progress: progress,
	}, space)
	return result, errors.Join(err, tooDeep)
}

// writeFrozen is layer.Save for a view with writers. space admits the spool, unless it is nil.
func (v *view) writeFrozen(ctx context.Context, w io.Writer, stack layer.Stack, o layer.SaveOptions, space *diskspace.Allocation) (layer.Result, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		merged, err := v.statMount(mergedDir)
		for tick := time.Tick(spliceInterval); err == nil; {
			select {
			case <-ctx.Done():
				return
			case <-tick:
				v.store.host.RestartSplices(podOf(v.id), merged.Dev)
			}
		}
	}()
	o.Freeze.MaxPause, o.Freeze.Log = v.store.cfg.MaxPause, v.store.cfg.Log
	if space != nil {
		o.Reserve = reserveInSteps(space, diskspace.Writes, 0)
	}
	return layer.Save(ctx, w, stack, o)
}

// awaitSlot takes the node's slot for a snapshot, after at most one of each other Pod. release is never nil.
func (v *view) awaitSlot(ctx context.Context) (release func(), err error) {
	if err := v.podTurn.Acquire(ctx, 1); err != nil {
		return func() {}, err
	}
	if err := v.store.snapshotSlot.Acquire(ctx, 1); err != nil {
		return func() { v.podTurn.Release(1) }, err
	}
	return func() { v.store.snapshotSlot.Release(1); v.podTurn.Release(1) }, nil
}

func (s *Store) explainSnapshot(err error) error {
	switch {
	case errors.Is(err, errDiscarded), errors.Is(err, layer.ErrTooLarge):
		return refuse(grant.CodeSnapshotFailed, "%v", err)
	case errors.Is(err, fsfreeze.ErrTimeout):
		return refuse(grant.CodeSnapshotFailed, "the files that keep changing could not be copied within %s, for which writers may be paused: stop them and take another snapshot", s.cfg.MaxPause)
	case errors.Is(err, fsfreeze.ErrBlocked):
		return refuse(grant.CodeSnapshotFailed, "a write to the mount has not returned within %s, and other writes wait for it: end the process that makes it, and take another snapshot", s.cfg.MaxPause)
	case errors.Is(err, fs.ErrNotExist):
		return refuse(grant.CodeSnapshotFailed, "the snapshot's directory does not exist on this node's claim: every node must see the same files there")
	}
	return explainDiskFull(err)
}
