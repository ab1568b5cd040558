package overlay

import (
	"cmp"
	"context"
	"errors"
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
	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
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
	// Lease returns a context that is canceled before the holder's image loses its content.
	Lease func(holder.Ref) context.Context
}

// Host is the agent as the savers of workspaces see it.
type Host struct {
	Node     string
	Clock    clock.Clock
	AuditLog *slog.Logger
	// Enqueue requests a reconcile of a Pod, after the Status of one of its mounts or one of its copies has changed.
	Enqueue func(podUID string)
	// RestartSplices interrupts the Pod's splice(2) calls on a filesystem, which would block its freeze.
	RestartSplices func(podUID string, dev mnt.Dev)
}

// Store holds the views of a node. It is safe for concurrent use.
//
// Lock order: view.mu, then opening, then the locks of Settings.Disk, then mu.
type Store struct {
	cfg       Config
	formatter formatter
	// snapshotSlot admits one snapshot at a time: its file list can take 100 MB of the agent's memory.
	snapshotSlot *semaphore.Weighted
	// listingSlots is layer.Stack.ListingSlots for all workspaces, whose saves wait for nothing and can coincide.
	listingSlots *semaphore.Weighted
	images       savedImages
	savers       sync.WaitGroup
	// lifetime and host are set by Start.
	lifetime context.Context //nolint:containedctx // it ends the savers
	host     Host

	opening   sync.Mutex   // guards snapshots
	snapshots *cache.Cache // nil until it could be opened

	mu     sync.Mutex       // guards views and counts
	views  map[string]*view // by ID
	counts nodeview.Workspaces
}

// Open adopts the views that an earlier agent left, and thaws any that are frozen. It also works on a
// full disk.
func Open(c Config) (*Store, error) {
	c.MaxPause = cmp.Or(c.MaxPause, defaultMaxPause)
	s := &Store{cfg: c, views: map[string]*view{}, snapshotSlot: semaphore.NewWeighted(1), listingSlots: semaphore.NewWeighted(1), images: savedImages{dir: filepath.Join(c.Root, "saved")}}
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

// Start saves the workspaces until lifetime is canceled. It must follow a Retain for each Pod, and precede any Mount.
func (s *Store) Start(lifetime context.Context, host Host) {
	s.lifetime, s.host = lifetime, host
	_ = os.RemoveAll(s.images.dir) // the next agent tries again
	s.cfg.Disk.AddCache(&s.images)
	for _, v := range s.all() {
		if w := v.saver.Load(); w != nil {
			w.start()
		}
	}
}

// Close leaves every view mounted. The lifetime of Start must have been canceled.
func (s *Store) Close() {
	s.savers.Wait()
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.snapshots != nil {
		s.snapshots.Close()
	}
}

const viewsDir, reservedDir = "views", "reserved"

// Reserve keeps size bytes of the disk for a Pod's copies and their snapshots and bases; see diskspace.Disk.Reserve.
// The size 0 ends that.
func (s *Store) Reserve(podUID string, size int64) error {
	path := filepath.Join(s.cfg.Root, reservedDir, podUID)
	if size == 0 {
		return s.cfg.Disk.Unreserve(podUID, path)
	}
	return s.cfg.Disk.Reserve(podUID, path, size, func() (used int64) {
		for _, v := range s.ofPod(podUID) {
			used += v.imageSize()
		}
		return used
	})
}

// reservations returns the files of Reserve, which are named after their Pods.
func (s *Store) reservations() []fs.DirEntry {
	found, _ := os.ReadDir(filepath.Join(s.cfg.Root, reservedDir)) // it may not exist
	return found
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

func (s *Store) ofPod(uid string) []*view {
	return slices.DeleteFunc(s.all(), func(v *view) bool { return podOf(v.id) != uid })
}

// find returns the view that holds the copy with this ID, or nil.
func (s *Store) find(podUID, id string) *view {
	for _, v := range s.ofPod(podUID) {
		if v.current().ID == id {
			return v
		}
	}
	return nil
}

// Copies returns the copies of a Pod, sorted by target and ID.
func (s *Store) Copies(podUID string) (copies []Copy) {
	for _, v := range s.ofPod(podUID) {
		if c := v.copy(); c.ID != "" {
			copies = append(copies, c)
		}
	}
	slices.SortFunc(copies, func(a, b Copy) int { return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.ID, b.ID)) })
	return copies
}

// Pods returns the Pods that have views or a reservation. A Pod's namespace and name may be empty.
func (s *Store) Pods() []plan.Ref {
	var pods []plan.Ref
	for _, v := range s.all() {
		pods = append(pods, cmp.Or(v.current().Pod, plan.Ref{UID: podOf(v.id)}))
	}
	for _, file := range s.reservations() {
		pods = append(pods, plan.Ref{UID: file.Name()})
	}
	return pods
}

// BaseKeys returns the Base.ContentID of each view that has one, by consumer.
func (s *Store) BaseKeys() map[string]string {
	keys := map[string]string{}
	for _, v := range s.all() {
		if rec := v.current(); rec.BaseKey != "" {
			keys[v.id] = rec.BaseKey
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
			uses[v.id] = rec.snapshotKey()
		}
	}
	if missing := opened.Recover(uses); len(missing) > 0 {
		s.cfg.Log.Warn("unpacked snapshots are missing from the disk", "views", missing)
	}
	s.cfg.Disk.AddCache(opened)
	s.snapshots = opened
	return opened, nil
}

// Mount is a detached bind mount of a view.
type Mount struct {
	mnt.Detached
	Copy    string // the ID of its copy
	Warning string // "" unless the view differs from the request
}

// Mount mounts the requested view, which it creates if necessary. An error with a code of its own is a *grant.Refusal.
//
// The caller must cancel ctx before it calls Retain without the request's key, or to discard its copy.
func (s *Store) Mount(ctx context.Context, r Request, flags mnt.Flags) (m Mount, err error) {
	if _, err := s.openSnapshots(); err != nil {
		return m, explainDiskFull(err)
	}
	id := r.record().viewID()
	if err := s.checkTag(ctx, r, id); err != nil {
		return m, err
	}
	v, err := s.lock(ctx, id, r.Key)
	if err != nil {
		return m, err
	}
	defer v.mu.Unlock()
	if err := v.ensure(ctx, r); err != nil {
		if w := v.saver.Load(); w != nil && !v.isUnsaved() { // another Pod may have more luck
			w.update(func(s *saverState) { s.ended = true })
		}
		return m, explainDiskFull(err)
	}
	_ = os.WriteFile(v.join(grantedFile), nil, 0o600) // without it, the next mount only checks the access again
	m.Copy, m.Warning = v.current().ID, cmp.Or(v.resize(ctx, r.Size), v.current().warnOfDifference(r))
	merged, err := v.openMount(mergedDir)
	if err != nil {
		return m, err
	}
	defer merged.Close()
	m.Detached, err = s.cfg.Table.Clone(merged, flags)
	return m, err
}

// checkTag refuses to create the view id for an entry that already has a copy of another base. The entry is unchanged,
// so its user would take the new, empty copy for a loss of the changes.
func (s *Store) checkTag(ctx context.Context, r Request, id string) error {
	views := s.ofPod(r.Pod.UID)
	exists := slices.ContainsFunc(views, func(v *view) bool { return v.id == id && v.current().ID != "" })
	for _, v := range views {
		switch rec := v.current(); {
		case v.id == id || *v.key.Load() != r.Key:
		case rec.ID == "": // that copy has been discarded, and its space was kept for this one
			if err := s.remove(ctx, v, false); err != nil {
				return err
			}
		case !exists:
			return refuse(grant.CodeMountFailed, "the image's tag has moved: grant %s to get the changes back, or discard the copy %s", rec.Base, rec.ID)
		}
	}
	return nil
}

// lock returns the view with this ID, with its mutex held. It registers a new one only while ctx is not
// canceled, so Retain either sees the view or keeps it from being created.
func (s *Store) lock(ctx context.Context, id string, key plan.CopyKey) (*view, error) {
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
		v.key.Store(&key)
		if w := v.saver.Load(); w != nil {
			if err := w.resume(); err != nil {
				s.mu.Unlock()
				return nil, err
			}
		}
		s.mu.Unlock()
		v.mu.Lock()
		if !v.removed {
			return v, nil
		}
		v.mu.Unlock()
	}
}

// Retention says what becomes of a Pod's views. The zero value changes nothing.
type Retention struct {
	// Desired is nil if the Pod's grant is unknown. Views that it does not use are kept, but access to their bases
	// is checked again before they are mounted.
	Desired *plan.Plan
	// Discards name the copies to delete, which must have been unmounted from the Pod. PodEnded deletes all,
	// but workspaces only after their final save.
	Discards grant.Discards
	PodEnded bool
	// InUse are the workspaces that a process of the Pod may be able to write to.
	InUse []string
}

// Retain applies r to the views of a Pod. After an error, it must be called again.
func (s *Store) Retain(ctx context.Context, podUID string, r Retention) error {
	var errs []error
	for _, v := range s.ofPod(podUID) {
		id, known := v.copy().Discard(), r.Desired != nil && !r.Desired.Unreadable
		used := known && r.Desired.UsesCopy(*v.key.Load())
		switch discarded := id.ID != "" && slices.Contains(r.Discards, id); {
		case v.saver.Load() != nil: // it is never discarded, and its saver may hold its lock for long
		case discarded && used:
			errs = append(errs, v.reset(ctx))
		case discarded, r.PodEnded:
			errs = append(errs, s.remove(ctx, v, true))
		case known && !used && id.ID == "":
			errs = append(errs, s.remove(ctx, v, false))
			fallthrough
		case known && !used:
			errs = append(errs, ignoreMissing(os.Remove(v.join(grantedFile))))
		}
		if w := v.saver.Load(); w != nil {
			w.retain(r, r.PodEnded || known && !used)
		}
	}
	return errors.Join(errs...)
}

// remove deletes a view and forgets it. It spares a workspace, and without withCopy any view whose creation has just been
// completed.
func (s *Store) remove(ctx context.Context, v *view, withCopy bool) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.removed || !withCopy && v.copy().ID != "" || v.saver.Load() != nil || v.unreadable.Load() && v.isUnsaved() {
		return nil
	}
	return v.forget(ctx)
}

// forget discards the view, and removes it from the store. It requires v.mu.
func (v *view) forget(ctx context.Context) error {
	if err := v.discard(ctx); err != nil {
		return err
	}
	v.removed = true
	v.store.mu.Lock()
	defer v.store.mu.Unlock()
	delete(v.store.views, v.id)
	return nil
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
	s.evictOutdatedImages(ctx)
}

// count counts the result of an operation in one of s.counts, and returns err.
func (s *Store) count(results *nodeview.Results, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		results.Successes++
	} else if !errors.Is(err, context.Canceled) {
		results.Failures++
	}
	return err
}

// Workspaces returns the metrics of the node's workspaces.
func (s *Store) Workspaces() nodeview.Workspaces {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.counts
	for _, v := range s.views {
		if w := v.saver.Load(); w != nil {
			state := w.update(nil)
			if state.ended {
				all.FinalSaves++
			}
			if !state.UnsavedSince.IsZero() {
				all.UnsavedSeconds = max(all.UnsavedSeconds, s.host.Clock.Since(state.UnsavedSince).Seconds())
			}
		}
	}
	return all
}

// Usage returns the bytes that cannot be freed without discarding a view or ending a Pod, and as the budget, those plus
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
	for _, file := range s.reservations() {
		if info, err := file.Info(); err == nil {
			used += info.Size()
		}
	}
	return used + s.cfg.Disk.Available(), used
}
