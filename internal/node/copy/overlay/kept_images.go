package overlay

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/loop"
)

const (
	// maxKeptImages limits the kept images, also of tiny workspaces on a large disk.
	maxKeptImages = 64
	// keptFile is the encoded KeptImage. It is written last and removed first: without it, the directory is garbage.
	keptFile = "kept.json"
)

// KeptImage is the image of a released workspace, all of whose content is stored. The workspace's next Pod on this node
// continues with it, and needs only the files that have changed since.
type KeptImage struct {
	// Format is recordVersion. An image of another format is deleted.
	Format int `json:"format"`
	// Record is that of the copy that had the image.
	Record `json:"record"`
	// Version names the image's content. This package only passes it on.
	Version string `json:"version"`
	// Modified is the image's mtime. Any other shows that it is no longer as it was left.
	Modified time.Time `json:"modified"`
	// Bytes is what it takes on the disk.
	Bytes int64 `json:"bytes"`
}

// keptImages is the cache of kept images.
type keptImages struct {
	dir string

	mu      sync.Mutex  // guards entries and their files
	entries []KeptImage // the oldest first
}

// KeepImage moves the copy's image to the node's cache, if it can. Nothing may be able to write to the copy, and only
// Remove may follow. It requires the copy's lock.
func (c *Copy) KeepImage(ctx context.Context, version string) {
	rec := c.Record()
	if c.imageSize() != rec.Size { // it was enlarged for a restore, or its growth was interrupted
		return
	}
	if c.refusesWrites() {
		return
	}
	if err := c.sealDisk(); err != nil {
		return
	}
	if err := c.unmountAll(ctx); err != nil {
		return
	}
	freeUnwritten(c.join(imageFile))
	if info, err := os.Stat(c.join(imageFile)); err == nil {
		image := KeptImage{Format: recordVersion, Record: rec, Version: version, Modified: info.ModTime(), Bytes: allocated(info)}
		c.copies.images.add(c.directory, image)
	}
}

// sealDisk makes the copy's filesystem read-only. That writes everything back, and the image stays unchanged even if
// another mount of it remains. It also discards the blocks of deleted files.
func (d directory) sealDisk() error {
	disk, err := d.openDisk()
	if err != nil {
		return err
	}
	defer disk.Close()
	if err := d.table.Reconfigure(disk, true); err != nil {
		return err
	}
	_ = trim(disk) // or the image takes more space
	return nil
}

// KeptImages returns the node's kept images.
func (s *Copies) KeptImages() []KeptImage { return s.images.list() }

// EvictImage deletes the kept image of the copy with this ID, if there still is one.
func (s *Copies) EvictImage(id string) {
	s.images.evict(func(image KeptImage) bool { return image.ID == id })
}

// adopt takes over the images that an earlier agent has kept, and deletes all else in their directory.
func (k *keptImages) adopt() {
	k.mu.Lock()
	defer k.mu.Unlock()
	found, _ := os.ReadDir(k.dir) // it may not exist
	for _, entry := range found {
		var image KeptImage
		content, _ := os.ReadFile(filepath.Join(k.dir, entry.Name(), keptFile))
		err := json.Unmarshal(content, &image)
		isUsable := err == nil && image.Format == recordVersion && image.ID == entry.Name()
		if isUsable && k.isIntact(image) {
			k.entries = append(k.entries, image)
		} else if entry.Name() != packsDir {
			k.deleteFiles(entry.Name())
		}
	}
	slices.SortFunc(k.entries, func(a, b KeptImage) int { return a.Modified.Compare(b.Modified) })
}

func (k *keptImages) isIntact(image KeptImage) bool {
	info, err := os.Stat(filepath.Join(k.dir, image.ID, imageFile))
	return err == nil && info.Size() == image.Size && info.ModTime().Equal(image.Modified)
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

// add syncs nothing: the image's content is durable, and a power cut can only make the entry incomplete.
func (k *keptImages) add(from directory, image KeptImage) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.entries = append(k.entries, image)
	dir := filepath.Join(k.dir, image.ID)
	content, err := json.Marshal(image)
	if err == nil {
		err = moveImage(from.path, dir)
	}
	if err != nil {
		k.removeLocked(len(k.entries) - 1)
		return
	}
	_ = os.WriteFile(filepath.Join(dir, keptFile), content, 0o600) // on a full disk, it lasts as long as this agent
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

// Fits reports whether a new copy with the record rec can use the image.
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

// take moves the kept image of rec's workspace to a new copy, and returns it, or the zero value if there is no suitable one.
// One that does not fit stays until a restore has succeeded, because the store may have lost some of its files.
func (k *keptImages) take(to directory, rec Record) KeptImage {
	k.mu.Lock()
	defer k.mu.Unlock()
	i := slices.IndexFunc(k.entries, func(image KeptImage) bool { return image.Fits(rec) })
	if i < 0 {
		return KeptImage{}
	}
	defer k.removeLocked(i)
	image := k.entries[i]
	dir := filepath.Join(k.dir, image.ID)
	// No power cut may bring the entry back once its image has changed.
	err := ignoreMissing(os.Remove(filepath.Join(dir, keptFile)))
	if err != nil || !k.isIntact(image) || syncPaths(dir) != nil {
		return KeptImage{}
	}
	if err := moveImage(dir, to.path); err != nil {
		return KeptImage{}
	}
	return image
}

func (k *keptImages) removeLocked(i int) {
	k.deleteFiles(k.entries[i].ID)
	k.entries = slices.Delete(k.entries, i, i+1)
}

// deleteFiles ignores errors, because the next agent deletes what is left.
func (k *keptImages) deleteFiles(id string) {
	dir := directory{path: filepath.Join(k.dir, id)}
	_ = os.Remove(dir.join(keptFile))
	_ = dir.removeImage()
	_ = beneath.RemoveAll(k.dir, id)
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
		idle += image.Bytes
	}
	return 0, idle
}

// EvictOldest implements diskspace.Cache.
func (k *keptImages) EvictOldest() bool { return k.evict(func(KeptImage) bool { return true }) }
