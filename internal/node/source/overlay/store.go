package overlay

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/cache"
	"github.com/datalayer/node-mounts/internal/plan"
)

// idleSnapshotTTL is how long an unpacked snapshot stays on the node after its last fork. It is also how
// long the content of a deleted snapshot can remain there.
const idleSnapshotTTL = 30 * time.Minute

// Settings are the part of a store's configuration that an administrator chooses.
type Settings struct {
	// Root is a dedicated directory on the node's disk. Mounts in it must propagate to the node.
	Root   string
	BootID string
	// Disk is the disk of Root.
	Disk *diskspace.Disk
	// MaxPause is how long a snapshot may block a view's writers. The view is thawed then, even if the agent has
	// died. 0 means defaultMaxPause.
	MaxPause time.Duration
}

// Config configures a Store.
type Config struct {
	Settings
	Table mnt.Table
	// Threads limits the threads that are blocked on storage.
	Threads *deadline.Budget
	Log     *slog.Logger
	// OpenClaim opens the claim that holds the snapshots. It may block indefinitely.
	OpenClaim func() (*beneath.Dir, error)
	// ReleaseBase reverts Request.OpenBase.
	ReleaseBase func(consumer string)
}

// Store holds the views of a node. It is safe for concurrent use.
//
// Lock order: view.mu, then opening, then mu.
type Store struct {
	cfg       Config
	formatter formatter
	// snapshotSlot admits one snapshot at a time: its file list can take 100 MB of the agent's memory.
	snapshotSlot *semaphore.Weighted

	opening   sync.Mutex   // guards snapshots
	snapshots *cache.Cache // nil until it could be opened

	mu    sync.Mutex       // guards views
	views map[string]*view // by ID
}

// Open adopts the views that an earlier agent left, and thaws any that are frozen. It also works on a
// full disk.
func Open(c Config) (*Store, error) {
	c.MaxPause = cmp.Or(c.MaxPause, defaultMaxPause)
	s := &Store{cfg: c, views: map[string]*view{}, snapshotSlot: semaphore.NewWeighted(1)}
	found, err := os.ReadDir(filepath.Join(c.Root, viewsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range found {
		v := s.newView(entry.Name())
		v.load()
		s.views[v.id] = v
	}
	if err == nil {
		// Usage now counts the snapshots of forks, and a half-unpacked one is deleted. Every later use
		// of the cache retries and reports an error.
		_, _ = s.openSnapshots()
	}
	return s, nil
}

// Close leaves every view mounted.
func (s *Store) Close() {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.snapshots != nil {
		s.snapshots.Close()
	}
}

const viewsDir = "views"

// viewID returns the name of a view's directory. A target can have slashes, and exceed NAME_MAX.
func viewID(podUID, target string) string {
	digest := sha256.Sum256([]byte(target))
	return fmt.Sprintf("%s.%x", podUID, digest[:12])
}

func podOf(id string) (uid string) {
	uid, _, _ = strings.Cut(id, ".")
	return uid
}

func (s *Store) all() []*view {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.views))
}

func (s *Store) find(podUID, target string) *view {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.views[viewID(podUID, target)]
}

// Pods returns the Pods that have views. A Pod's namespace and name may be empty.
func (s *Store) Pods() []plan.Ref {
	var pods []plan.Ref
	for _, v := range s.all() {
		pods = append(pods, cmp.Or(v.current().Pod, plan.Ref{UID: podOf(v.id)}))
	}
	return pods
}

// BaseKeys returns the Base.ContentID of each view that has one, by consumer.
func (s *Store) BaseKeys() map[string]string {
	keys := map[string]string{}
	for _, v := range s.all() {
		if rec := v.current(); rec.BaseKey != "" {
			keys[rec.consumer()] = rec.BaseKey
		}
	}
	return keys
}

// openSnapshots returns the cache of unpacked snapshots, and opens it if necessary.
func (s *Store) openSnapshots() (*cache.Cache, error) {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.snapshots != nil {
		return s.snapshots, nil
	}
	if err := os.MkdirAll(filepath.Join(s.cfg.Root, viewsDir), 0o700); err != nil {
		return nil, err
	}
	opened, err := cache.Open(cache.Config{Root: filepath.Join(s.cfg.Root, "snapshots"), BootID: s.cfg.BootID, Log: s.cfg.Log})
	if err != nil {
		return nil, err
	}
	uses := map[string]string{}
	for _, v := range s.all() {
		if rec := v.current(); rec.Snapshot.UID != "" {
			uses[rec.consumer()] = rec.snapshotKey()
		}
	}
	if missing := opened.Recover(uses); len(missing) > 0 {
		s.cfg.Log.Warn("unpacked snapshots are missing from the disk", "views", missing)
	}
	s.cfg.Disk.AddCache(opened)
	s.snapshots = opened
	return opened, nil
}

// Mount returns a detached bind mount of the requested view, which it creates or remounts if necessary.
// warning is "" unless the view has another size or branch than requested. An error with a code of its own
// is a *grant.Refusal.
//
// The caller must cancel ctx before it calls Retain without this target.
func (s *Store) Mount(ctx context.Context, r Request, flags mnt.Flags) (_ mnt.Detached, warning string, err error) {
	if _, err := s.openSnapshots(); err != nil {
		return nil, "", explainDiskFull(err)
	}
	v, err := s.lock(ctx, viewID(r.Pod.UID, r.Target))
	if err != nil {
		return nil, "", err
	}
	defer v.mu.Unlock()
	if err := v.ensure(ctx, r); err != nil {
		return nil, "", explainDiskFull(err)
	}
	warning = v.resize(ctx, r.Size)
	if warning == "" && r.Branch != "" && r.Branch != v.current().Branch {
		warning = fmt.Sprintf("the branch %q applies at the next reset, which discards the changes; to keep them, run `git switch` in the copy", r.Branch)
	}
	merged, err := v.openMount(mergedDir)
	if err != nil {
		return nil, "", err
	}
	defer merged.Close()
	mount, err := s.cfg.Table.Clone(merged, flags)
	return mount, warning, err
}

// lock returns the view with this ID, with its mutex held. It registers a new one only while ctx is not
// canceled, so Retain either sees the view or keeps it from being created.
func (s *Store) lock(ctx context.Context, id string) (*view, error) {
	for {
		s.mu.Lock()
		if err := ctx.Err(); err != nil {
			s.mu.Unlock()
			return nil, err
		}
		if s.views[id] == nil {
			s.views[id] = s.newView(id)
		}
		v := s.views[id]
		s.mu.Unlock()
		v.mu.Lock()
		if !v.removed {
			return v, nil
		}
		v.mu.Unlock()
	}
}

// Retain discards the views of a Pod, except those of the targets. It returns the targets whose changes
// it has discarded. After an error, it must be called again.
func (s *Store) Retain(ctx context.Context, podUID string, targets []string) (discarded []string, err error) {
	for _, v := range s.all() {
		if podOf(v.id) != podUID || slices.ContainsFunc(targets, func(target string) bool { return viewID(podUID, target) == v.id }) {
			continue
		}
		v.mu.Lock()
		target := v.current().Target
		removeErr := v.remove(ctx)
		if v.removed {
			s.mu.Lock()
			delete(s.views, v.id)
			s.mu.Unlock()
		}
		v.mu.Unlock()
		if target != "" && v.current().Target == "" {
			discarded = append(discarded, target)
		}
		err = errors.Join(err, removeErr)
	}
	return discarded, err
}

// Resync frees what interrupted operations have left, and unpacked snapshots that are no longer used.
func (s *Store) Resync(ctx context.Context) {
	for _, v := range s.all() {
		if !v.mu.TryLock() {
			continue
		}
		err := v.maintain(ctx)
		v.mu.Unlock()
		if err != nil {
			s.cfg.Log.Warn("maintaining a copy-on-write mount", "view", v.id, "error", err)
		}
	}
	if _, err := os.Stat(s.cfg.Root); err != nil {
		return // the mode has never been used
	}
	if snapshots, err := s.openSnapshots(); err == nil {
		snapshots.EvictIdleFor(ctx, idleSnapshotTTL)
	}
}

// Usage returns the bytes that cannot be freed without discarding a view, and as the budget, those plus
// what the disk can still give.
func (s *Store) Usage() (budget, used int64) {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.snapshots != nil {
		used, _ = s.snapshots.Usage()
	}
	for _, v := range s.all() {
		used += v.imageSize()
	}
	return used + s.cfg.Disk.Available(), used
}
