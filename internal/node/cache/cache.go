// Package cache is a node-local cache of immutable directories, such as git checkouts and unpacked snapshots. An entry
// is fetched once, shared by its consumers, and can be evicted when no consumer is left.
//
// An entry appears and disappears by one rename, so a killed agent leaves nothing half published.
// Publishing does not sync, so an entry from another boot may be incomplete and is discarded, unless
// Persist was called for it.
//
// The layout on disk is:
//
//	Root/lock                   locked by the Cache that uses the directory
//	Root/jobs/NAME              a fetch in progress, or garbage awaiting deletion
//	Root/ready/KEY/tree         the content of an entry
//	Root/ready/KEY/entry.json   its size, and the boot in which it was published
//	Root/ready/KEY/persisted    exists if the entry has been synced
//	Root/ready/KEY/synced       exists if its fetch has synced the content
//	Root/ready/KEY/notes        what the entry's users keep about it; see NotesOf
package cache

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

	"github.com/datalayer/node-mounts/internal/linux/lockfile"
)

const (
	lockFile      = "lock"
	jobsDir       = "jobs"
	readyDir      = "ready"
	treeDir       = "tree"
	recordFile    = "entry.json"
	persistedFile = "persisted"
	syncedFile    = "synced"
	notesDir      = "notes"
)

// ErrClosed is returned by calls that Close interrupted, and by later ones.
var ErrClosed = errors.New("the agent is stopping")

// Config configures a Cache.
type Config struct {
	Root   string           // dedicated directory on a node disk; set to root, mode 0711
	BootID string           // identifies this boot
	Now    func() time.Time // defaults to time.Now
	Log    *slog.Logger     // nil disables logging
}

// Cache is a cache of directories. It requires root privileges, and is safe for concurrent use.
type Cache struct {
	config Config
	ctx    context.Context //nolint:containedctx // the cache's lifetime; flights outlive their callers' contexts
	cancel context.CancelCauseFunc
	// release waits for the deletion of an earlier agent's garbage to stop, and unlocks Root.
	release func()

	// mu guards the fields below, entry.idleSince, the state of every Flight, and renames in ready/.
	// It is never held during a fetch, a sync or a deletion.
	mu      sync.Mutex
	entries map[string]*entry
	// users maps whatever keeps an entry from being evicted to its key: a consumer's name, a *Flight
	// whose callers have yet to acquire its result, or a call of Persist.
	users     map[any]string
	flights   map[string]*Flight // the latest running flight, by ID
	running   map[string]int     // the number of running flights by ID, including cancelled ones
	recovered bool
}

// entry is one directory in the cache.
type entry struct {
	key       string
	bytes     int64
	idleSince time.Time // when its last user released it

	persisting sync.Mutex // guards persisted; never taken with Cache.mu held
	persisted  bool
}

// Open locks the cache's directory and cleans up after an earlier agent. Nothing is evicted until
// Recover is called. The error wraps lockfile.ErrLocked if another process uses the directory.
func Open(config Config) (*Cache, error) {
	if !filepath.IsAbs(config.Root) || config.BootID == "" {
		return nil, errors.New("a cache needs an absolute path and a boot ID")
	}
	if config.Now == nil {
		config.Now = time.Now
	}
	config.Log = cmp.Or(config.Log, slog.New(slog.DiscardHandler))
	config.Log = config.Log.With("cache", filepath.Base(config.Root))
	c := &Cache{
		config: config, entries: map[string]*entry{}, users: map[any]string{},
		flights: map[string]*Flight{}, running: map[string]int{},
	}
	// Other users may traverse jobs/, so that a fetch can run without privileges.
	for _, dir := range []struct {
		name string
		mode fs.FileMode
	}{{".", 0o711}, {jobsDir, 0o711}, {readyDir, 0o700}} {
		if err := makeDir(c.path(dir.name), dir.mode); err != nil {
			return nil, fmt.Errorf("create the cache directory: %w", err)
		}
	}
	lock, err := lockfile.Acquire(c.path(lockFile))
	if err != nil {
		return nil, fmt.Errorf("lock the cache directory: %w", err)
	}
	garbage, err := c.load()
	if err != nil {
		lockfile.Release(lock)
		return nil, fmt.Errorf("read the cache directory: %w", err)
	}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	// There may be millions of files, and the agent cannot handle any Pod until the cache is open.
	var cleanup sync.WaitGroup
	cleanup.Go(func() { c.removeGarbage(garbage) })
	c.release = sync.OnceFunc(func() {
		cleanup.Wait()
		lockfile.Release(lock)
	})
	return c, nil
}

// makeDir creates a directory if necessary, and gives it to root with exactly this mode.
func makeDir(path string, mode fs.FileMode) error {
	if err := os.MkdirAll(path, mode); err != nil {
		return err
	}
	if err := os.Lchown(path, 0, 0); err != nil {
		return err
	}
	return os.Chmod(path, mode)
}

// Close cancels the running fetches and unlocks the directory. It does not wait for them, because
// they may be blocked on unresponsive storage; they can no longer publish. Entries stay on disk.
func (c *Cache) Close() {
	c.mu.Lock()
	c.cancel(ErrClosed)
	c.mu.Unlock()
	c.release()
}

func (c *Cache) path(elements ...string) string {
	return filepath.Join(c.config.Root, filepath.Join(elements...))
}

// Has reports whether the entry exists.
func (c *Cache) Has(key string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lookupLocked(key) != nil
}

// lookupLocked returns the entry with this key, or nil. It forgets an entry that is no longer on the disk.
func (c *Cache) lookupLocked(key string) *entry {
	e := c.entries[key]
	if e == nil {
		return nil
	}
	if _, err := os.Lstat(c.path(readyDir, key, treeDir)); errors.Is(err, fs.ErrNotExist) {
		// It was deleted by hand. Its current consumers keep their mounts.
		c.config.Log.Warn("a cache entry is missing from the disk", "key", key)
		delete(c.entries, key)
		return nil
	}
	return e
}

// Acquire returns the directory of an entry, if it exists, and registers consumer as using it until
// Release. A consumer uses one entry at a time, so this releases its previous one.
func (c *Cache) Acquire(key, consumer string) (dir string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lookupLocked(key) == nil {
		return "", false
	}
	c.registerLocked(consumer, key)
	return c.path(readyDir, key, treeDir), true
}

// Release records that consumer no longer uses its entry.
func (c *Cache) Release(consumer string) { c.unregister(consumer) }

// Recover registers the consumers that existed before a restart; uses maps each consumer to its
// key. It returns, sorted, the consumers whose entry no longer exists. Nothing is evicted until
// Recover has been called.
func (c *Cache) Recover(uses map[string]string) (missing []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, consumer := range slices.Sorted(maps.Keys(uses)) {
		key := uses[consumer]
		if c.lookupLocked(key) != nil {
			c.registerLocked(consumer, key)
		} else {
			missing = append(missing, consumer)
		}
	}
	c.recovered = true
	return missing
}

func (c *Cache) registerLocked(user any, key string) {
	if c.users[user] != key {
		c.unregisterLocked(user)
	}
	c.users[user] = key
}

func (c *Cache) unregister(user any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unregisterLocked(user)
}

func (c *Cache) unregisterLocked(user any) {
	e := c.entries[c.users[user]]
	delete(c.users, user)
	if e == nil {
		return
	}
	e.idleSince = c.config.Now()
	// Store the time as mtime, so that the eviction order survives a restart. A failure only makes
	// the entry look older.
	_ = os.Chtimes(c.path(readyDir, e.key), e.idleSince, e.idleSince)
}

// KeyOf returns the key of the entry whose directory is dir.
func KeyOf(dir string) string { return filepath.Base(filepath.Dir(dir)) }
