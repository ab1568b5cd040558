package bridgefs

import (
	"path"
	"slices"
	"sync"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// deepest is how many folders may lie in each other: more than fit into a path.
const deepest = 2048

// node is a file or folder that the kernel knows, whatever its names are.
type node struct {
	number   uint64 // the kernel's word for it
	id       wire.ID
	kind     wire.Kind
	lookups  uint64
	names    []name // where it was seen, the last one first
	children map[string]*node
	open     []*handle
	writes   writes
	whole    *block // the content, if somebody has opened the file without asking
}

func newNode(number uint64, id wire.ID, kind wire.Kind) *node {
	n := &node{number: number, id: id, kind: kind}
	if kind == wire.Folder {
		n.children = map[string]*node{}
	}
	n.writes.done.L = &n.writes.mu
	return n
}

type name struct {
	in   *node
	name string
}

// nodes is everything that the kernel knows. mu is always released by defer: go-fuse recovers a
// handler's panic, and the filesystem keeps running.
type nodes struct {
	mu       sync.Mutex
	last     uint64
	byNumber map[uint64]*node
	byID     map[wire.ID]*node
}

func newNodes() *nodes {
	root := newNode(1, wire.ID{}, wire.Folder)
	return &nodes{last: 1, byNumber: map[uint64]*node{1: root}, byID: map[wire.ID]*node{}}
}

func (t *nodes) get(number uint64) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byNumber[number]
}

// seen is the node of what has a name in a folder; the kernel holds it once more.
func (t *nodes) seen(in *node, called string, is *wire.Attributes) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byID[is.ID]
	if n == nil || n.kind != is.Kind {
		t.last++
		n = newNode(t.last, is.ID, is.Kind)
		t.byNumber[n.number], t.byID[n.id] = n, n
	}
	n.lookups++
	t.name(n, in, called)
	return n
}

// name gives a node a name, which nothing else has then; called with mu held.
func (t *nodes) name(n, in *node, called string) {
	t.unname(in, called)
	in.children[called] = n
	n.names = slices.Insert(n.names, 0, name{in, called})
}

// unname is that a name leads to nothing; called with mu held.
func (t *nodes) unname(in *node, called string) {
	n := in.children[called]
	if n == nil {
		return
	}
	delete(in.children, called)
	n.names = slices.DeleteFunc(n.names, func(other name) bool { return other == name{in, called} })
	t.drop(n)
	t.drop(in)
}

func (t *nodes) removed(in *node, called string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unname(in, called)
}

func (t *nodes) renamed(from *node, called string, to *node, newName string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := from.children[called]
	t.unname(from, called)
	t.unname(to, newName)
	if n != nil {
		t.name(n, to, newName)
	}
}

func (t *nodes) forget(number, times uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.byNumber[number]; n != nil {
		n.lookups -= min(times, n.lookups)
		t.drop(n)
	}
}

// drop forgets a node that neither the kernel nor a path needs, nor who syncs the file next; called with
// mu held.
func (t *nodes) drop(n *node) {
	if n.number == 1 || n.lookups > 0 || len(n.children) > 0 || len(n.names) > 0 && n.writes.isUntold() {
		return
	}
	delete(t.byNumber, n.number)
	if t.byID[n.id] == n {
		delete(t.byID, n.id)
	}
	for _, at := range slices.Clone(n.names) {
		t.unname(at.in, at.name)
	}
}

// place is how the other end finds a node: by a descriptor that is open in this talk, or by
// where it was seen last.
func (t *nodes) place(n *node, in *talk) (wire.Place, error) {
	if n == nil {
		return wire.Place{}, syscall.ESTALE
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	p := wire.Place{ID: n.id}
	at, ok := n.path()
	p.Path = at
	for _, h := range n.open {
		if in != nil && h.talk == in && (p.Handle == 0 || h.flags&wire.ForWriting != 0) {
			p.Handle, ok = h.number, true
		}
	}
	if !ok {
		return p, syscall.ESTALE
	}
	return p, nil
}

// path is where a node was seen last; called with mu held. What has no name any more has
// none. What others have moved may seem to lie in itself until it is seen again.
func (n *node) path() (string, bool) {
	var parts []string
	for ; n.number != 1; n = n.names[0].in {
		if len(n.names) == 0 || len(parts) == deepest {
			return "", false
		}
		parts = append(parts, n.names[0].name)
	}
	slices.Reverse(parts)
	return path.Join(parts...), true
}

// way are the names that lead to a node.
func (t *nodes) way(n *node) []name {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []name
	for ; len(n.names) > 0 && len(all) < deepest; n = n.names[0].in {
		all = append(all, n.names[0])
	}
	return all
}

// begin is that the shared folder itself is this one.
func (t *nodes) begin(root wire.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byNumber[1]
	if n.id != root { // after a reconnect it is the same, and handlers read it without the lock
		delete(t.byID, n.id)
		n.id = root
	}
	t.byID[root] = n
}

// inode is the number that programs see: that of the file on its disk, which another disk in the folder may
// have given too.
func (t *nodes) inode(id wire.ID) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return id.Inode ^ (id.Device^t.byNumber[1].id.Device)<<32
}

// hear takes over where others have moved what the kernel knows.
func (t *nodes) hear(news *wire.News) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range news.Notices {
		at := &news.Notices[i]
		in, n := t.byID[at.Folder], t.byID[at.Attributes.ID]
		if at.Name != "" && in != nil && in.kind == wire.Folder && n != nil && n.number != 1 && in.children[at.Name] != n {
			t.name(n, in, at.Name)
		}
	}
}

func (t *nodes) addHandle(h *handle) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h.of.open = append(h.of.open, h)
}

func (t *nodes) removeHandle(h *handle) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h.of.open = slices.DeleteFunc(h.of.open, func(other *handle) bool { return other == h })
}

func (t *nodes) handles(n *node) []*handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(n.open)
}

func (t *nodes) content(n *node) *block {
	t.mu.Lock()
	defer t.mu.Unlock()
	return n.whole
}

// isOnlyRead says whether nobody here has a file open to write to it.
func (t *nodes) isOnlyRead(n *node) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !slices.ContainsFunc(n.open, func(h *handle) bool { return h.flags&wire.ForWriting != 0 })
}

// child is what has a name in a folder, as far as the kernel knows.
func (t *nodes) child(in *node, name string) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	if in == nil {
		return nil
	}
	return in.children[name]
}

// of is the node of a file, nil where the kernel does not know it.
func (t *nodes) of(id wire.ID) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID[id]
}

// namesOf are where a node was seen.
func (t *nodes) namesOf(n *node) []name {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(n.names)
}

// unused are the names of files that nobody has open, if there are more nodes than most.
func (t *nodes) unused(most int) (all []name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.byNumber) <= most {
		return nil
	}
	for _, n := range t.byNumber {
		if n.kind != wire.Folder && len(n.open) == 0 {
			all = append(all, n.names...)
		}
	}
	return all
}

// numbers are those of all nodes.
func (t *nodes) numbers() []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []uint64
	for number := range t.byNumber {
		all = append(all, number)
	}
	return all
}
