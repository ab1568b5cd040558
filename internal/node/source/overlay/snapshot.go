package overlay

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/node/source/layer"
)

const (
	defaultMaxPause = 30 * time.Second
	// syncInterval is how many bytes are written to the claim between two syncs, so that each of them fits
	// into claimTimeout.
	syncInterval = 256 << 20
	// partialFile is the name of a snapshot's file until it is complete.
	partialFile = "partial"
)

// Snapshot stores the changes of a mounted view on the claim, and returns a status with the digest. If
// the snapshot is stored already, it only returns that. An error with a code of its own is a *grant.Refusal.
func (s *Store) Snapshot(ctx context.Context, podUID, target string, ref grant.SnapshotRef, progress func(written, total int64)) (grant.SnapshotStatus, error) {
	v := s.find(podUID, target)
	if v == nil {
		return grant.SnapshotStatus{}, ErrNoView
	}
	file, paused, err := v.snapshot(ctx, ref, progress)
	if err != nil {
		return grant.SnapshotStatus{}, s.explainSnapshot(err)
	}
	return grant.SnapshotStatus{Written: file.size, Total: file.size, Digest: "sha256:" + file.digest, Base: file.base, PausedMillis: paused.Milliseconds()}, nil
}

// snapshot waits for its turn and takes the snapshot, unless it is stored. Discarding the view cancels it.
func (v *view) snapshot(ctx context.Context, ref grant.SnapshotRef, progress func(written, total int64)) (file stored, paused time.Duration, err error) {
	v.mu.Lock()
	rec, lifetime := v.current(), v.lifetime
	stack, err := v.openStack(rec)
	v.mu.Unlock()
	if err != nil {
		return file, 0, err
	}
	defer closeStack(stack)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(lifetime, cancel)()
	defer func() {
		if err != nil && lifetime.Err() != nil {
			err = errDiscarded
		}
	}()
	if file, err = inSnapshotDir(ctx, v.store, rec.Pod.Namespace, ref, findStored); !errors.Is(err, errNotStored) {
		return file, 0, err
	}
	// Each snapshot starts a watchdog before it waits for the node's slot.
	if err := v.snapshotTurn.Acquire(ctx, 1); err != nil {
		return file, 0, err
	}
	defer v.snapshotTurn.Release(1)
	file, err = v.store.writeStored(ctx, rec.Pod.Namespace, ref, func(w io.Writer) (err error) {
		paused, err = v.writeLayer(ctx, w, rec, stack, progress)
		return errors.Join(err, lifetime.Err()) // a filesystem that was shut down may have seemed empty
	})
	file.base = rec.Base
	return file, paused, err
}

// writeLayer writes the view's changes since its base, through a temporary copy on the node's disk.
func (v *view) writeLayer(ctx context.Context, w io.Writer, rec record, stack layer.Stack, progress func(written, total int64)) (time.Duration, error) {
	spool, err := os.OpenFile(v.join(spoolFile), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return 0, err
	}
	space := v.store.cfg.Disk.NewReservation()
	defer space.Release()
	defer spool.Close()
	if err := os.Remove(spool.Name()); err != nil {
		return 0, err
	}
	// The slot is taken after the first freeze, so a mount that cannot be frozen does not occupy it.
	release := func() {}
	defer func() { release() }()
	admit := func(ctx context.Context) (err error) {
		if err = v.store.snapshotSlot.Acquire(ctx, 1); err == nil {
			release = func() { v.store.snapshotSlot.Release(1) }
		}
		return err
	}
	return layer.Write(ctx, w, stack, layer.WriteOptions{
		Base: rec.Base, Owner: rec.Owner, Spool: spool, Admit: admit, Reserve: reserveInSteps(space, diskspace.Writes, 0),
		MaxBytes: 2 * rec.Size, MaxPause: v.store.cfg.MaxPause, Progress: progress, Log: v.store.cfg.Log,
	})
}

// writeStored creates the file of a snapshot. The file gets its name only when it is complete and synced.
func (s *Store) writeStored(ctx context.Context, namespace string, ref grant.SnapshotRef, write func(io.Writer) error) (file stored, err error) {
	opened, err := inSnapshotDir(ctx, s, namespace, ref, func(dir *beneath.Dir) (*os.File, error) {
		return openFile(dir, partialFile, os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	})
	if err != nil {
		return file, markClaimFull(err)
	}
	to := &storedWriter{claimFile: claimFile{ctx, s, opened}, digest: sha256.New()}
	defer to.close()
	buffered := bufio.NewWriterSize(to, chunkSize)
	if err = write(buffered); err == nil {
		err = buffered.Flush()
	}
	if err == nil {
		err = markClaimFull(to.sync())
	}
	if err != nil {
		return file, err // the controller removes the partial file
	}
	file = stored{digest: fmt.Sprintf("%x", to.digest.Sum(nil)), size: to.written}
	return inSnapshotDir(ctx, s, namespace, ref, func(dir *beneath.Dir) (stored, error) {
		if err := unix.Renameat(dir.Fd(), partialFile, dir.Fd(), "sha256-"+file.digest+".tar"); err != nil {
			return file, markClaimFull(os.NewSyscallError("renameat", err))
		}
		if err := syncPaths(fdPath(dir)); !errors.Is(err, unix.EINVAL) { // SMB cannot sync a directory
			return file, err
		}
		return file, nil
	})
}

// storedWriter writes the file of a snapshot and computes its digest.
type storedWriter struct {
	claimFile
	digest          hash.Hash
	written, synced int64
}

// Write overlaps hashing, writing and writeback, which take similar times.
func (w *storedWriter) Write(p []byte) (int, error) {
	var hashing sync.WaitGroup
	hashing.Go(func() { w.digest.Write(p) })
	defer hashing.Wait()
	n, err := onClaim(w.ctx, w.store, func() (int, error) {
		n, err := w.file.Write(p)
		if err == nil {
			_ = unix.SyncFileRange(int(w.file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE) // the next sync reports any error
		}
		return n, err
	})
	w.written += int64(n)
	if err == nil && w.written-w.synced >= syncInterval {
		w.synced, err = w.written, w.sync()
	}
	return n, markClaimFull(err)
}

// markClaimFull distinguishes a full claim from a full disk of the node.
func markClaimFull(err error) error {
	if isFull(err) {
		return refuse(grant.CodeNoSpace, "the shared claim is full: delete other snapshots or files, or expand the claim")
	}
	return err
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
