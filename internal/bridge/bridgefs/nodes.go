package bridgefs

import (
	"maps"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// rootNodeID is the FUSE node ID of the mount's root.
	rootNodeID = 1
	// maxDepth limits walks up the tree. No path within PATH_MAX is deeper.
	maxDepth = 2048
)

// node is an inode that the kernel has looked up. nodeTable.mu guards lookups, dentries, children,
// open, pinned and announced.
type node struct {
	nodeID   uint64 // the FUSE node ID
	fileID   wire.FileID
	typ      wire.FileType
	lookups  uint64
	dentries []dentry // its known names, most recently seen first
	children map[string]*node
	open     []*handle
	writes   writeQueue
	pinned   *block // the content, if the file was opened lazily from the cache

	invalidating lock                    // held during InodeNotify; guards openedAt
	openedAt     time.Time               // when an open last made the kernel drop its caches
	opened       atomic.Pointer[version] // what that open found; nil once the kernel was told of another version

	announced map[string]version // a directory's entries as file watchers know them; nil unless it is tracked
	isIgnored bool               // it is never tracked, see isTooLargeToTrack
}

func newNode(nodeID uint64, id wire.FileID, typ wire.FileType) *node {
	n := &node{nodeID: nodeID, fileID: id, typ: typ, invalidating: newLock()}
	if typ == wire.TypeDir {
		n.children = map[string]*node{}
	}
	return n
}

func (n *node) isRoot() bool { return n.nodeID == rootNodeID }

// isTooLargeToTrack reports whether a directory of this name usually holds too many files to be scanned
// for changes for as long as the mount exists.
func isTooLargeToTrack(name string) bool {
	return name == ".git" || name == ".venv" || name == "node_modules"
}

// dentry is a name in a directory.
type dentry struct {
	dir  *node
	name string
}

// nodeTable holds all nodes.
//
// mu guards the table and the links between its nodes. Always release it with defer: go-fuse
// recovers a handler's panic, and the filesystem keeps running.
type nodeTable struct {
	mu         sync.Mutex
	lastNodeID uint64
	byNodeID   map[uint64]*node
	byFileID   map[wire.FileID]*node

	dirty          map[*node]bool // directories that may differ from node.announced; nil without a replayer
	announcedCount int            // the entries in all node.announced
}

func newNodeTable() *nodeTable {
	root := newNode(rootNodeID, wire.FileID{}, wire.TypeDir)
	return &nodeTable{lastNodeID: rootNodeID, byNodeID: map[uint64]*node{rootNodeID: root}, byFileID: map[wire.FileID]*node{}}
}

func (t *nodeTable) get(nodeID uint64) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byNodeID[nodeID]
}

// addLookup returns the node for a directory entry, creating it if needed, and increments its
// lookup count.
func (t *nodeTable) addLookup(dir *node, name string, attr *wire.Attributes) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byFileID[attr.ID]
	if n == nil || n.typ != attr.Type {
		t.lastNodeID++
		n = newNode(t.lastNodeID, attr.ID, attr.Type)
		n.isIgnored = dir.isIgnored || isTooLargeToTrack(name)
		t.byNodeID[n.nodeID], t.byFileID[n.fileID] = n, n
	}
	n.lookups++
	t.linkLocked(n, dir, name)
	return n
}

// linkLocked points a name at n, replacing any previous node. t.mu must be held.
func (t *nodeTable) linkLocked(n, dir *node, name string) {
	t.unlinkLocked(dir, name)
	dir.children[name] = n
	n.dentries = slices.Insert(n.dentries, 0, dentry{dir, name})
}

// unlinkLocked removes a name. t.mu must be held.
func (t *nodeTable) unlinkLocked(dir *node, name string) {
	n := dir.children[name]
	if n == nil {
		return
	}
	delete(dir.children, name)
	n.dentries = slices.DeleteFunc(n.dentries, func(other dentry) bool { return other == dentry{dir, name} })
	t.dropIfUnusedLocked(n)
	t.dropIfUnusedLocked(dir)
}

func (t *nodeTable) unlink(dir *node, name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unlinkLocked(dir, name)
}

func (t *nodeTable) rename(from *node, name string, to *node, newName string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := from.children[name]
	t.unlinkLocked(from, name)
	t.unlinkLocked(to, newName)
	if n != nil {
		t.linkLocked(n, to, newName)
	}
}

func (t *nodeTable) forget(nodeID, nlookup uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.byNodeID[nodeID]; n != nil {
		n.lookups -= min(nlookup, n.lookups)
		t.dropIfUnusedLocked(n)
	}
}

// isInUse reports whether the kernel references the node, it has children, or it holds a write error that
// the next fsync must report. nodeTable.mu must be held.
func (n *node) isInUse() bool {
	if n.isRoot() || n.lookups > 0 || len(n.children) > 0 {
		return true
	}
	canBeReopened := len(n.dentries) > 0
	return canBeReopened && n.writes.hasUnsyncedError()
}

// dropIfUnusedLocked removes a node unless it is in use. t.mu must be held.
func (t *nodeTable) dropIfUnusedLocked(n *node) {
	if n.isInUse() {
		return
	}
	delete(t.byNodeID, n.nodeID)
	delete(t.dirty, n)
	t.announcedCount -= len(n.announced)
	n.announced = nil
	if t.byFileID[n.fileID] == n {
		delete(t.byFileID, n.fileID)
	}
	for _, d := range slices.Clone(n.dentries) {
		t.unlinkLocked(d.dir, d.name)
	}
}

// fileRef returns the reference by which the client finds a node: its last known path, and a remote
// handle if one is open in the given session. It returns ESTALE if there is neither.
func (t *nodeTable) fileRef(n *node, sess *session) (wire.FileRef, error) {
	if n == nil {
		return wire.FileRef{}, syscall.ESTALE
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	at, hasPath := n.path()
	ref := wire.FileRef{ID: n.fileID, Path: at}
	hasHandle := false
	for _, h := range n.open {
		if sess == nil || h.session != sess {
			continue
		}
		if ref.Handle == 0 || h.flags&wire.FlagWrite != 0 { // a writable handle suits more requests
			ref.Handle = h.remoteFh
			hasHandle = true
		}
	}
	if !hasPath && !hasHandle {
		return ref, syscall.ESTALE
	}
	return ref, nil
}

// pathRef returns a reference to a node by its last known path, never by a handle.
func (t *nodeTable) pathRef(n *node) (wire.FileRef, error) { return t.fileRef(n, nil) }

// path returns the node's last known path, or false if it is unlinked. Renames on the client can
// leave a cycle until the next lookup, hence the depth limit. nodeTable.mu must be held.
func (n *node) path() (string, bool) {
	var parts []string
	for ; !n.isRoot(); n = n.dentries[0].dir {
		if len(n.dentries) == 0 || len(parts) == maxDepth {
			return "", false
		}
		parts = append(parts, n.dentries[0].name)
	}
	slices.Reverse(parts)
	return path.Join(parts...), true
}

// ancestry returns the dentries from a node up to the root.
func (t *nodeTable) ancestry(n *node) []dentry {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []dentry
	for ; len(n.dentries) > 0 && len(all) < maxDepth; n = n.dentries[0].dir {
		all = append(all, n.dentries[0])
	}
	return all
}

// setRoot records the file ID of the shared directory.
func (t *nodeTable) setRoot(root wire.FileID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byNodeID[rootNodeID]
	if n.fileID != root { // unchanged after a reconnect; skip the write, because handlers read it without the lock
		delete(t.byFileID, n.fileID)
		n.fileID = root
	}
	t.byFileID[root] = n
}

// inodeNumber returns st_ino for a file: its inode number on the client, mixed with the device
// number, because the shared folder may span several filesystems.
func (t *nodeTable) inodeNumber(id wire.FileID) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	rootDevice := t.byNodeID[rootNodeID].fileID.Device
	return id.Inode ^ (id.Device^rootDevice)<<32
}

// applyNotification updates the names of nodes that were renamed on the client.
func (t *nodeTable) applyNotification(notification *wire.Notification) {
	t.mu.Lock()
	defer t.mu.Unlock()
	update := func(in wire.FileID, name string, file wire.FileID) {
		dir, n := t.byFileID[in], t.byFileID[file]
		if name == "" || dir == nil || n == nil {
			return
		}
		isPlausible := dir.typ == wire.TypeDir && !n.isRoot() // the client is not trusted
		if isPlausible && dir.children[name] != n {
			t.linkLocked(n, dir, name)
		}
	}
	for _, event := range notification.Events {
		update(event.Dir, event.Name, event.Attributes.ID)
	}
	for _, l := range notification.Listings {
		for _, e := range l.Entries {
			update(l.Dir.ID, e.Name, e.Attributes.ID)
		}
	}
}

func (t *nodeTable) addHandle(h *handle) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h.node.open = append(h.node.open, h)
}

func (t *nodeTable) removeHandle(h *handle) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h.node.open = slices.DeleteFunc(h.node.open, func(other *handle) bool { return other == h })
}

func (t *nodeTable) handles(n *node) []*handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(n.open)
}

func (t *nodeTable) pinnedContent(n *node) *block {
	t.mu.Lock()
	defer t.mu.Unlock()
	return n.pinned
}

// hasNoWriters reports whether no handle of this mount has the file open for writing.
func (t *nodeTable) hasNoWriters(n *node) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !slices.ContainsFunc(n.open, func(h *handle) bool { return h.flags&wire.FlagWrite != 0 })
}

// child returns the node of a name in a directory, or nil if there is none.
func (t *nodeTable) child(dir *node, name string) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	if dir == nil {
		return nil
	}
	return dir.children[name]
}

// getByFileID returns the node of a file, or nil if there is none.
func (t *nodeTable) getByFileID(id wire.FileID) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byFileID[id]
}

// dentriesOf returns a copy of the node's known names.
func (t *nodeTable) dentriesOf(n *node) []dentry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(n.dentries)
}

// evictable returns the names of all files that are not open, if the table holds more than limit
// nodes.
func (t *nodeTable) evictable(limit int) (all []dentry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.byNodeID) <= limit {
		return nil
	}
	for _, n := range t.byNodeID {
		if n.typ != wire.TypeDir && len(n.open) == 0 {
			all = append(all, n.dentries...)
		}
	}
	return all
}

// nodeIDs returns the IDs of all nodes.
func (t *nodeTable) nodeIDs() []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.byNodeID))
}
