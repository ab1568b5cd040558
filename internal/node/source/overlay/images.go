package overlay

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/plan"
)

// maxSavedImages limits the requests with which Resync checks them.
const maxSavedImages = 64

// savedImages is the cache of the images of released workspaces, which saves the next Pod on this node the restore.
// A new agent starts with an empty one.
type savedImages struct {
	dir     string
	mu      sync.Mutex   // guards entries and their files
	entries []savedImage // the oldest first
}

type savedImage struct {
	record
	save generations.Archive // its content
}

// move renames the image and the index. It returns false if the image has not moved.
func move(from, to string) bool {
	if os.MkdirAll(to, 0o700) != nil || os.RemoveAll(filepath.Join(to, indexDir)) != nil {
		return false
	}
	_ = os.Rename(filepath.Join(from, indexDir), filepath.Join(to, indexDir)) // without it, the next save is full
	return os.Rename(filepath.Join(from, imageFile), filepath.Join(to, imageFile)) == nil
}

// add takes the image from a view whose content is that of save, if it can.
func (c *savedImages) add(ctx context.Context, v *view, save generations.Archive) {
	rec := v.current()
	disk, err := v.openDisk()
	if err != nil {
		return
	}
	// That writes everything back, and the image stays unchanged even if another mount of it remains.
	err = v.table.Reconfigure(disk, true)
	disk.Close()
	if err != nil || v.imageSize() != rec.Size || v.unmountAll(ctx) != nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries = append(c.entries, savedImage{rec, save})
	if !move(v.path, filepath.Join(c.dir, rec.ID)) {
		c.remove(len(c.entries) - 1)
	} else if len(c.entries) > maxSavedImages {
		c.remove(0)
	}
}

// take moves the image with the content of save to a new view, if there is one that suits its record.
func (c *savedImages) take(to directory, rec record, save generations.Archive) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.entries, func(e savedImage) bool {
		return e.Pod.Namespace == rec.Pod.Namespace && e.Key.Workspace == rec.Key.Workspace
	})
	if i < 0 {
		return false
	}
	defer c.remove(i)
	e := c.entries[i]
	return e.save.Name == save.Name && e.save.Digest == save.Digest && e.Owner == rec.Owner && e.Size == rec.Size && move(filepath.Join(c.dir, e.ID), to.path)
}

// remove requires c.mu.
func (c *savedImages) remove(i int) {
	dir := directory{path: filepath.Join(c.dir, c.entries[i].ID)}
	_ = errors.Join(dir.removeImage(), os.RemoveAll(dir.path)) // or the next agent does
	c.entries = slices.Delete(c.entries, i, i+1)
}

// Usage implements diskspace.Cache.
func (c *savedImages) Usage() (inUse, idle int64) {
	for _, e := range c.list() {
		idle += e.Size
	}
	return 0, idle
}

func (c *savedImages) list() []savedImage {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.entries)
}

// EvictOldest implements diskspace.Cache.
func (c *savedImages) EvictOldest() bool { return c.evict(func(savedImage) bool { return true }) }

func (c *savedImages) evict(match func(savedImage) bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.entries, match)
	if i >= 0 {
		c.remove(i)
	}
	return i >= 0
}

// evictOutdatedImages evicts the images of workspaces that were deleted, or saved on another node.
func (s *Store) evictOutdatedImages(ctx context.Context) {
	for _, e := range s.images.list() {
		e.Pod = plan.Ref{Namespace: e.Pod.Namespace} // all of these calls share one limit
		if head, err := s.generations(ctx, e.record).Head(); errors.Is(err, fs.ErrNotExist) || err == nil && head.LastSave().Name != e.save.Name {
			s.images.evict(func(other savedImage) bool { return other.ID == e.ID })
		}
	}
}
