package bridgefs

import (
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// The kernel raises inotify events only for changes that are made through the mount, so replayFS repeats
// the client's changes. To know which are missing, the node table remembers each directory's entries as
// the events so far describe them. These are the announced entries, and a directory that has them is tracked.

// maxAnnounced is the number of entries, of about 150 bytes, beyond which no more directories are tracked.
const maxAnnounced = 100_000

// version is what a file watcher knows of a directory entry. The zero value means that there is none.
type version struct {
	id         wire.FileID
	typ        wire.FileType
	mode, size uint64
	mtime      int64
}

func versionOf(attr *wire.Attributes) version {
	if attr.Type != wire.TypeRegular {
		return version{id: attr.ID, typ: attr.Type}
	}
	return version{attr.ID, attr.Type, attr.Mode, attr.Size, attr.Mtime}
}

// track starts tracking a directory, with its cached entries as the announced ones. If they are not cached, it
// queues the directory for a listing: a process can add an inotify watch after a mere lookup.
func (t *nodeTable) track(dir *node, cache *metadataCache) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.shouldTrackLocked(dir) {
		return
	}
	entries, cached := cache.entries(dir.fileID)
	if !cached {
		t.dirty[dir] = true
		return
	}
	dir.announced = make(map[string]version, len(entries))
	for i := range entries {
		dir.announced[entries[i].Name] = versionOf(&entries[i].Attributes)
	}
	t.announcedCount += len(dir.announced)
}

// shouldTrackLocked reports whether to start tracking a directory. t.mu must be held.
func (t *nodeTable) shouldTrackLocked(dir *node) bool {
	hasReplayer := t.dirty != nil
	if !hasReplayer || t.announcedCount > maxAnnounced {
		return false
	}
	if dir.announced != nil || dir.isIgnored {
		return false
	}
	return dir.isRoot() || dir.lookups > 0 // only an inode that the kernel knows can be watched
}

// announce records that the kernel raises an event for an entry. The zero version records its removal.
func (t *nodeTable) announce(dir *node, name string, v version) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if dir == nil || dir.announced == nil {
		return
	}
	t.announcedCount -= len(dir.announced)
	dir.announced[name] = v
	if v.typ == 0 {
		delete(dir.announced, name)
	}
	t.announcedCount += len(dir.announced)
}

// announceVersion updates the version that was announced for an entry, if the name still refers to the same file.
func (t *nodeTable) announceVersion(d dentry, v version) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old, ok := d.dir.announced[d.name]; ok && old.id == v.id {
		d.dir.announced[d.name] = v
	}
}

// announceOwn records the sandbox's own change of a directory, so that it is not replayed.
func (t *nodeTable) announceOwn(n *node, req *wire.Request, r *wire.Reply) {
	switch req.Operation {
	case wire.OpCreate, wire.OpMkdir, wire.OpSymlink:
		t.announce(n, req.Name, versionOf(&r.Attributes))
	case wire.OpUnlink, wire.OpRmdir, wire.OpRename:
		t.announce(n, req.Name, version{})
	}
	if req.NewName != "" {
		t.announce(t.getByFileID(req.To.ID), req.NewName, versionOf(&r.Attributes))
	}
}

func (t *nodeTable) announcedEntry(dir *node, name string) version {
	t.mu.Lock()
	defer t.mu.Unlock()
	return dir.announced[name]
}

func (t *nodeTable) announcedEntries(dir *node) map[string]version {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(dir.announced)
}

// markDirty queues the tracked directories that a notification is about, for the next round of replays.
func (t *nodeTable) markDirty(n *wire.Notification) {
	if n.Overflow != 0 {
		t.markAllDirty()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range n.Events {
		t.markDirtyLocked(t.byFileID[n.Events[i].Dir])
	}
	for i := range n.Listings {
		t.markDirtyLocked(t.byFileID[n.Listings[i].Dir.ID])
	}
}

// markAllDirty queues all tracked directories. It is called when notifications have been lost.
func (t *nodeTable) markAllDirty() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, dir := range t.byNodeID {
		t.markDirtyLocked(dir)
	}
}

// markDirDirty queues one directory, if it is tracked.
func (t *nodeTable) markDirDirty(dir *node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.markDirtyLocked(dir)
}

func (t *nodeTable) markDirtyLocked(dir *node) {
	if dir != nil && dir.announced != nil {
		t.dirty[dir] = true
	}
}

// takeDirty returns the queued directories, and empties the queue.
func (t *nodeTable) takeDirty() []*node {
	t.mu.Lock()
	defer t.mu.Unlock()
	dirs := slices.Collect(maps.Keys(t.dirty))
	clear(t.dirty)
	return dirs
}

// retain counts a lookup of a regular file without giving it a name. It returns nil if there is no such node.
func (t *nodeTable) retain(id wire.FileID) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byFileID[id]
	if n == nil || n.typ != wire.TypeRegular {
		return nil
	}
	n.lookups++
	return n
}

// lastWrite returns the version of a file that this mount wrote last, and whether no later one is known.
func (c *metadataCache) lastWrite(id wire.FileID) (v version, isLatest bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.files[id]
	if f == nil || f.written == nil {
		return v, false
	}
	isLastObserved := f.writtenAt >= f.when.Start
	isUnchanged := !f.uncertain && *f.written == versionOf(&f.attr)
	return *f.written, isLastObserved || isUnchanged
}

// recordWrite notes the result of a request, if that has changed the file. metadataCache.mu must be held.
func (f *cachedFile) recordWrite(req *wire.Request, r *wire.Reply) {
	if modifiesFile(req) {
		f.written = new(versionOf(&r.Attributes))
		f.writtenAt = r.Interval.End
	}
}

// modifiesFile reports whether a request changes the content or the attributes of its file.
func modifiesFile(req *wire.Request) bool {
	switch req.Operation {
	case wire.OpCreate, wire.OpWrite, wire.OpSetAttr, wire.OpAllocate:
		return true
	}
	return req.Flags&wire.FlagTruncate != 0
}

// isRefused reports whether the client has recently declined to watch a directory.
func (c *metadataCache) isRefused(id wire.FileID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := c.dirLocked(id)
	return dir.watch == wire.NotWatched && !dir.needsListing()
}
