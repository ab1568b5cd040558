package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/source/cache"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/node/source/store"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// idleTTL is how long an unpacked snapshot stays on the node after its last fork. It is also how long the content of a
// deleted snapshot can remain there.
const idleTTL = 30 * time.Minute

// Forks keeps the unpacked snapshots of a node, in the directory "snapshots" of Settings.Root. All forks of one snapshot
// that have the same owner share it as a lower layer. It is safe for concurrent use.
type Forks struct {
	Settings overlay.Settings
	Store    store.Store
	Log      *slog.Logger
	// Records returns the records of the node's copies. Those of forks keep their snapshots from being evicted.
	Records func() []overlay.Record

	mu       sync.Mutex   // guards unpacked
	unpacked *cache.Cache // nil until it is needed and could be opened
}

func (f *Forks) dir() string { return filepath.Join(f.Settings.Root, "snapshots") }

// Adopt takes over the snapshots that an earlier agent has unpacked, and deletes those that it had not completed. If it
// fails, as on a full disk, each later use tries again.
func (f *Forks) Adopt() {
	if _, err := os.Stat(f.dir()); err == nil {
		_, _ = f.openCache()
	}
}

func (f *Forks) openCache() (*cache.Cache, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.unpacked != nil {
		return f.unpacked, nil
	}
	// The cache would create its parent with a mode that lets other users enter.
	if err := os.MkdirAll(f.Settings.Root, 0o700); err != nil {
		return nil, fmt.Errorf("creating the directory of copies: %w", err)
	}
	opened, err := cache.Open(cache.Config{Root: f.dir(), BootID: f.Settings.BootID, Log: f.Log})
	if err != nil {
		return nil, fmt.Errorf("opening the unpacked snapshots: %w", err)
	}
	uses := map[string]string{}
	for _, rec := range f.Records() {
		if rec.IsFork() {
			uses[rec.Name()] = cacheKey(rec)
		}
	}
	if missing := opened.Recover(uses); len(missing) > 0 {
		f.Log.Warn("unpacked snapshots are missing from the disk", "copies", missing)
	}
	f.Settings.Disk.AddCache(opened)
	f.unpacked = opened
	return opened, nil
}

// ifOpen calls use with the cache, unless that has not been opened.
func (f *Forks) ifOpen(use func(*cache.Cache)) {
	f.mu.Lock()
	unpacked := f.unpacked
	f.mu.Unlock()
	if unpacked != nil {
		use(unpacked)
	}
}

// Release records that the copy with this name no longer needs a snapshot.
func (f *Forks) Release(name string) {
	f.ifOpen(func(unpacked *cache.Cache) { unpacked.Release(name) })
}

// Used returns the bytes of the snapshots that have forks.
func (f *Forks) Used() (bytes int64) {
	f.ifOpen(func(unpacked *cache.Cache) { bytes, _ = unpacked.Usage() })
	return bytes
}

// Resync evicts the snapshots that have had no fork for a while.
func (f *Forks) Resync(ctx context.Context) {
	f.Adopt()
	f.ifOpen(func(unpacked *cache.Cache) { unpacked.EvictIdleFor(ctx, idleTTL) })
}

// Close leaves all snapshots on the disk.
func (f *Forks) Close() { f.ifOpen((*cache.Cache).Close) }

// cacheKey identifies a fork's snapshot in the cache. It has the digest that the content was verified against, if the
// grant has one.
func cacheKey(rec overlay.Record) string {
	return fmt.Sprintf("%s.%s.%d.%d", rec.Snapshot.ID, strings.TrimPrefix(rec.Snapshot.Digest, "sha256:"), rec.Owner.UID, rec.Owner.GID)
}

// Open implements overlay.Config.OpenSnapshot.
//
// A new fork always looks for the snapshot in its own namespace in the store, even if the node has it: that is what
// authorizes the Pod, and what makes a deletion effective. An existing fork keeps its snapshot.
func (f *Forks) Open(ctx context.Context, rec overlay.Record) (overlay.Snapshot, error) {
	unpacked, err := f.openCache()
	if err != nil {
		return overlay.Snapshot{}, err
	}
	key := cacheKey(rec)
	if hadSnapshot := rec.SnapshotDir != ""; hadSnapshot {
		if dir, ok := unpacked.Acquire(key, rec.Name()); ok {
			return overlay.Snapshot{Dir: dir, Depth: rec.Base.Depth}, nil
		}
	}
	tree, closeTree, err := f.find(ctx, rec)
	if err != nil {
		return overlay.Snapshot{}, explainFork(rec, err)
	}
	defer closeTree()
	header, err := layer.ReadHeader(ctx, tree)
	if err != nil {
		return overlay.Snapshot{}, explainFork(rec, err)
	}
	if !header.Base.SameContent(rec.Base) {
		return overlay.Snapshot{}, refuse(grant.CodeSnapshotRefused, "the snapshot %s has the base %s, not %s: give the mount that base", rec.Snapshot.Name, header.Base, rec.Base)
	}
	dir, err := unpacked.Get(ctx, key, rec.Name(), func(ctx context.Context, dir string) (int64, error) {
		return f.unpack(ctx, rec, tree, header.DiskBytes, dir)
	})
	if err != nil {
		return overlay.Snapshot{}, explainFork(rec, err)
	}
	if err := unpacked.Persist(key); err != nil {
		return overlay.Snapshot{}, fmt.Errorf("syncing the unpacked snapshot: %w", err)
	}
	return overlay.Snapshot{Dir: dir, Depth: header.Base.Depth}, nil
}

// find returns the tree of rec's snapshot, if it has the digest that rec expects. A workspace has its own links to the
// snapshot's packs, so that it outlives the snapshot.
func (f *Forks) find(ctx context.Context, rec overlay.Record) (_ layer.Tree, closeTree func(), _ error) {
	kind, ref := records.KindSnapshot, rec.Snapshot
	if rec.IsWorkspace() {
		kind, ref = records.KindWorkspace, rec.Workspace()
	}
	series := f.Store.Series(rec.Pod, kind, ref.ID)
	head, err := series.Head(ctx)
	if err != nil {
		return layer.Tree{}, nil, err
	}
	stored := head.Snapshot
	if !rec.IsWorkspace() {
		if head.IsDeleted() || !store.BelongsTo(head, rec.Pod, kind, ref.Name) {
			return layer.Tree{}, nil, fs.ErrNotExist
		}
		stored = records.Layer{Root: head.Newest().Root, Packs: head.Packs}
	}
	if !stored.Exists() {
		return layer.Tree{}, nil, errNotStored
	}
	if want := rec.Snapshot.Digest; want != "" && want != stored.Root.String() {
		return layer.Tree{}, nil, fmt.Errorf("%w: it does not have the digest of the MountSnapshot", layer.ErrDamaged)
	}
	tree, closeTree := checkpoints.OpenLayer(series, stored)
	return tree, closeTree, nil
}

// unpack unpacks a tree that takes about diskBytes into dir, and returns the bytes used on the disk.
func (f *Forks) unpack(ctx context.Context, rec overlay.Record, tree layer.Tree, diskBytes int64, dir string) (int64, error) {
	f.Log.Info("unpacking a snapshot", "namespace", rec.Pod.Namespace, "snapshot", rec.Snapshot.String(), "bytes", diskBytes)
	space := f.Settings.Disk.NewAllocation(rec.Pod.UID)
	defer space.Release()
	if err := space.Set(diskspace.Admission, 0, diskspace.Amount{Bytes: diskBytes}); err != nil {
		return 0, err
	}
	to, err := beneath.OpenRoot(dir)
	if err != nil {
		return 0, fmt.Errorf("opening the directory for the snapshot: %w", err)
	}
	defer to.Close()
	options := layer.RestoreOptions{Owner: rec.Owner, Reserve: overlay.ReserveInSteps(space, diskspace.Admission, diskBytes)}
	bytes, err := layer.Restore(ctx, tree, to, options)
	if err != nil {
		return 0, err
	}
	return bytes, space.Commit(nil)
}

// explainFork puts the errors of reading rec's snapshot into words.
func explainFork(rec overlay.Record, err error) error {
	name := rec.Snapshot.Name
	damaged := errors.Is(err, layer.ErrDamaged)
	incomplete := errors.Is(err, errNotStored)
	unusable := damaged || incomplete
	switch {
	case unusable && rec.IsWorkspace():
		return errors.Join(store.ErrDamaged, refuse(grant.CodeWorkspaceRefused, "the base snapshot of the workspace %s is damaged in the store: restore its packs from a backup", rec.Workspace().Name))
	case damaged:
		return errors.Join(store.ErrDamaged, refuse(grant.CodeSnapshotRefused, "the snapshot %s cannot be used: %v: take another one", name, err))
	case incomplete:
		return refuse(grant.CodeSnapshotRefused, "the snapshot %s is not ready: see `kubectl describe mountsnapshot %[1]s`", name)
	case errors.Is(err, fs.ErrNotExist):
		return refuse(grant.CodeSnapshotRefused, "the Pod's namespace has no snapshot %s with this UID: it has been deleted, or belongs to another namespace", name)
	}
	return err
}
