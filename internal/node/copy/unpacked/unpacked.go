// Package unpacked caches stored directory trees on a node's disk, where they serve as the lower layers of writable
// copies. All copies of one namespace and one owner share a tree.
package unpacked

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/node/cache"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
)

// idleTTL is how long a tree stays on the node after its last copy. It is also how long content can remain there
// after a purge or a drop of history.
const idleTTL = 30 * time.Minute

// Config configures Trees.
type Config struct {
	Settings overlay.Settings
	// Name is that of a directory in Settings.Root.
	Name string
	// SetID keeps the set-user-ID and set-group-ID bits of files. Only root can reach the trees on the node, and the
	// flags of a Pod's mount decide whether the bits take effect there.
	SetID bool
	Log   *slog.Logger
	// Records returns the records of the node's copies, and DirOf the tree that one of them uses, or "".
	Records func() []overlay.Record
	DirOf   func(overlay.Record) string
}

// Trees is one kind of unpacked trees, of which a copy uses at most one. It is safe for concurrent use.
type Trees struct {
	cfg Config

	mu    sync.Mutex   // guards cache
	cache *cache.Cache // nil until it is needed and could be opened
}

// New returns Trees that have not read the disk yet.
func New(cfg Config) *Trees { return &Trees{cfg: cfg} }

func (t *Trees) dir() string { return filepath.Join(t.cfg.Settings.Root, t.cfg.Name) }

// Adopt takes over the trees that an earlier agent has unpacked, and deletes those that it had not completed. If it
// fails, as on a full disk, each later use tries again.
func (t *Trees) Adopt() {
	if _, err := os.Stat(t.dir()); err == nil {
		_, _ = t.openCache()
	}
}

func (t *Trees) openCache() (*cache.Cache, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.cache != nil {
		return t.cache, nil
	}
	// The cache would create its parent with a mode that lets other users enter.
	if err := os.MkdirAll(t.cfg.Settings.Root, 0o700); err != nil {
		return nil, fmt.Errorf("creating the directory of copies: %w", err)
	}
	opened, err := cache.Open(cache.Config{Root: t.dir(), BootID: t.cfg.Settings.BootID, Log: t.cfg.Log})
	if err != nil {
		return nil, fmt.Errorf("opening the unpacked %s: %w", t.cfg.Name, err)
	}
	uses := map[string]string{}
	for _, rec := range t.cfg.Records() {
		if dir := t.cfg.DirOf(rec); dir != "" {
			uses[rec.Name()] = cache.KeyOf(dir)
		}
	}
	if missing := opened.Recover(uses); len(missing) > 0 {
		t.cfg.Log.Warn("unpacked layers are missing from the disk", "kind", t.cfg.Name, "copies", missing)
	}
	t.cfg.Settings.Disk.AddCache(opened)
	t.cache = opened
	return opened, nil
}

// ifOpen calls use with the cache, unless that has not been opened.
func (t *Trees) ifOpen(use func(*cache.Cache)) {
	t.mu.Lock()
	opened := t.cache
	t.mu.Unlock()
	if opened != nil {
		use(opened)
	}
}

// Release records that the copy with this name no longer needs its tree.
func (t *Trees) Release(name string) {
	t.ifOpen(func(c *cache.Cache) { c.Release(name) })
}

// Used returns the bytes of the trees that have copies.
func (t *Trees) Used() (bytes int64) {
	t.ifOpen(func(c *cache.Cache) { bytes, _ = c.Usage() })
	return bytes
}

// UsedBy returns the bytes of the trees that a Pod's copies have.
func (t *Trees) UsedBy(podUID string) (bytes int64) {
	t.ifOpen(func(c *cache.Cache) { bytes = c.UsedBy(podUID + ".") })
	return bytes
}

// Resync evicts the trees that have had no copy for a while.
func (t *Trees) Resync(ctx context.Context) {
	t.Adopt()
	t.ifOpen(func(c *cache.Cache) { c.EvictIdleFor(ctx, idleTTL) })
}

// Close leaves all trees on the disk.
func (t *Trees) Close() { t.ifOpen((*cache.Cache).Close) }

// Current returns the tree that a copy's record names, or "" if it names none or the node has lost it.
func (t *Trees) Current(rec overlay.Record) (dir string, _ error) {
	recorded := t.cfg.DirOf(rec)
	if recorded == "" {
		return "", nil
	}
	opened, err := t.openCache()
	if err != nil {
		return "", err
	}
	dir, _ = opened.Acquire(cache.KeyOf(recorded), rec.Name())
	return dir, nil
}
