package store

import (
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// maxCachedDirs limits the directories of a PackCache, each of which costs a read of its head every hour.
const maxCachedDirs = 256

// headroom is how many bytes a PackCache leaves for the agent's journal, even on a disk that may be filled. It also covers
// the writes that are reserved but not made yet.
const headroom = 16 << 20

// PackCache keeps what the node has read or written of packs on its disk, also for the next agent. Each directory of the
// store has its own files there, so a Pod reaches only those of the directories whose records it may read. The least
// recently used directory is evicted first. It is safe for concurrent use.
type PackCache struct {
	root string
	disk *diskspace.Disk

	mu   sync.Mutex // guards dirs and their files
	dirs map[Directory]*cachedDir
}

// Directory names a directory of the store.
type Directory struct{ Namespace, ID string }

type cachedDir struct {
	bytes  int64
	usedAt time.Time
}

// NewPackCache returns a cache in the directory root of a disk. It must not be used before Adopt.
func NewPackCache(root string, disk *diskspace.Disk) *PackCache {
	return &PackCache{root: root, disk: disk, dirs: map[Directory]*cachedDir{}}
}

// Adopt takes over what an earlier agent has cached, and lets the disk evict it.
func (c *PackCache) Adopt() {
	c.disk.AddCache(c)
	found, _ := os.ReadDir(c.root) // it may not exist
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, entry := range found {
		var dir Directory
		dir.Namespace, dir.ID, _ = strings.Cut(entry.Name(), ".")
		if info, err := entry.Info(); err == nil {
			c.dirs[dir] = &cachedDir{usedAt: info.ModTime()}
			c.retainLocked(dir, func(string) bool { return true })
		}
	}
}

// pathOf relies on the name of a namespace having no dot.
func (c *PackCache) pathOf(dir Directory) string {
	return filepath.Join(c.root, dir.Namespace+"."+dir.ID)
}

// Directories returns those of which the cache has anything.
func (c *PackCache) Directories() []Directory {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.dirs))
}

// Use reports whether the cache has anything of a directory, and then keeps that for longer.
func (c *PackCache) Use(dir Directory) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dirs[dir] != nil && c.useLocked(dir) != nil
}

// Retain deletes all that the cache has of a directory, except for these packs.
func (c *PackCache) Retain(dir Directory, packs []pack.Pack) {
	isListed := map[string]bool{}
	for _, p := range packs {
		isListed[p.Name] = true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dirs[dir] != nil {
		c.retainLocked(dir, func(name string) bool { return isListed[name] })
	}
}

// retainLocked deletes the files that are not to be kept, and measures the others. The next call repeats what has failed.
func (c *PackCache) retainLocked(dir Directory, keep func(name string) bool) {
	const statBlock = 512
	cached := c.dirs[dir]
	cached.bytes = 0
	files, _ := os.ReadDir(c.pathOf(dir))
	for _, file := range files {
		name := filepath.Join(c.pathOf(dir), file.Name())
		var st syscall.Stat_t
		if !keep(file.Name()) {
			_ = os.Truncate(name, 0) // or a reader that has it open would keep its space
			_ = os.Remove(name)
		} else if syscall.Lstat(name, &st) == nil {
			cached.bytes += st.Blocks * statBlock
		}
	}
	if err := os.Remove(c.pathOf(dir)); err == nil || os.IsNotExist(err) { // it fails unless the directory is empty
		delete(c.dirs, dir)
	}
}

// Usage implements diskspace.Cache.
func (c *PackCache) Usage() (inUse, idle int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, cached := range c.dirs {
		idle += cached.bytes
	}
	return 0, idle
}

// EvictOldest implements diskspace.Cache.
func (c *PackCache) EvictOldest() bool { return c.evictOldestExcept(Directory{}) }

func (c *PackCache) evictOldestExcept(spared Directory) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.evictOldestLocked(spared)
}

func (c *PackCache) evictOldestLocked(spared Directory) (hasEvicted bool) {
	dirs := slices.DeleteFunc(slices.Collect(maps.Keys(c.dirs)), func(dir Directory) bool { return dir == spared })
	if len(dirs) == 0 {
		return false
	}
	oldest := slices.MinFunc(dirs, func(a, b Directory) int { return c.dirs[a].usedAt.Compare(c.dirs[b].usedAt) })
	c.retainLocked(oldest, func(string) bool { return false })
	return c.dirs[oldest] == nil
}

// useLocked returns a directory's entry, which it adds if necessary.
func (c *PackCache) useLocked(dir Directory) *cachedDir {
	if c.dirs[dir] == nil {
		c.dirs[dir] = &cachedDir{}
	}
	c.dirs[dir].usedAt = time.Now()
	if len(c.dirs) > maxCachedDirs {
		c.evictOldestLocked(dir)
	}
	return c.dirs[dir]
}

// Of returns the cache for a storage that is the directory of a namespace.
func (c *PackCache) Of(namespace string) pack.DiskCache {
	return namespaceCache{cache: c, namespace: namespace}
}

type namespaceCache struct {
	cache     *PackCache
	namespace string
}

func (n namespaceCache) directoryOf(name string) Directory {
	id, _, _ := strings.Cut(name, "/")
	return Directory{Namespace: n.namespace, ID: id}
}

func (n namespaceCache) OpenFile(name string, flag int) (*os.File, error) {
	c, dir := n.cache, n.directoryOf(name)
	c.mu.Lock()
	defer c.mu.Unlock()
	if flag&os.O_CREATE != 0 {
		if err := os.MkdirAll(c.pathOf(dir), 0o700); err != nil {
			return nil, err
		}
	} else if c.dirs[dir] == nil {
		return nil, os.ErrNotExist
	}
	c.useLocked(dir)
	return os.OpenFile(filepath.Join(c.pathOf(dir), path.Base(name)), flag, 0o600)
}

// Reserve evicts only other packs, which are the least valuable of what the node caches.
func (n namespaceCache) Reserve(name string, bytes int64) bool {
	c, dir := n.cache, n.directoryOf(name)
	for !c.disk.HasRoom(bytes + headroom) {
		if !c.evictOldestExcept(dir) {
			return false
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.useLocked(dir).bytes += bytes
	return true
}
