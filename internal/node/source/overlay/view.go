package overlay

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Request describes a desired view. The fields are those of grant.Mount.
type Request struct {
	Pod    plan.Ref
	Key    plan.CopyKey
	Base   grant.Base // Key.Base with the depth, and with the digest of an image
	Branch string
	Secret string
	Size   int64
	// Owner owns a new view. A default never conflicts with the owner of an existing one.
	Owner           grant.Owner
	OwnerIsExplicit bool
	// IDs is the mapping of the Pod's user namespace. Owner is one of the Pod's own IDs.
	IDs mnt.IDMap
	// These are for a workspace. Holder is that of an image.
	SaveInterval time.Duration
	Takeover     string
	MinRecord    int64
	Holder       holder.Ref
	// OpenBase is nil for an empty base. It must keep the base on the node, through reboots, until Config.ReleaseBase.
	OpenBase func(ctx context.Context, r BaseRequest) (Base, error)
}

// record returns the record of a new view, without an ID.
func (r Request) record() record {
	snapshot, _ := grant.ParseObjectRef(r.Key.Snapshot) // the zero value for none
	return record{
		Pod: r.Pod, Key: r.Key, Secret: r.Secret, Base: r.Base, Snapshot: snapshot, Branch: r.Branch, Owner: r.Owner, Size: r.Size,
		SaveInterval: r.SaveInterval, Holder: r.Holder,
	}
}

// BaseRequest holds the arguments of Request.OpenBase, which come from the view's record.
type BaseRequest struct {
	Consumer  string      // the argument of Config.ReleaseBase
	ContentID string      // that of the last Base, or "" the first time
	Owner     grant.Owner // should own the files, where that is possible
	Depth     int         // that of grant.Base
	// Regranted is true if the view's entry was revoked or names another Secret. It then needs the access of a first grant.
	Regranted bool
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
	// Init is called with the root of a new view that has no snapshot, and with its owner as the node sees it there.
	Init func(dir string, owner grant.Owner) error
}

// view is one view, or what is left of one.
type view struct {
	directory
	store *Store
	id    string
	// record is nil unless the view exists. It is replaced only while mu is held.
	record atomic.Pointer[record]
	// key is that of the last request, or else of the record. It is never nil.
	key atomic.Pointer[plan.CopyKey]
	// unreadable is true if an existing record could not be read. The view is then kept until it is discarded.
	unreadable atomic.Bool
	// saver is nil unless the view exists and is a workspace.
	saver atomic.Pointer[saver]
	// snapshotTurn admits one snapshot of the view at a time. podTurn, which the views of a Pod share, admits
	// one of those to the queue for the node's slot.
	snapshotTurn, podTurn *semaphore.Weighted
	// podMemory, which they also share, admits one save or restore, to limit their memory. It is acquired last.
	podMemory *semaphore.Weighted

	mu sync.Mutex // held while the view is changed; guards the fields below
	// previous is the record from before a reset, until the next copy exists.
	previous record
	// lifetime is canceled before the changes are discarded.
	lifetime context.Context //nolint:containedctx // it ends the snapshots that run without mu
	cancel   context.CancelCauseFunc
	removed  bool // the directory is gone, and the store no longer has this view
}

var errDiscarded = errors.New("the copy was discarded")

// newView requires s.mu.
func (s *Store) newView(id string) *view {
	v := &view{
		directory: directory{table: s.cfg.Table, path: filepath.Join(s.cfg.Root, viewsDir, id)},
		store:     s, id: id, snapshotTurn: semaphore.NewWeighted(1), podTurn: semaphore.NewWeighted(1), podMemory: semaphore.NewWeighted(1),
	}
	for other, sibling := range s.views {
		if podOf(other) == podOf(id) {
			v.podTurn, v.podMemory = sibling.podTurn, sibling.podMemory
		}
	}
	v.key.Store(&plan.CopyKey{})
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

// copy describes the view's copy. Its ID is "" if there is none.
func (v *view) copy() Copy {
	rec := v.current()
	rec.Key = *v.key.Load()
	if v.unreadable.Load() {
		digest := strings.TrimPrefix(v.id, podOf(v.id)+".")
		rec.ID, rec.Base, rec.Size = digest[:min(len(digest), 2*idBytes)], rec.Key.Base, v.imageSize()
	}
	c := rec.copy()
	c.Unreadable = v.unreadable.Load()
	if w := v.saver.Load(); w != nil {
		state := w.update(nil)
		c.WorkspaceState = state.WorkspaceState
		c.Err = cmp.Or(state.Err, state.superseded)
		if rec.Holder.ID != "" && v.store.cfg.Lease(rec.Holder).Err() == nil {
			c.Holder = rec.Holder
		}
	}
	return c
}

const idBytes = 8

func newCopyID() string {
	id := make([]byte, idBytes)
	_, _ = rand.Read(id) // it never fails
	return hex.EncodeToString(id)
}

// isGranted reports whether the access that was checked for rec still covers r.
func (v *view) isGranted(rec record, r Request) bool {
	return !v.lacks(grantedFile) && rec.Secret == r.Secret
}

func (v *view) lacks(name string) bool {
	_, err := os.Lstat(v.join(name))
	return errors.Is(err, fs.ErrNotExist)
}

// isUnsaved reports whether the view is a workspace that a Pod may have changed, and has not had its final save.
func (v *view) isUnsaved() bool { return !v.lacks(unsavedFile) }

// imageSize returns the bytes that the view has on the disk.
func (v *view) imageSize() int64 { return sizeOf(v.join(imageFile)) }

func sizeOf(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

func (v *view) newAllocation() *diskspace.Allocation {
	return v.store.cfg.Disk.NewAllocation(podOf(v.id))
}

// admit admits what the image lacks to have size bytes.
func (v *view) admit(size int64) (*diskspace.Allocation, error) {
	space := v.newAllocation()
	if more := size - v.imageSize(); more > 0 {
		return space, space.Set(diskspace.Admission, 0, diskspace.Amount{Bytes: more})
	}
	return space, nil
}

// load adopts what is in the view's directory.
func (v *view) load() {
	log := v.store.cfg.Log.With("view", v.id)
	switch rec, err := readRecord(v.path); {
	case err == nil:
		v.record.Store(&rec)
		v.key.Store(&rec.Key)
		if !v.isMounted(diskDir) { // a power cut can keep a write, and lose its ctime
			rec.Holder = holder.Ref{}
			_ = os.RemoveAll(v.join(indexDir))
		}
		if rec.Key.Workspace != "" {
			v.newSaver().state.ended = v.lacks(grantedFile)
		}
	case !errors.Is(err, fs.ErrNotExist):
		v.unreadable.Store(true)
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

// ensure makes the view exist and be mounted. It never discards changes.
func (v *view) ensure(ctx context.Context, r Request) error {
	if w := v.saver.Load(); w != nil {
		if err := w.reopen(ctx); err != nil {
			return err
		}
	}
	old := v.current()
	switch {
	case v.unreadable.Load():
		return refuse(grant.CodeMountFailed, "the node's record of the copy %s is damaged, and its changes are kept: discard it to start again", v.copy().ID)
	case old.ID == "":
		return v.create(ctx, r)
	}
	lower, err := v.openLower(ctx, r, old)
	if err != nil {
		return err
	}
	defer lower.close()
	if !v.isWritable() || !v.hasBase(lower.base.Detached) {
		if err := v.remount(ctx, lower); err != nil {
			return err
		}
	}
	lower.Key, lower.Secret, lower.Holder = r.Key, r.Secret, r.Holder
	if lower.record == old {
		return nil
	}
	return v.save(lower.record) // the image or the Secret has another name, or a layer was missing and has been fetched again
}

// remount mounts the view after a reboot, or on another directory with its base, as when an image has a new holder.
func (v *view) remount(ctx context.Context, lower lowerLayers) error {
	if err := v.retireOverlay(ctx); err != nil {
		return err
	}
	// The disk stays mounted: the old overlay may still be in use, and an image can have only one loop device.
	if err := v.unmount(ctx, v.store.cfg.Threads, mergedDir, idmappedDisk, idmappedSnapshot, idmappedBase, baseDir); err != nil {
		return err
	}
	return v.mountAll(ctx, lower)
}

// create creates an empty view.
func (v *view) create(ctx context.Context, r Request) (err error) {
	rec := r.record()
	rec.ID = newCopyID()
	// A reset keeps the layers, although the snapshot may have been deleted or a token expired.
	if old := v.previous; old.ID != "" && old.Owner == r.Owner && old.hasDepth(r) && v.isGranted(old, r) {
		rec.Base.Depth, rec.BaseKey, rec.SnapshotDir = old.Base.Depth, old.BaseKey, old.SnapshotDir
	}
	defer func() {
		if v.record.Load() != nil {
			v.previous = record{}
		} else if v.previous.ID == "" {
			err = errors.Join(err, v.discard(context.WithoutCancel(ctx)))
		}
	}()
	if err := v.discardChanges(ctx); err != nil {
		return err
	}
	if rec.Key.Workspace != "" {
		return v.openWorkspace(ctx, r, rec)
	}
	lower, err := v.openLower(ctx, r, rec)
	if err != nil {
		return err
	}
	defer lower.close()
	if err := v.allocate(ctx, r.Size); err != nil {
		return err
	}
	// Both wait for the disk, so they run concurrently.
	staged := make(chan error, 1)
	go func() { staged <- stageRecord(v.path, lower.record) }()
	if err := errors.Join(v.initialize(ctx, lower), <-staged); err != nil {
		return err
	}
	return v.commit(lower.record)
}

// allocate replaces the view's image, which must not be mounted, by an empty filesystem.
func (v *view) allocate(ctx context.Context, size int64) error {
	// A reset keeps the space that the view has, also on a disk that admits nothing new.
	space, err := v.admit(size)
	if err != nil {
		return err
	}
	defer space.Release()
	if err := os.MkdirAll(v.path, 0o700); err != nil {
		return err
	}
	// A write into a hole would fail, after it was acknowledged, once something else has filled the disk.
	if err := space.Commit(func() error { return errors.Join(v.removeImage(), diskspace.Allocate(v.join(imageFile), size)) }); err != nil {
		return err
	}
	return v.store.formatter.format(ctx, v.join(imageFile), size)
}

// initialize mounts a view that has no changes yet.
func (v *view) initialize(ctx context.Context, lower lowerLayers) error {
	if err := v.mountAll(ctx, lower); err != nil || lower.base.Init == nil || lower.Snapshot.UID != "" {
		return err
	}
	if err := lower.base.Init(v.join(mergedDir), grant.Owner{UID: lower.ids.UID + lower.Owner.UID, GID: lower.ids.GID + lower.Owner.GID}); err != nil {
		return fmt.Errorf("initialize the copy: %w", err)
	}
	return nil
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
	ids  mnt.IDMap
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
		l.base, err = r.OpenBase(ctx, BaseRequest{Consumer: v.id, ContentID: rec.BaseKey, Owner: rec.Owner, Depth: rec.Base.Depth, Regranted: !v.isGranted(rec, r)})
		rec.BaseKey = l.base.ContentID
	}
	l.record, l.ids = rec, r.IDs
	return l, err
}

// maintain removes the remains of a view that does not exist. It thaws one that does, and fills the small
// holes that the loop driver punches when ext4 zeroes a range.
func (v *view) maintain(ctx context.Context) error {
	switch {
	case v.removed || v.unreadable.Load() || v.previous.ID != "" || v.saver.Load() != nil && !v.isUnsaved():
		return nil
	case v.record.Load() == nil:
		return v.discard(ctx)
	}
	return errors.Join(v.thaw(), diskspace.Allocate(v.join(imageFile), v.current().Size+v.current().Extra))
}

// discardChanges removes the record and the mounts. The image keeps its space until removeImage.
func (v *view) discardChanges(ctx context.Context) error {
	if err := removeRecord(v.path); err != nil {
		return err
	}
	if err := ignoreMissing(os.Remove(v.join(unsavedFile))); err != nil {
		return err
	}
	v.record.Store(nil)
	v.saver.Store(nil)
	v.unreadable.Store(false)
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
	return v.unmountAll(ctx)
}

// removeImage also truncates the image, or a process with open files would keep its disk space.
func (d directory) removeImage() error {
	return errors.Join(ignoreMissing(os.Truncate(d.join(imageFile), 0)), ignoreMissing(os.Remove(d.join(imageFile))))
}

// discard removes everything of the view, and releases its layers.
func (v *view) discard(ctx context.Context) error {
	if err := v.discardChanges(ctx); err != nil {
		return err
	}
	v.previous = record{}
	v.store.cfg.ReleaseBase(v.id)
	if snapshots, err := v.store.openSnapshots(); err == nil { // otherwise it has no consumers
		snapshots.Release(v.id)
	}
	// Not recursively: base/ would lead to a user's files if it were still mounted.
	errs := []error{v.newAllocation().Free(v.imageSize(), v.removeImage), os.RemoveAll(v.join(indexDir))}
	for _, name := range []string{mergedDir, idmappedDisk, idmappedSnapshot, idmappedBase, baseDir, diskDir, spoolFile, saveSpoolFile, stagedRecordFile, grantedFile, ""} {
		errs = append(errs, ignoreMissing(os.Remove(v.join(name))))
	}
	return errors.Join(errs...)
}

// reset discards the changes, but keeps the space and the layers for the entry's next copy.
func (v *view) reset(ctx context.Context) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	old := v.current()
	err := v.discardChanges(ctx)
	if v.record.Load() == nil {
		v.previous = old
	}
	return err
}
