package snapshot

import (
	"cmp"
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
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/source/cache"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/node/source/store"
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
	file, err := f.find(ctx, rec)
	if err != nil {
		return overlay.Snapshot{}, explainFork(rec, err)
	}
	dir, err := unpacked.Get(ctx, key, rec.Name(), func(ctx context.Context, dir string) (int64, error) {
		return f.unpack(ctx, rec, file, dir)
	})
	if err != nil {
		return overlay.Snapshot{}, explainFork(rec, err)
	}
	if err := unpacked.Persist(key); err != nil {
		return overlay.Snapshot{}, fmt.Errorf("syncing the unpacked snapshot: %w", err)
	}
	return overlay.Snapshot{Dir: dir, Depth: file.base.Depth}, nil
}

// source returns the directory with the file of rec's snapshot. A workspace has its own link to that file, so that it
// outlives the snapshot.
func (f *Forks) source(ctx context.Context, rec overlay.Record) generations.Dir {
	return f.Store.Dir(ctx, rec.Pod, cmp.Or(rec.Workspace().ID, rec.Snapshot.ID))
}

// find returns the file of rec's snapshot, if it has the digest and the base that rec expects.
func (f *Forks) find(ctx context.Context, rec overlay.Record) (storedFile, error) {
	wantDigest := rec.Snapshot.Digest
	file, err := findStored(f.source(ctx, rec), wantDigest)
	if err != nil {
		return storedFile{}, err
	}
	if wantDigest != "" && wantDigest != file.digest {
		return storedFile{}, fmt.Errorf("%w: the file on the shared volume does not have the digest of the MountSnapshot", layer.ErrDamaged)
	}
	if !file.base.SameContent(rec.Base) {
		return storedFile{}, refuse(grant.CodeSnapshotRefused, "the snapshot %s has the base %s, not %s: give the mount that base", rec.Snapshot.Name, file.base, rec.Base)
	}
	return file, nil
}

// unpack unpacks the file into dir, verifies its digest, and returns the bytes used on the disk.
func (f *Forks) unpack(ctx context.Context, rec overlay.Record, file storedFile, dir string) (int64, error) {
	f.Log.Info("unpacking a snapshot", "namespace", rec.Pod.Namespace, "snapshot", rec.Snapshot.String(), "bytes", file.size)
	space := f.Settings.Disk.NewAllocation(rec.Pod.UID)
	defer space.Release()
	if err := space.Set(diskspace.Admission, 0, diskspace.Amount{Bytes: file.size}); err != nil {
		return 0, err
	}
	from, closeFile, err := f.source(ctx, rec).Open(file.name)
	if err != nil {
		return 0, fmt.Errorf("opening the snapshot's file: %w", err)
	}
	defer closeFile()
	from.Digest = file.digest
	to, err := beneath.OpenRoot(dir)
	if err != nil {
		return 0, fmt.Errorf("opening the directory for the snapshot: %w", err)
	}
	defer to.Close()
	options := layer.RestoreOptions{Owner: rec.Owner, Reserve: overlay.ReserveInSteps(space, diskspace.Admission, file.size)}
	bytes, err := layer.Restore(ctx, []layer.File{from}, to, options)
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
		return errors.Join(store.ErrDamaged, refuse(grant.CodeWorkspaceRefused, "the workspace's base, the file %s on the shared volume, is damaged or missing: "+
			"restore it from a backup", storedir.File(rec.Snapshot.Digest)))
	case damaged:
		return errors.Join(store.ErrDamaged, refuse(grant.CodeSnapshotRefused, "the snapshot %s cannot be used: %v: take another one", name, err))
	case incomplete:
		return refuse(grant.CodeSnapshotRefused, "the snapshot %s is not ready: see `kubectl describe mountsnapshot %[1]s`", name)
	case errors.Is(err, fs.ErrNotExist):
		return refuse(grant.CodeSnapshotRefused, "the Pod's namespace has no snapshot %s with this UID: it has been deleted, or belongs to another namespace", name)
	}
	return err
}
