package bridgefs

import (
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// metadataCache caches the entries and attributes of the directories that the client watches.
// Notifications keep it current, so it is valid for one connection only. Its times are on the
// client's logical clock, see [wire.Interval].
type metadataCache struct {
	mu         sync.Mutex // guards the fields below and the values in the maps
	dirs       map[wire.FileID]*cachedDir
	files      map[wire.FileID]*cachedFile
	validAfter uint64    // observations up to this time are ignored
	latest     uint64    // the time of the newest observation
	scanned    time.Time // when the client began its last complete scan of the polled directories
}

const (
	// maxPollLag is how old the attributes and entries of a polled directory may be. Users are promised this limit.
	maxPollLag = 3 * time.Second
	// relistInterval is how long a directory that the client did not watch is not listed again for
	// the cache.
	relistInterval = 2 * time.Minute
)

// cachedDir is the cached state of one directory.
type cachedDir struct {
	listing  lock // held during a listing request, to avoid duplicates
	names    map[string]*cachedName
	watch    wire.Watch    // unless it is NotWatched, names is complete, and the client reports changes
	listed   wire.Interval // when the latest listing was made; a name that it lacks did not exist then
	dropped  uint64        // when the client last stopped watching it
	received time.Time     // when the latest listing arrived
	// spellings maps the folded form of each name in a polled directory to that name. Such a
	// directory is often on a filesystem that ignores case and Unicode normalization.
	spellings map[string]string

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
	attr      wire.Attributes
	written   *version // the result of this mount's last change, if any
	writtenAt uint64   // when that change had completed
}

// observation records when a cached value was observed on the client.
type observation struct {
	when      wire.Interval
	uncertain bool // concurrent observations disagree, so the value must not be used
}

// merge records a new observation, and reports whether it is strictly newer and so replaces the
// cached value. If the two overlap and the values are not the same, the cached value becomes
// uncertain.
func (o *observation) merge(when wire.Interval, same bool) bool {
	if when.Start > o.when.End {
		*o = observation{when: when}
		return true
	}
	if when.End >= o.when.Start {
		o.uncertain = o.uncertain || !same
		o.when = latestOf(o.when, when)
	}
	return false
}

// markUncertainUntil records that the value may have changed at any time up to end, unless it was observed later.
func (o *observation) markUncertainUntil(end uint64) {
	const same = false
	o.merge(wire.Interval{Start: o.when.Start, End: end}, same)
}

// latestOf returns the interval in which the later of two events has happened.
func latestOf(a, b wire.Interval) wire.Interval {
	return wire.Interval{Start: max(a.Start, b.Start), End: max(a.End, b.End)}
}

func newMetadataCache() *metadataCache {
	return &metadataCache{dirs: map[wire.FileID]*cachedDir{}, files: map[wire.FileID]*cachedFile{}}
}

// dirLocked returns the state of a directory, creating it if needed. c.mu must be held.
func (c *metadataCache) dirLocked(id wire.FileID) *cachedDir {
	dir := c.dirs[id]
	if dir == nil {
		dir = &cachedDir{listing: newLock(), names: map[string]*cachedName{}}
		c.dirs[id] = dir
	}
	return dir
}

// validDirLocked returns the state of a directory if its entries may be used, and nil otherwise. c.mu
// must be held.
func (c *metadataCache) validDirLocked(id wire.FileID) *cachedDir {
	dir := c.dirs[id]
	if dir == nil || dir.watch == wire.NotWatched {
		return nil
	}
	if dir.watch == wire.Polled {
		lag := min(time.Since(dir.received), time.Since(c.scanned))
		if lag > maxPollLag {
			return nil
		}
	}
	return dir
}

// updateFileLocked merges observed attributes, and reports whether they replaced different ones.
// c.mu must be held.
func (c *metadataCache) updateFileLocked(attr *wire.Attributes, when wire.Interval) bool {
	file := c.files[attr.ID]
	if file == nil {
		c.files[attr.ID] = &cachedFile{observation: observation{when: when}, attr: *attr}
		return false
	}
	same := sameVersion(&file.attr, attr)
	isNewer := file.merge(when, same)
	if !isNewer {
		return false
	}
	file.attr = *attr
	return !same
}

// sameVersion reports whether two sets of attributes are equal except for atime.
func sameVersion(a, b *wire.Attributes) bool {
	x, y := *a, *b
	x.Atime = y.Atime
	return x == y
}

// updateNameLocked merges an observed directory entry. c.mu must be held.
func (c *metadataCache) updateNameLocked(dir *cachedDir, name string, target wire.FileID, when wire.Interval) {
	entry := dir.entry(name)
	isNewer := entry.merge(when, entry.target == target)
	if isNewer {
		entry.target = target
	}
	if dir.spellings != nil && target != (wire.FileID{}) {
		dir.spellings[foldName(name)] = name
	}
}

// entry returns the entry of a name. For an unknown name it adds a negative entry as of the latest listing.
func (d *cachedDir) entry(name string) *cachedName {
	entry := d.names[name]
	if entry == nil {
		entry = &cachedName{observation: observation{when: d.listed}}
		d.names[name] = entry
	}
	return entry
}

// applyReply updates the cache from the reply to a request.
func (c *metadataCache) applyReply(req *wire.Request, r *wire.Reply) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.Interval.End <= c.validAfter {
		return
	}
	c.latest = max(c.latest, r.Interval.End)
	if r.Error != 0 {
		c.applyErrorLocked(req, r)
		return
	}
	if r.Attributes.Type != 0 {
		c.updateFileLocked(&r.Attributes, r.Interval)
		c.files[r.Attributes.ID].recordWrite(req, r)
	}
	switch req.Operation {
	case wire.OpList:
		c.applyListingsLocked(r)
	case wire.OpReadFiles:
		for i := range r.Listings[0].Entries {
			c.updateFileLocked(&r.Listings[0].Entries[i].Attributes, r.Interval)
		}
	case wire.OpStat:
		// The client may have found the file under another spelling of its name, which is not an entry.
		dir := c.dirLocked(req.At.ID)
		if req.Name != "" && !dir.isSpelledDifferently(req.Name) {
			c.updateNameLocked(dir, req.Name, r.Attributes.ID, r.Interval)
		}
	case wire.OpMkdir:
		c.applyListingsLocked(r)
		c.applyDirChangeLocked(req.At.ID, req.Name, r.Attributes.ID, r)
	case wire.OpCreate, wire.OpSymlink:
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

// applyErrorLocked caches what a failed request shows. c.mu must be held.
func (c *metadataCache) applyErrorLocked(req *wire.Request, r *wire.Reply) {
	errno := r.Error.Errno()
	isLookup := req.Operation == wire.OpStat && req.Name != ""
	switch {
	case isLookup && errno == syscall.ENOENT:
		c.updateNameLocked(c.dirLocked(req.At.ID), req.Name, wire.FileID{}, r.Interval)
	case req.Operation == wire.OpList && errno == syscall.EFBIG:
		// The directory is too large to list. Treat it as not watched, so that lookups do not keep trying.
		c.applyListingLocked(&wire.Listing{Dir: wire.Attributes{ID: req.At.ID}, Watch: wire.NotWatched}, r.Interval)
	}
}

// applyListingsLocked caches the listings of a reply. c.mu must be held.
func (c *metadataCache) applyListingsLocked(r *wire.Reply) {
	for i := range r.Listings {
		c.applyListingLocked(&r.Listings[i], r.Interval)
	}
}

// applyDirChangeLocked records that a request changed a directory entry, and with it the
// directory's timestamps. c.mu must be held.
func (c *metadataCache) applyDirChangeLocked(dirID wire.FileID, name string, target wire.FileID, r *wire.Reply) {
	dir := c.dirLocked(dirID)
	dir.invalidateOtherSpelling(name, r.Interval)
	c.updateNameLocked(dir, name, target, r.Interval)
	if r.Parent.ID == dirID {
		c.updateFileLocked(&r.Parent, r.Interval)
	} else if file := c.files[dirID]; file != nil {
		file.markUncertainUntil(r.Interval.End)
	}
}

// applyListingLocked caches a listing, and returns the files whose attributes it has changed. c.mu must
// be held.
func (c *metadataCache) applyListingLocked(listing *wire.Listing, when wire.Interval) (changed []wire.FileID) {
	for i := range listing.Entries {
		attr := &listing.Entries[i].Attributes
		isChanged := c.updateFileLocked(attr, when)
		if isChanged {
			changed = append(changed, attr.ID)
		}
	}
	dir := c.dirLocked(listing.Dir.ID)
	if listing.Watch != wire.NotWatched && when.Start <= max(c.validAfter, dir.dropped) {
		return changed // changes since then may not have been reported
	}
	dir.watch = listing.Watch
	dir.received = time.Now()
	dir.spellings = nil
	if dir.watch == wire.NotWatched {
		return changed
	}
	if dir.watch == wire.Polled {
		dir.spellings = make(map[string]string, len(listing.Entries))
	}
	c.updateFileLocked(&listing.Dir, when)
	listed := make(map[string]bool, len(listing.Entries))
	for i := range listing.Entries {
		entry := &listing.Entries[i]
		listed[entry.Name] = true
		c.updateNameLocked(dir, entry.Name, entry.Attributes.ID, when)
	}
	for name := range dir.names {
		if !listed[name] {
			c.updateNameLocked(dir, name, wire.FileID{}, when)
		}
	}
	dir.listed = latestOf(dir.listed, when)
	return changed
}

// reset empties the cache, and makes it ignore observations up to the given time. It returns the
// files that were cached.
func (c *metadataCache) reset(before uint64) []wire.FileID {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.validAfter, c.latest = before, 0
	return c.clearLocked()
}

// clearLocked empties the cache, and returns the files that were in it. c.mu must be held.
func (c *metadataCache) clearLocked() []wire.FileID {
	all := slices.Collect(maps.Keys(c.files))
	for id, dir := range c.dirs {
		clear(dir.names)
		// A directory that the client has recently declined to watch is kept, or it would be listed again.
		if dir.watch != wire.NotWatched || dir.needsListing() {
			delete(c.dirs, id)
		}
	}
	clear(c.files)
	return all
}

// trim resets the cache if it holds more than limit files, and returns the evicted files.
func (c *metadataCache) trim(limit int) []wire.FileID {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.files) <= limit {
		return nil
	}
	c.validAfter = max(c.validAfter, c.latest)
	return c.clearLocked()
}

// applyNotification updates the cache, and returns the files that changed on the client.
func (c *metadataCache) applyNotification(n *wire.Notification) []wire.FileID {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n.ScanMillis != 0 {
		c.scanned = time.Now().Add(-time.Duration(n.ScanMillis) * time.Millisecond)
	}
	if n.Interval.End <= c.validAfter {
		return nil
	}
	if n.Overflow != 0 {
		c.validAfter = n.Interval.End
		return c.clearLocked()
	}
	c.latest = max(c.latest, n.Interval.End)
	var changed []wire.FileID
	for i := range n.Events {
		event := &n.Events[i]
		attr := &event.Attributes
		if attr.Type != 0 {
			isChanged := c.updateFileLocked(attr, n.Interval)
			if isChanged {
				changed = append(changed, attr.ID)
			}
		}
		switch {
		case event.Name != "":
			c.updateNameLocked(c.dirLocked(event.Dir), event.Name, attr.ID, n.Interval)
		case attr.Type == 0: // the directory is no longer watched
			if c.dirLocked(event.Dir).watch != wire.NotWatched {
				delete(c.dirs, event.Dir)
			}
			c.dirLocked(event.Dir).dropped = n.Interval.End // this event may have overtaken a listing
		}
	}
	for i := range n.Listings {
		changed = append(changed, c.applyListingLocked(&n.Listings[i], n.Interval)...)
	}
	return changed
}

// markUncertain makes lookups of these names bypass the cache.
func (c *metadataCache) markUncertain(names []dentry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range names {
		dir := c.dirLocked(d.dir.fileID)
		dir.entry(d.name).uncertain = true
	}
}

// needsListing reports whether a directory should be listed for the cache.
func (c *metadataCache) needsListing(id wire.FileID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dirLocked(id).needsListing()
}

// listingLock returns the lock to hold while a directory is listed for the cache.
func (c *metadataCache) listingLock(id wire.FileID) lock {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dirLocked(id).listing
}

func (d *cachedDir) needsListing() bool {
	return d.watch == wire.NotWatched && time.Since(d.received) > relistInterval
}

// isNotified reports whether the client reports each change in a directory as it happens.
func (c *metadataCache) isNotified(id wire.FileID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := c.dirs[id]
	return dir != nil && dir.watch == wire.Notified
}

// lookup returns the cached attributes of a name in a directory. A zero Type with cached set means
// that the name does not exist.
func (c *metadataCache) lookup(dirID wire.FileID, name string) (attr wire.Attributes, cached bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := c.validDirLocked(dirID)
	if dir == nil {
		return attr, false
	}
	entry := dir.names[name]
	switch {
	case entry != nil && entry.uncertain:
		return attr, false
	case entry == nil || entry.target == wire.FileID{}:
		return attr, !dir.hasOtherSpelling(name)
	}
	if file := c.files[entry.target]; file != nil && dir.watch == wire.Polled {
		return file.attr, !file.uncertain // a scan sees every change
	}
	return c.attrLocked(entry.target)
}

// isCurrent reports whether attr is the latest known version of its file.
func (c *metadataCache) isCurrent(attr *wire.Attributes) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	file := c.files[attr.ID]
	return file != nil && !file.uncertain && sameVersion(&file.attr, attr)
}

// hasSameContent reports whether attr matches the cached size and mtime of its file. A rename or an unlink changes
// neither.
func (c *metadataCache) hasSameContent(attr *wire.Attributes) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	file := c.files[attr.ID]
	return file != nil && file.attr.Size == attr.Size && file.attr.Mtime == attr.Mtime
}

// attrLocked returns a file's cached attributes, and whether notifications keep them valid. They do
// not for a file with several hard links, which can change through an unwatched name, nor for a
// directory that is not itself watched. c.mu must be held.
func (c *metadataCache) attrLocked(id wire.FileID) (wire.Attributes, bool) {
	file := c.files[id]
	if file == nil || file.uncertain {
		return wire.Attributes{}, false
	}
	if file.attr.Type == wire.TypeDir {
		return file.attr, c.validDirLocked(id) != nil
	}
	return file.attr, file.attr.Links == 1
}

// dirAttr returns the cached attributes of a directory. Unlike lookup, it also works for the root,
// which has no name.
func (c *metadataCache) dirAttr(id wire.FileID) (wire.Attributes, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.attrLocked(id)
}

// entries returns all entries of a directory, or false if they are not all cached.
func (c *metadataCache) entries(dirID wire.FileID) ([]wire.Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := c.validDirLocked(dirID)
	if dir == nil {
		return nil, false
	}
	var all []wire.Entry
	for name, entry := range dir.names {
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
