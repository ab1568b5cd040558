package overlay

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/loop"
)

// maxKeptImages limits the kept images, also of tiny workspaces on a large disk.
const maxKeptImages = 64

// KeptImage is the image of a released workspace. It spares the workspace's next Pod on this node the restore.
type KeptImage struct {
	// Record is that of the copy that had the image.
	Record
	// Version names the image's content. This package only compares it.
	Version string
}

// keptImages is the cache of kept images. A new agent starts with an empty one.
type keptImages struct {
	dir     string
	mu      sync.Mutex  // guards entries and their files
	entries []KeptImage // the oldest first
}

// KeepImage moves the copy's image to the node's cache, if it can. Nothing may be able to write to the copy, and only
// Remove may follow. It requires the copy's lock.
func (c *Copy) KeepImage(ctx context.Context, version string) {
	if err := c.sealDisk(); err != nil {
		return
	}
	rec := c.Record()
	if c.imageSize() != rec.Size { // it was enlarged for a restore, or its growth was interrupted
		return
	}
	if err := c.unmountAll(ctx); err != nil {
		return
	}
	c.copies.images.add(c.directory, KeptImage{Record: rec, Version: version})
}

// sealDisk makes the copy's filesystem read-only. That writes everything back, and the image stays unchanged even if
// another mount of it remains.
func (d directory) sealDisk() error {
	disk, err := d.openDisk()
	if err != nil {
		return err
	}
	defer disk.Close()
	return d.table.Reconfigure(disk, true)
}

// KeptImages returns the node's kept images.
func (s *Copies) KeptImages() []KeptImage { return s.images.list() }

// EvictImage deletes the kept image of the copy with this ID, if there still is one.
func (s *Copies) EvictImage(id string) {
	s.images.evict(func(image KeptImage) bool { return image.ID == id })
}

// moveImage renames the image and its index from one directory to another.
func moveImage(from, to string) error {
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	if err := beneath.RemoveAll(to, indexDir); err != nil {
		return err
	}
	_ = os.Rename(filepath.Join(from, indexDir), filepath.Join(to, indexDir)) // without it, the next save is full
	return os.Rename(filepath.Join(from, imageFile), filepath.Join(to, imageFile))
}

func (k *keptImages) add(from directory, image KeptImage) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.entries = append(k.entries, image)
	if err := moveImage(from.path, filepath.Join(k.dir, image.ID)); err != nil {
		k.removeLocked(len(k.entries) - 1)
		return
	}
	if len(k.entries) > maxKeptImages {
		// Forks are many and are seldom resumed, so they must not displace the images of other workspaces.
		oldestFork := slices.IndexFunc(k.entries, KeptImage.IsFork)
		k.removeLocked(max(oldestFork, 0))
	}
}

// baseKeyFor returns the BaseKey that rec's workspace last had on this node, if that was for the same base and owner, and
// otherwise "". If the base is still there, the new copy need not get it from the store.
func (k *keptImages) baseKeyFor(rec Record) string {
	for _, image := range k.list() {
		if image.isOfWorkspace(rec) && image.Base == rec.Base && image.Owner == rec.Owner {
			return image.BaseKey
		}
	}
	return ""
}

func (image KeptImage) isOfWorkspace(rec Record) bool {
	return image.Pod.Namespace == rec.Pod.Namespace && image.Key.Workspace == rec.Key.Workspace
}

// Fits reports whether a new copy with the record rec can use the image, if that has the right version.
func (image KeptImage) Fits(rec Record) bool {
	return image.isOfWorkspace(rec) && image.Owner == rec.Owner && image.Size == rec.Size
}

// isInUse reports whether the kept image of rec's workspace is still mounted, as by a Pod that has not exited yet. A
// restore does not have to wait for that.
func (k *keptImages) isInUse(ctx context.Context, rec Record) bool {
	return slices.ContainsFunc(k.list(), func(image KeptImage) bool {
		check := func() error { return loop.CheckAttachable(filepath.Join(k.dir, image.ID, imageFile)) }
		return image.isOfWorkspace(rec) && errors.Is(retryWhileAttached(ctx, check), loop.ErrAttached)
	})
}

// take moves the kept image of rec's workspace to a new copy, and reports whether it did. It deletes one of another
// version. One that does not fit stays until a restore has succeeded, because the store may have lost some of its files.
func (k *keptImages) take(to directory, rec Record, version string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	i := slices.IndexFunc(k.entries, func(image KeptImage) bool { return image.isOfWorkspace(rec) })
	if i < 0 {
		return false
	}
	image := k.entries[i]
	if image.Version != version {
		k.removeLocked(i)
		return false
	}
	if !image.Fits(rec) {
		return false
	}
	defer k.removeLocked(i)
	err := moveImage(filepath.Join(k.dir, image.ID), to.path)
	return err == nil
}

// removeLocked ignores errors, because the next agent empties the directory.
func (k *keptImages) removeLocked(i int) {
	dir := directory{path: filepath.Join(k.dir, k.entries[i].ID)}
	_ = dir.removeImage()
	_ = beneath.RemoveAll(k.dir, k.entries[i].ID)
	k.entries = slices.Delete(k.entries, i, i+1)
}

func (k *keptImages) list() []KeptImage {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.entries)
}

// evict deletes the oldest image that matches, and reports whether there was one.
func (k *keptImages) evict(match func(KeptImage) bool) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	i := slices.IndexFunc(k.entries, match)
	if i < 0 {
		return false
	}
	k.removeLocked(i)
	return true
}

// Usage implements diskspace.Cache.
func (k *keptImages) Usage() (inUse, idle int64) {
	for _, image := range k.list() {
		idle += image.Size
	}
	return 0, idle
}

// EvictOldest implements diskspace.Cache.
func (k *keptImages) EvictOldest() bool { return k.evict(func(KeptImage) bool { return true }) }
