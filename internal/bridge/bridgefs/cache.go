package bridgefs

import (
	"maps"
	"slices"
	"sync"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// metadataCache caches the entries and attributes of the directories that the client watches.
// Notifications keep it current, so it is valid for one session only. Its times are on the client's
// logical clock, see [wire.Interval].
type metadataCache struct {
	mu         sync.Mutex // guards the fields below and the values in the maps
	dirs       map[wire.FileID]*cachedDir
	files      map[wire.FileID]*cachedFile
	validAfter uint64 // observations up to this time are ignored
	latest     uint64 // the time of the newest observation
}

// cachedDir is the cached state of one directory.
type cachedDir struct {
	listMu    sync.Mutex // held during a listing request, to avoid duplicates
	names     map[string]*cachedName
	watched   bool // names is complete, and the client reports changes
	unwatched bool // the client does not watch it, for example because it is too large

	subdirsListed  int  // how many of its subdirectories have been listed
	subtreeFetched bool // its subtree has been prefetched

	sequentialOpens int    // how many small files were opened in name order
	lastOpened      string // the last of those
	lastPrefetched  string // the last name whose content was prefetched
}

// cachedName is a cached directory entry. A zero target is a negative entry.
type cachedName struct {
	observation
	target wire.FileID
}

// cachedFile holds the cached attributes of a file or directory.
type cachedFile struct {
	observation
	attr wire.Attributes
}

// observation records when a cached value was observed on the client.
type observation struct {
	when      wire.Interval
	uncertain bool // concurrent observations disagree, so the value must not be used
}

// merge records a new observation, and reports whether it is strictly newer and so replaces the
// cached value. If the two overlap and the values are not the same, the cached value becomes
// uncertain.
func (s *observation) merge(when wire.Interval, same bool) bool {
	if when.Start > s.when.End {
		s.when, s.uncertain = when, false
		return true
	}
	if when.End >= s.when.Start {
		s.uncertain = s.uncertain || !same
		s.when = wire.Interval{Start: max(s.when.Start, when.Start), End: max(s.when.End, when.End)}
	}
	return false
}

func newMetadataCache() *metadataCache {
	return &metadataCache{dirs: map[wire.FileID]*cachedDir{}, files: map[wire.FileID]*cachedFile{}}
}

// dirLocked returns the state of a directory, creating it if needed. c.mu must be held.
func (c *metadataCache) dirLocked(id wire.FileID) *cachedDir {
	f := c.dirs[id]
	if f == nil {
		f = &cachedDir{names: map[string]*cachedName{}}
		c.dirs[id] = f
	}
	return f
}

// updateFileLocked merges observed attributes, and reports whether they replaced different ones.
// c.mu must be held.
func (c *metadataCache) updateFileLocked(attr *wire.Attributes, when wire.Interval) bool {
	f := c.files[attr.ID]
	if f == nil {
		c.files[attr.ID] = &cachedFile{observation{when: when}, *attr}
		return false
	}
	same := sameVersion(&f.attr, attr)
	if !f.merge(when, same) {
		return false
	}
	f.attr = *attr
	return !same
}

// sameVersion reports whether two sets of attributes are equal except for atime.
func sameVersion(a, b *wire.Attributes) bool {
	x, y := *a, *b
	x.Atime = y.Atime
	return x == y
}

// updateNameLocked merges an observed directory entry. c.mu must be held.
func (c *metadataCache) updateNameLocked(f *cachedDir, name string, target wire.FileID, when wire.Interval) {
	entry := f.names[name]
	if entry == nil {
		f.names[name] = &cachedName{observation{when: when}, target}
	} else if entry.merge(when, entry.target == target) {
		entry.target = target
	}
}

// applyReply updates the cache from the reply to a request.
func (c *metadataCache) applyReply(req *wire.Request, r *wire.Reply) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.Interval.End <= c.validAfter {
		return
	}
	c.latest = max(c.latest, r.Interval.End)
	switch errno := r.Error.Errno(); {
	case errno == syscall.ENOENT && req.Operation == wire.OpStat && req.Name != "":
		c.updateNameLocked(c.dirLocked(req.At.ID), req.Name, wire.FileID{}, r.Interval)
	case errno == syscall.EFBIG && req.Operation == wire.OpList:
		c.dirLocked(req.At.ID).unwatched = true
	}
	if r.Error != 0 {
		return
	}
	if r.Attributes.Type != 0 {
		c.updateFileLocked(&r.Attributes, r.Interval)
	}
	switch req.Operation {
	case wire.OpList:
		c.applyListingsLocked(r)
	case wire.OpReadFiles:
		for i := range r.Listings[0].Entries {
			c.updateFileLocked(&r.Listings[0].Entries[i].Attributes, r.Interval)
		}
	case wire.OpStat:
		if req.Name != "" {
			c.updateNameLocked(c.dirLocked(req.At.ID), req.Name, r.Attributes.ID, r.Interval)
		}
	case wire.OpCreate, wire.OpMkdir, wire.OpSymlink:
		c.applyDirChangeLocked(req.At.ID, req.Name, r.Attributes.ID, r)
	case wire.OpUnlink, wire.OpRmdir:
		c.applyDirChangeLocked(req.At.ID, req.Name, wire.FileID{}, r)
	case wire.OpRename:
		c.applyDirChangeLocked(req.At.ID, req.Name, wire.FileID{}, r)
		c.applyDirChangeLocked(req.To.ID, req.NewName, r.Attributes.ID, r)
	case wire.OpLink:
		c.applyDirChangeLocked(req.To.ID, req.NewName, r.Attributes.ID, r)
	}
}

// applyDirChangeLocked records that a request changed a directory entry, and with it the
// directory's timestamps. c.mu must be held.
func (c *metadataCache) applyDirChangeLocked(dir wire.FileID, name string, target wire.FileID, r *wire.Reply) {
	c.updateNameLocked(c.dirLocked(dir), name, target, r.Interval)
	if f := c.files[dir]; r.Parent.ID == dir {
		c.updateFileLocked(&r.Parent, r.Interval)
	} else if f != nil {
		f.merge(wire.Interval{Start: f.when.Start, End: r.Interval.End}, false)
	}
}

// applyListingsLocked caches the listings in a reply. c.mu must be held.
func (c *metadataCache) applyListingsLocked(r *wire.Reply) {
	for _, l := range r.Listings {
		f := c.dirLocked(l.Dir.ID)
		f.watched = l.Watched != 0 && r.Interval.Start > c.validAfter
		f.unwatched = l.Watched == 0
		if f.unwatched {
			for i := range l.Entries {
				c.updateFileLocked(&l.Entries[i].Attributes, r.Interval)
			}
		}
		if !f.watched {
			continue
		}
		c.updateFileLocked(&l.Dir, r.Interval)
		listed := make(map[string]bool, len(l.Entries))
		for i := range l.Entries {
			e := &l.Entries[i]
			listed[e.Name] = true
			c.updateNameLocked(f, e.Name, e.Attributes.ID, r.Interval)
			c.updateFileLocked(&e.Attributes, r.Interval)
		}
		for name := range f.names {
			if !listed[name] {
				c.updateNameLocked(f, name, wire.FileID{}, r.Interval)
			}
		}
	}
}

// reset empties the cache, and makes it ignore observations up to the given time. It returns the
// files that were cached.
func (c *metadataCache) reset(before uint64) []wire.FileID {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := slices.Collect(maps.Keys(c.files))
	c.validAfter = max(c.validAfter, before)
	maps.DeleteFunc(c.dirs, func(_ wire.FileID, f *cachedDir) bool {
		clear(f.names)
		return !f.unwatched // remember unwatched directories, or they would be listed again
	})
	clear(c.files)
	return all
}

// trim resets the cache if it holds more than limit files, and returns the evicted files.
func (c *metadataCache) trim(limit int) []wire.FileID {
	c.mu.Lock()
	cached, last := len(c.files), c.latest
	c.mu.Unlock()
	if cached <= limit {
		return nil
	}
	return c.reset(last)
}

// applyNotification updates the cache, and returns the files that changed on the client.
func (c *metadataCache) applyNotification(n *wire.Notification) []wire.FileID {
	if n.Overflow != 0 {
		return c.reset(n.Interval.End)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if n.Interval.End <= c.validAfter {
		return nil
	}
	c.latest = max(c.latest, n.Interval.End)
	var changed []wire.FileID
	for i := range n.Events {
		event := &n.Events[i]
		attr := &event.Attributes
		if attr.Type != 0 && c.updateFileLocked(attr, n.Interval) {
			changed = append(changed, attr.ID)
		}
		switch {
		case event.Name != "":
			c.updateNameLocked(c.dirLocked(event.Dir), event.Name, attr.ID, n.Interval)
		case attr.Type == 0: // the directory is no longer watched
			delete(c.dirs, event.Dir)
		}
	}
	return changed
}

// markUncertain makes lookups of these names bypass the cache.
func (c *metadataCache) markUncertain(names []dentry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range names {
		if entry := c.dirLocked(d.dir.fileID).names[d.name]; entry != nil {
			entry.uncertain = true
		}
	}
}

// needsListing returns the state of a directory, and whether it should be listed.
func (c *metadataCache) needsListing(id wire.FileID) (*cachedDir, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirLocked(id)
	return f, !f.watched && !f.unwatched
}

// shouldPrefetchSubtree counts the listing of a subdirectory of id. It returns true once, for the
// second one, which suggests a recursive walk.
func (c *metadataCache) shouldPrefetchSubtree(id wire.FileID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirLocked(id)
	f.subdirsListed++
	if f.subdirsListed < 2 || f.subtreeFetched {
		return false
	}
	f.subtreeFetched = true
	return true
}

// maxPrefetchFileSize is the size in bytes of the largest file whose content is prefetched.
const maxPrefetchFileSize = 64 << 10

// prefetchCandidates records the open of a small file. If the directory's files are being opened in
// name order, it returns the next small files. The batch grows with the length of the sequence.
func (c *metadataCache) prefetchCandidates(dir wire.FileID, name string) (names []string, files []wire.Attributes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirLocked(dir)
	if name <= f.lastOpened || f.sequentialOpens == 0 {
		f.sequentialOpens, f.lastPrefetched = 0, name
	}
	f.sequentialOpens++
	f.lastOpened = name
	if f.sequentialOpens < 3 || !f.watched || f.lastPrefetched > name && f.sequentialOpens%8 != 0 {
		return nil, nil
	}
	count := min(2*f.sequentialOpens, 256)
	for _, other := range slices.Sorted(maps.Keys(f.names)) {
		if other <= max(name, f.lastPrefetched) {
			continue
		}
		if attr := c.files[f.names[other].target]; attr != nil && attr.attr.Type == wire.TypeRegular && attr.attr.Size > 0 && attr.attr.Size <= maxPrefetchFileSize {
			names, files = append(names, other), append(files, attr.attr)
		}
		if len(names) == count {
			break
		}
	}
	if len(names) > 0 {
		f.lastPrefetched = names[len(names)-1]
	}
	return names, files
}

// lookup returns the cached attributes of a name in a directory. A zero Type with cached set means
// that the name does not exist.
func (c *metadataCache) lookup(dir wire.FileID, name string) (attr wire.Attributes, cached bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirs[dir]
	if f == nil || !f.watched {
		return attr, false
	}
	entry := f.names[name]
	switch {
	case entry == nil:
		return attr, true
	case entry.uncertain:
		return attr, false
	case entry.target == wire.FileID{}:
		return attr, true
	}
	return c.attrLocked(entry.target)
}

// isCurrent reports whether attr is the latest known version of its file.
func (c *metadataCache) isCurrent(attr *wire.Attributes) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.files[attr.ID]
	return f != nil && !f.uncertain && sameVersion(&f.attr, attr)
}

// attrLocked returns a file's cached attributes, and whether notifications keep them valid. They do
// not for a file with several hard links, which can change through an unwatched name, nor for a
// directory that is not itself watched. c.mu must be held.
func (c *metadataCache) attrLocked(id wire.FileID) (wire.Attributes, bool) {
	f := c.files[id]
	if f == nil || f.uncertain {
		return wire.Attributes{}, false
	}
	if f.attr.Type == wire.TypeDir {
		dir := c.dirs[id]
		return f.attr, dir != nil && dir.watched
	}
	return f.attr, f.attr.Links == 1
}

// dirAttr returns the cached attributes of a directory. Unlike lookup, it also works for the root,
// which has no name.
func (c *metadataCache) dirAttr(id wire.FileID) (wire.Attributes, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.attrLocked(id)
}

// entries returns all entries of a directory, or false if they are not all cached.
func (c *metadataCache) entries(dir wire.FileID) ([]wire.Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirs[dir]
	if f == nil || !f.watched {
		return nil, false
	}
	var all []wire.Entry
	for name, entry := range f.names {
		if entry.uncertain {
			return nil, false
		}
		if entry.target != (wire.FileID{}) {
			attr := c.files[entry.target]
			if attr == nil {
				return nil, false
			}
			all = append(all, wire.Entry{Name: name, Attributes: attr.attr})
		}
	}
	return all, true
}
