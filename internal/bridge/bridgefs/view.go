package bridgefs

import (
	"maps"
	"slices"
	"sync"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// metadataCache is what is known of the folders that the other end watches. It ends with the talk.
type metadataCache struct {
	mu         sync.Mutex
	dirs       map[wire.FileID]*cachedDir
	files      map[wire.FileID]*cachedFile
	validAfter uint64 // what was seen before this moment counts no more
	latest     uint64 // the latest moment of which something was heard
}

// cachedDir is where its names lead.
type cachedDir struct {
	listMu    sync.Mutex // held by who asks for a listing
	names     map[string]*cachedName
	watched   bool // all names are here, and there will be news of them
	unwatched bool // it is not watched

	subdirsListed  int  // how many folders in it were asked for
	subtreeFetched bool // all that is beneath was asked for

	sequentialOpens int    // how many small files were opened, one after the other
	lastOpened      string // of them
	lastPrefetched  string // the last name whose content was asked for
}

// cachedName is where a name leads: to nothing if the ID is zero.
type cachedName struct {
	observation
	target wire.FileID
}

// cachedFile is what is known of a file or folder.
type cachedFile struct {
	observation
	attr wire.Attributes
}

// observation is when something was seen to be so.
type observation struct {
	when      wire.Interval
	uncertain bool // others have seen something else, and nobody knows what was first
}

// merge decides between what is known and what was seen, and says whether to believe that.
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

// dirLocked is what is known of one; called with mu held.
func (c *metadataCache) dirLocked(id wire.FileID) *cachedDir {
	f := c.dirs[id]
	if f == nil {
		f = &cachedDir{names: map[string]*cachedName{}}
		c.dirs[id] = f
	}
	return f
}

// updateFileLocked takes over what a file is; called with mu held. It says whether it was known,
// and is another now.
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

// sameVersion says whether a file is as it was. Reading it changes nothing.
func sameVersion(a, b *wire.Attributes) bool {
	x, y := *a, *b
	x.Atime = y.Atime
	return x == y
}

// updateNameLocked takes over where a name leads; called with mu held.
func (c *metadataCache) updateNameLocked(f *cachedDir, name string, to wire.FileID, when wire.Interval) {
	l := f.names[name]
	if l == nil {
		f.names[name] = &cachedName{observation{when: when}, to}
	} else if l.merge(when, l.target == to) {
		l.target = to
	}
}

// applyReply takes over what the answer to a request says.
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

// applyDirChangeLocked is that a request has changed a name in a folder, and so the folder's own times; called with
// mu held.
func (c *metadataCache) applyDirChangeLocked(in wire.FileID, name string, to wire.FileID, r *wire.Reply) {
	c.updateNameLocked(c.dirLocked(in), name, to, r.Interval)
	if f := c.files[in]; r.Parent.ID == in {
		c.updateFileLocked(&r.Parent, r.Interval)
	} else if f != nil {
		f.merge(wire.Interval{Start: f.when.Start, End: r.Interval.End}, false)
	}
}

// applyListingsLocked takes over listings; called with mu held.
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

// reset forgets what was seen before a moment, and returns the files that were known.
func (c *metadataCache) reset(before uint64) []wire.FileID {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := slices.Collect(maps.Keys(c.files))
	c.validAfter = max(c.validAfter, before)
	maps.DeleteFunc(c.dirs, func(_ wire.FileID, f *cachedDir) bool {
		clear(f.names)
		return !f.unwatched // else it would be listed again
	})
	clear(c.files)
	return all
}

// trim is forget for all, if more than most files are known.
func (c *metadataCache) trim(limit int) []wire.FileID {
	c.mu.Lock()
	cached, last := len(c.files), c.latest
	c.mu.Unlock()
	if cached <= limit {
		return nil
	}
	return c.reset(last)
}

// applyNotification takes over news, and returns the files that others have changed.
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
		case attr.Type == 0: // it is watched no more
			delete(c.dirs, event.Dir)
		}
	}
	return changed
}

// markUncertain is that some of these names lead elsewhere now.
func (c *metadataCache) markUncertain(names []dentry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, at := range names {
		if l := c.dirLocked(at.dir.fileID).names[at.name]; l != nil {
			l.uncertain = true
		}
	}
}

// needsListing returns what is known of a folder, and whether to ask for a listing.
func (c *metadataCache) needsListing(id wire.FileID) (*cachedDir, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirLocked(id)
	return f, !f.watched && !f.unwatched
}

// shouldPrefetchSubtree says whether to ask for all that lies in a folder, once: somebody goes from one
// folder in it to the next.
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

// maxPrefetchFileSize is the largest of which the content is sent unasked, in bytes.
const maxPrefetchFileSize = 64 << 10

// prefetchCandidates are the files that come after a name in a folder and are small: somebody reads one
// after the other. There are more each time.
func (c *metadataCache) prefetchCandidates(in wire.FileID, name string) (names []string, files []wire.Attributes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirLocked(in)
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

// lookup says what a name in a folder leads to, if that is known: to nothing where it has no
// kind.
func (c *metadataCache) lookup(in wire.FileID, name string) (attr wire.Attributes, cached bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirs[in]
	if f == nil || !f.watched {
		return attr, false
	}
	l := f.names[name]
	switch {
	case l == nil:
		return attr, true
	case l.uncertain:
		return attr, false
	case l.target == wire.FileID{}:
		return attr, true
	}
	return c.attrLocked(l.target)
}

// isCurrent says whether nobody has heard of a change to a file since it was so.
func (c *metadataCache) isCurrent(attr *wire.Attributes) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.files[attr.ID]
	return f != nil && !f.uncertain && sameVersion(&f.attr, attr)
}

// attrLocked are those of what lies in a watched folder; called with mu held. A file may be
// changed by another name, and the times of a folder by what is in it.
func (c *metadataCache) attrLocked(id wire.FileID) (wire.Attributes, bool) {
	f := c.files[id]
	if f == nil || f.uncertain {
		return wire.Attributes{}, false
	}
	if f.attr.Type == wire.TypeDir {
		inside := c.dirs[id]
		return f.attr, inside != nil && inside.watched
	}
	return f.attr, f.attr.Links == 1
}

// dirAttr is look for the shared folder itself, which has no name.
func (c *metadataCache) dirAttr(id wire.FileID) (wire.Attributes, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.attrLocked(id)
}

// entries are all in a folder, if they are known.
func (c *metadataCache) entries(in wire.FileID) ([]wire.Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.dirs[in]
	if f == nil || !f.watched {
		return nil, false
	}
	var all []wire.Entry
	for name, l := range f.names {
		if l.uncertain {
			return nil, false
		}
		if l.target != (wire.FileID{}) {
			attr := c.files[l.target]
			if attr == nil {
				return nil, false
			}
			all = append(all, wire.Entry{Name: name, Attributes: attr.attr})
		}
	}
	return all, true
}
