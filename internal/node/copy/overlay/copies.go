package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"k8s.io/utils/lru"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// The directories in Settings.Root.
const (
	copiesDir   = "copies"
	reservedDir = "reserved"
	// keptImagesDir also contains packsDir. An agent deletes all in it that it does not know, so no cached data outlasts
	// its purge under another release.
	keptImagesDir = "saved"
	packsDir      = "packs"
)

const defaultMaxPause = 10 * time.Second

// Settings are the part of the configuration that an administrator chooses.
type Settings struct {
	// Root is a dedicated directory on the node's disk. Mounts in it must propagate to the node.
	Root   string
	BootID string
	// Disk is the disk of Root.
	Disk *diskspace.Disk
	// MaxPause is how long a freeze may block a copy's writers. The copy is thawed then, even if the agent has died. 0
	// means defaultMaxPause.
	MaxPause time.Duration
}

// PacksDir returns the directory for the node's cache of packs.
func (s Settings) PacksDir() string { return filepath.Join(s.Root, keptImagesDir, packsDir) }

// Config configures Copies.
type Config struct {
	Settings
	Table mnt.Table
	// Threads limits the threads that are blocked on storage.
	Threads *deadline.Budget
	Log     *slog.Logger
	// ReleaseLayers releases the lower layers that a Request has opened for the copy with this Record.Name.
	ReleaseLayers func(name string)
	// Lease returns a context that is canceled before the holder's image loses its content.
	Lease func(holder.Ref) context.Context
}

// Copies holds the copies of a node. It is safe for concurrent use.
//
// Lock order: the lock of a Copy, then the locks of Settings.Disk, then mu.
type Copies struct {
	cfg       Config
	formatter formatter
	images    keptImages
	// searchedBases has the results of searchBase, by grant.Base.
	searchedBases *lru.Cache
	// restartSplices is set by Start.
	restartSplices func(podUID string, dev mnt.Dev)

	mu     sync.Mutex // guards byName, and the fields of each Copy that say so; it is never held during I/O
	byName map[string]*Copy
}

// Open adopts the copies that an earlier agent left, and thaws any that are frozen. It also works on a full disk.
func Open(cfg Config) (*Copies, error) {
	cfg.MaxPause = cmp.Or(cfg.MaxPause, defaultMaxPause)
	s := &Copies{cfg: cfg, byName: map[string]*Copy{}, images: keptImages{dir: filepath.Join(cfg.Root, keptImagesDir)}}
	s.searchedBases = lru.New(maxSearchedBases)
	found, err := os.ReadDir(filepath.Join(cfg.Root, copiesDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("listing the copies: %w", err)
	}
	for _, entry := range found {
		c := s.newCopy(entry.Name())
		c.adopt()
		s.byName[c.name] = c
	}
	return s, nil
}

// Start must precede any mount or freeze. restartSplices interrupts a Pod's splice(2) calls on a filesystem, which
// would block its freeze.
func (s *Copies) Start(restartSplices func(podUID string, dev mnt.Dev)) {
	s.restartSplices = restartSplices
	s.images.adopt()
	s.cfg.Disk.AddCache(&s.images)
}

// MaxPause returns Settings.MaxPause, or its default.
func (s *Copies) MaxPause() time.Duration { return s.cfg.MaxPause }

// All returns the node's copies, including directories whose copy does not exist yet or any more.
func (s *Copies) All() []*Copy {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.byName))
}

func (s *Copies) ofPod(uid string) []*Copy {
	return slices.DeleteFunc(s.All(), func(c *Copy) bool { return podOf(c.name) != uid })
}

// Find returns the Pod's copy with this ID. Errors: ErrNoCopy, or errNewer if it may be one whose ID cannot be read.
func (s *Copies) Find(podUID, id string) (*Copy, error) {
	err := ErrNoCopy
	for _, c := range s.ofPod(podUID) {
		if rec := c.Record(); rec.Exists() && rec.ID == id {
			return c, nil
		}
		if c.newer != nil {
			err = errNewer
		}
	}
	return nil, err
}

// Describe returns the copies of a Pod, sorted by target and ID.
func (s *Copies) Describe(podUID string) []Info {
	var copies []Info
	for _, c := range s.ofPod(podUID) {
		if info := c.info(); info.ID != "" {
			copies = append(copies, info)
		}
	}
	slices.SortFunc(copies, func(a, b Info) int { return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.ID, b.ID)) })
	return copies
}

// Records returns the records of the copies whose lower layers must stay on the node. Those of a newer release may be
// incomplete.
func (s *Copies) Records() []Record {
	var records []Record
	for _, c := range s.All() {
		if rec := c.Record(); rec.Exists() {
			records = append(records, rec)
		} else if c.newer != nil {
			records = append(records, *c.newer)
		}
	}
	return records
}

// Pods returns the Pods that have copies or a reservation. A Pod's namespace and name may be empty.
func (s *Copies) Pods() []plan.Ref {
	var pods []plan.Ref
	for _, c := range s.All() {
		pods = append(pods, cmp.Or(c.Record().Pod, plan.Ref{UID: podOf(c.name)}))
	}
	for _, file := range s.reservations() {
		pods = append(pods, plan.Ref{UID: file.Name()})
	}
	return pods
}

// Mount mounts the requested copy, which must not be that of a workspace, and creates it if necessary. It never
// discards changes. An error with a code of its own is a *grant.Refusal.
//
// The caller must cancel ctx before it calls Retain without the request's key, or to discard its copy.
func (s *Copies) Mount(ctx context.Context, r Request) (Mount, error) {
	c, err := s.Acquire(ctx, r)
	if err != nil {
		return Mount{}, err
	}
	defer c.Unlock()
	if c.Record().Exists() {
		err = c.Remount(ctx, r)
	} else {
		err = c.create(ctx, r)
	}
	if err != nil {
		return Mount{}, err
	}
	return c.Bind(ctx, r)
}

// Acquire returns the requested copy with its lock held. The copy may not exist yet.
func (s *Copies) Acquire(ctx context.Context, r Request) (*Copy, error) {
	if err := s.checkTag(ctx, r); err != nil {
		return nil, err
	}
	c, err := s.lock(ctx, r)
	if err != nil {
		return nil, err
	}
	if c.newer != nil {
		defer c.Unlock()
		return nil, refuse(grant.CodeMountFailed, "%v", errNewer)
	}
	if c.isUnreadable() {
		defer c.Unlock()
		remedy := "discard it to start again"
		if r.Key.Workspace != "" { // a workspace cannot be discarded
			remedy = "to continue from the last save, take the workspace over in another Pod"
		}
		return nil, refuse(grant.CodeMountFailed, "the node's record of the copy %s is damaged, and its changes are kept: %s", c.info().ID, remedy)
	}
	return c, nil
}

// checkTag refuses to create a copy for an entry that already has one of another base, because the tag of its image has
// moved. The entry is unchanged, so its user would take the new, empty copy for a loss of the changes.
func (s *Copies) checkTag(ctx context.Context, r Request) error {
	name := r.Name()
	copies := s.ofPod(r.Pod.UID)
	requestedExists := slices.ContainsFunc(copies, func(c *Copy) bool { return c.name == name && c.Record().Exists() })
	for _, other := range copies {
		if other.name == name || other.lastKey() != r.Key {
			continue
		}
		rec := other.Record()
		if !rec.Exists() {
			// That copy has been reset, and its space was kept for this one.
			if err := other.removeIfEmpty(ctx); err != nil {
				return err
			}
		} else if !requestedExists {
			return refuse(grant.CodeMountFailed, "the image's tag has moved: grant %s to get the changes back, or discard the copy %s", rec.Base, rec.ID)
		}
	}
	return nil
}

// lock locks the requested copy. If that is removed while it waits, it starts again with a new one.
func (s *Copies) lock(ctx context.Context, r Request) (*Copy, error) {
	for {
		c, err := s.register(ctx, r)
		if err != nil {
			return nil, err
		}
		if err := c.Lock(ctx); err != nil {
			return nil, err
		}
		if !c.removed {
			return c, nil
		}
		c.Unlock()
	}
}

// register returns the requested copy. It adds a new one only while ctx is not canceled, so Retain either sees the copy
// or keeps it from being created.
func (s *Copies) register(ctx context.Context, r Request) (*Copy, error) {
	name := r.Name()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	c := s.byName[name]
	if c == nil {
		c = s.newCopy(name)
		s.byName[name] = c
	}
	c.key = r.Key
	return c, nil
}

// Resync frees what interrupted operations have left, and repairs the copies. It skips those that are being changed.
func (s *Copies) Resync(ctx context.Context) {
	for _, c := range s.All() {
		if !c.lock.TryAcquire(1) {
			continue
		}
		err := c.maintain(ctx)
		c.Unlock()
		if err != nil {
			s.cfg.Log.Warn("maintaining a copy", "copy", c.name, "error", err)
		}
	}
}
