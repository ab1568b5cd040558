package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Request describes a desired view. The fields are those of grant.Mount.
type Request struct {
	Pod      plan.Ref
	Target   string
	Base     grant.Base
	Snapshot grant.SnapshotRef // the zero value for none
	Branch   string
	Size     int64
	ResetAt  string
	// Owner owns a new view. A default never conflicts with the owner of an existing one.
	Owner           grant.Owner
	OwnerIsExplicit bool
	// OpenBase is nil for an empty base. It must keep the base on the node, through reboots, until Config.ReleaseBase.
	OpenBase func(ctx context.Context, r BaseRequest) (Base, error)
	// BaseRoot is the directory that OpenBase mounts, if the same content can move to another one, as an image does
	// when its holder is replaced. The view is then mounted again on the new one. Otherwise it is the zero value.
	BaseRoot mnt.DirInfo
}

// BaseRequest holds the arguments of Request.OpenBase, which come from the view's record.
type BaseRequest struct {
	Consumer  string      // the argument of Config.ReleaseBase
	ContentID string      // that of the last Base, or "" the first time
	Owner     grant.Owner // should own the files, where that is possible
	Depth     int         // that of grant.Base
}

// Base is a detached, read-only mount of a view's base.
type Base struct {
	mnt.Detached
	ContentID string
	Hooks
}

// Hooks adapt a view to the content of its base. Either may be nil.
type Hooks struct {
	// BeforeMount is called with the directories of the lower layers before each mount of the overlay.
	BeforeMount func(layers ...string)
	// Init is called with the root of a new view that has no snapshot.
	Init func(dir string) error
}

// view is one view, or what is left of one.
type view struct {
	directory
	store *Store
	id    string
	// record is nil unless the view exists. It is replaced only while mu is held.
	record atomic.Pointer[record]
	// snapshotTurn admits one snapshot of the view at a time.
	snapshotTurn *semaphore.Weighted

	mu sync.Mutex // held while the view is changed; guards the fields below
	// unreadable is why an existing record could not be read. The view is then kept until it is discarded.
	unreadable error
	// lifetime is canceled before the changes are discarded.
	lifetime context.Context //nolint:containedctx // it ends the snapshots that run without mu
	cancel   context.CancelCauseFunc
	removed  bool // the directory is gone, and the store no longer has this view
}

var errDiscarded = errors.New("the mount was revoked or reset")

func (s *Store) newView(id string) *view {
	v := &view{
		directory: directory{table: s.cfg.Table, path: filepath.Join(s.cfg.Root, viewsDir, id)},
		store:     s, id: id, snapshotTurn: semaphore.NewWeighted(1),
	}
	v.lifetime, v.cancel = context.WithCancelCause(context.Background())
	return v
}

// current returns the view's record, or the zero value if it does not exist.
func (v *view) current() record {
	if rec := v.record.Load(); rec != nil {
		return *rec
	}
	return record{}
}

// imageSize returns the bytes that the view has on the disk.
func (v *view) imageSize() int64 {
	info, err := os.Stat(v.join(imageFile))
	if err != nil {
		return 0
	}
	return info.Size()
}

// reserve reserves what the image lacks to have size bytes.
func (v *view) reserve(size int64) (*diskspace.Reservation, error) {
	space := v.store.cfg.Disk.NewReservation()
	if more := size - v.imageSize(); more > 0 {
		return space, space.Set(diskspace.Admission, diskspace.Amount{Bytes: more})
	}
	return space, nil
}

// load adopts what is in the view's directory.
func (v *view) load() {
	log := v.store.cfg.Log.With("view", v.id)
	switch rec, err := readRecord(v.path); {
	case err == nil:
		v.record.Store(&rec)
	case !errors.Is(err, fs.ErrNotExist):
		v.unreadable = err
		log.Error("the record of a copy-on-write mount cannot be read", "error", err)
	}
	if err := v.thaw(); err != nil {
		log.Error("thawing a copy-on-write mount", "error", err)
	}
}

// thaw ends a freeze whose watchdog was killed. One that was blocked can complete at any later time.
func (v *view) thaw() error {
	upper, err := v.openUpper()
	if err != nil {
		return nil // the view is not mounted
	}
	defer upper.Close()
	return fsfreeze.Thaw(upper)
}

// ensure makes the view exist and be mounted. It discards changes only if r resets the view.
func (v *view) ensure(ctx context.Context, r Request) error {
	old := v.current()
	switch {
	case v.unreadable != nil:
		return refuse(grant.CodeMountFailed, "the node's record of this mount is damaged, and its changes are kept: revoke the target to discard them")
	case old.Target == "" || r.ResetAt > old.ResetAt:
		return v.create(ctx, r)
	case old.difference(r) != "":
		return refuse(grant.CodeHasChanges, "the target was created with %s, and its changes are kept: "+
			"restore the entry, or discard them with `node-mounts reset`", old.difference(r))
	case v.isMounted(mergedDir) && v.hasBase(r.BaseRoot):
		return nil
	}
	lower, err := v.openLower(ctx, r, old)
	if err != nil {
		return err
	}
	defer lower.close()
	if err := v.retireOverlay(ctx); err != nil {
		return err
	}
	// The disk stays mounted: the old overlay may still be in use, and an image can have only one loop device.
	if err := v.unmount(ctx, v.store.cfg.Threads, mergedDir, baseDir); err != nil {
		return err
	}
	if err := v.mountAll(ctx, lower); err != nil || lower.record == old {
		return err
	}
	return v.save(lower.record) // a layer was missing, and has been fetched again
}

// create creates an empty view. It discards the existing one only when the new one has its layers, and fits.
func (v *view) create(ctx context.Context, r Request) (err error) {
	old, rec := v.current(), record{Pod: r.Pod, Target: r.Target, Base: r.Base, Snapshot: r.Snapshot, Owner: r.Owner}
	if old.Target != "" && old.difference(r) == "" {
		rec = old // a reset keeps the layers, although the snapshot may have been deleted or a token expired
	}
	rec.Branch, rec.Size, rec.ResetAt = r.Branch, r.Size, r.ResetAt
	defer func() {
		v.releaseUnused(old, rec)
		if v.record.Load() == nil {
			err = errors.Join(err, v.discard(context.WithoutCancel(ctx)))
		}
	}()
	lower, err := v.openLower(ctx, r, rec)
	if err != nil {
		return err
	}
	defer lower.close()
	// A reset keeps the space that the view has, also on a disk that admits nothing new.
	space, err := v.reserve(r.Size)
	if err != nil {
		return err
	}
	defer space.Release()
	if err := v.discardChanges(ctx); err != nil {
		return err
	}
	if err := os.MkdirAll(v.path, 0o700); err != nil {
		return err
	}
	if err := space.Commit(func() error { return errors.Join(v.removeImage(), allocate(v.join(imageFile), r.Size)) }); err != nil {
		return err
	}
	if err := v.store.formatter.format(ctx, v.join(imageFile), r.Size); err != nil {
		return err
	}
	// Both wait for the disk, so they run concurrently.
	staged := make(chan error, 1)
	go func() { staged <- stageRecord(v.path, lower.record) }()
	if err := errors.Join(v.mountAll(ctx, lower), <-staged); err != nil {
		return err
	}
	if lower.base.Init != nil && rec.Snapshot.UID == "" {
		if err := lower.base.Init(v.join(mergedDir)); err != nil {
			return fmt.Errorf("initialize the copy: %w", err)
		}
	}
	return v.commit(lower.record)
}

func (v *view) save(rec record) error {
	if err := stageRecord(v.path, rec); err != nil {
		return err
	}
	return v.commit(rec)
}

// commit puts rec, which must be staged, into effect.
func (v *view) commit(rec record) error {
	if err := commitRecord(v.path); err != nil {
		return err
	}
	v.record.Store(&rec)
	return nil
}

// lowerLayers are the read-only layers of a view, and the record that names them.
type lowerLayers struct {
	record
	base Base // the zero value for an empty base
}

func (l lowerLayers) close() {
	if l.base.Detached != nil {
		l.base.Close()
	}
}

// openLower brings the layers of rec to the node, unless they are there.
func (v *view) openLower(ctx context.Context, r Request, rec record) (l lowerLayers, err error) {
	if rec.Snapshot.UID != "" {
		rec.SnapshotDir, err = v.store.unpackSnapshot(ctx, &rec)
		if err != nil {
			return l, err
		}
	}
	if r.OpenBase != nil {
		l.base, err = r.OpenBase(ctx, BaseRequest{Consumer: rec.consumer(), ContentID: rec.BaseKey, Owner: rec.Owner, Depth: rec.Base.Depth})
		rec.BaseKey = l.base.ContentID
	}
	l.record = rec
	return l, err
}

// releaseUnused releases the layers of the records, except those that the view has now.
func (v *view) releaseUnused(records ...record) {
	for _, rec := range records {
		if rec.consumer() == v.current().consumer() {
			continue
		}
		v.store.cfg.ReleaseBase(rec.consumer())
		if snapshots, err := v.store.openSnapshots(); err == nil { // otherwise it has no consumers
			snapshots.Release(rec.consumer())
		}
	}
}

// resize grows the mounted view to size. If it cannot, it returns a warning.
func (v *view) resize(ctx context.Context, size int64) (warning string) {
	rec := v.current()
	reason := "it cannot shrink"
	if size == rec.Size {
		return ""
	}
	if size > rec.Size {
		err := v.grow(ctx, rec, size)
		if err == nil {
			return ""
		}
		v.store.cfg.Log.Warn("growing a copy-on-write mount", "view", v.id, "error", err)
		reason = "the node cannot grow a mounted filesystem"
		if refusal, ok := errors.AsType[*grant.Refusal](explainDiskFull(err)); ok {
			reason = refusal.Message
		} else if errors.Is(err, fsfreeze.ErrBlocked) {
			reason = "a snapshot has paused its writes"
		}
	}
	return fmt.Sprintf("the size stays %s, because %s; a reset applies the new one, so take a snapshot and fork it to keep the changes", grant.FormatSize(rec.Size), reason)
}

// grow can be repeated after an interruption at any step, because it changes the record last.
func (v *view) grow(ctx context.Context, rec record, size int64) error {
	upper, err := v.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	info, err := v.table.Stat(upper)
	if err != nil {
		return err
	}
	resize := func(size int64) error {
		return fsfreeze.WhileThawed(ctx, upper, v.store.cfg.MaxPause, func() error { return resizeFilesystem(upper, size) })
	}
	image, allocated := v.join(imageFile), v.imageSize()
	if allocated == rec.Size { // reserve nothing if the node lacks the permission
		if err := resize(rec.Size); err != nil {
			return err
		}
	}
	space, err := v.reserve(size)
	if err != nil {
		return err
	}
	if err := space.Commit(func() error { return allocate(image, size) }); err != nil {
		return errors.Join(err, os.Truncate(image, allocated))
	}
	if err := loop.SetCapacity(info.Dev.Minor); err != nil {
		return err
	}
	if err := resize(size); err != nil {
		return err
	}
	rec.Size = size
	return errors.Join(allocate(image, size), v.save(rec))
}

// maintain removes the remains of a view that does not exist. It thaws one that does, and fills the small
// holes that the loop driver punches when ext4 zeroes a range.
func (v *view) maintain(ctx context.Context) error {
	switch {
	case v.removed || v.unreadable != nil:
		return nil
	case v.record.Load() == nil:
		return v.discard(ctx)
	}
	return errors.Join(v.thaw(), allocate(v.join(imageFile), v.current().Size))
}

// discardChanges removes the record and the mounts. The image keeps its space until removeImage.
func (v *view) discardChanges(ctx context.Context) error {
	if err := removeRecord(v.path); err != nil {
		return err
	}
	v.record.Store(nil)
	v.unreadable = nil
	v.cancel(errDiscarded)
	v.lifetime, v.cancel = context.WithCancelCause(context.Background())
	// A process may still have files open. It must get errors instead of writing what is already lost.
	if disk, err := v.openDisk(); err == nil {
		err = shutDown(disk)
		disk.Close()
		if err != nil {
			return err
		}
	}
	return v.unmount(ctx, v.store.cfg.Threads, mergedDir, baseDir, diskDir)
}

// removeImage also truncates the image, or a process with open files would keep its disk space.
func (v *view) removeImage() error {
	return errors.Join(ignoreMissing(os.Truncate(v.join(imageFile), 0)), ignoreMissing(os.Remove(v.join(imageFile))))
}

// discard removes everything of the view, and releases its layers.
func (v *view) discard(ctx context.Context) error {
	defer v.releaseUnused(v.current())
	if err := v.discardChanges(ctx); err != nil {
		return err
	}
	// Not recursively: base/ would lead to a user's files if it were still mounted.
	errs := []error{v.removeImage()}
	for _, name := range []string{mergedDir, baseDir, diskDir, spoolFile, stagedRecordFile, ""} {
		errs = append(errs, ignoreMissing(os.Remove(v.join(name))))
	}
	return errors.Join(errs...)
}

// remove is discard for a view that the store is about to forget.
func (v *view) remove(ctx context.Context) error {
	if v.removed {
		return nil
	}
	err := v.discard(ctx)
	v.removed = err == nil
	return err
}
