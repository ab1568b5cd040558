package mnttest

import (
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// filesystem models a superblock. Its directory "/x" is backed by the real directory backing +
// "/x".
type filesystem struct {
	dev     mnt.Dev
	kind    string // "tmpfs", "ext4"
	source  string
	backing string
}

// inode returns the inode number of the real directory that backs dir.
func (fs *filesystem) inode(dir string) (uint64, error) {
	var st unix.Stat_t
	err := unix.Stat(path.Join(fs.backing, dir), &st)
	return st.Ino, err
}

// group is a peer group. Mounts propagate among its members and to its slaves.
type group struct {
	id      int
	members []*mount
}

// mount is a mount in a namespace, or a detached mount while ns is nil. As in the kernel, it is
// attached to a directory of its parent's filesystem and not to a path, so that propagation can
// find the same directory in every copy of the parent.
type mount struct {
	id       int
	ns       *namespace
	parent   *mount
	at       string // mount point, as a directory of the parent's filesystem
	children []*mount
	fs       *filesystem
	root     string // directory of fs that is visible at the mount point
	inode    uint64 // inode number of root, which survives a rename
	flags    mnt.Flags
	peer     *group
	master   *group
	holds    int
}

// namespace is a mount namespace: the node's, or a container's.
type namespace struct {
	root *mount
}

// translatePath returns the path at which p is visible if its ancestor root is mounted at point.
func translatePath(point, root, p string) string {
	return path.Join(point, strings.TrimPrefix(p, root))
}

// point returns the mount point of m in its namespace.
func (m *mount) point() string {
	if m.parent == nil {
		return "/"
	}
	return translatePath(m.parent.point(), m.parent.root, m.at)
}

// resolve looks up p from the root of the namespace, crossing mount points. It returns the mount
// that contains p and the directory within that mount's filesystem.
func (ns *namespace) resolve(p string) (*mount, string) {
	m, base := ns.root, "/"
	dir := translatePath(m.root, base, path.Clean(p))
	for {
		c := m.firstCrossed(dir)
		if c == nil {
			return m, dir
		}
		base = translatePath(base, m.root, c.at)
		dir = translatePath(c.root, c.at, dir)
		m = c
	}
}

// firstCrossed returns the first child of m that a lookup of dir crosses, or nil.
func (m *mount) firstCrossed(dir string) *mount {
	var first *mount
	for _, c := range m.children {
		if mnt.Within(c.at, dir) && (first == nil || len(c.at) < len(first.at)) {
			first = c
		}
	}
	return first
}

// childAt returns the child of m that is attached on the directory at, or nil.
func (m *mount) childAt(at string) *mount {
	for _, c := range m.children {
		if c.at == at {
			return c
		}
	}
	return nil
}

// tree returns m and all its descendants, parents first.
func (m *mount) tree() []*mount {
	all := []*mount{m}
	for _, c := range m.children {
		all = append(all, c.tree()...)
	}
	return all
}

// cloneTree returns a detached recursive copy of the directory root of m. As with
// open_tree(OPEN_TREE_CLONE), each copy is a peer of its original and a slave of the same master.
func (t *Table) cloneTree(m *mount, root string) *mount {
	c := t.newMount(m.fs, root)
	if root == m.root {
		c.inode = m.inode
	}
	c.flags, c.master = m.flags, m.master
	if m.peer != nil {
		m.peer.join(c)
	}
	for _, sub := range m.children {
		if mnt.Within(root, sub.at) {
			s := t.cloneTree(sub, sub.root)
			s.parent, s.at = c, sub.at
			c.children = append(c.children, s)
		}
	}
	return c
}

func (t *Table) newMount(fs *filesystem, root string) *mount {
	t.lastID++
	m := &mount{id: t.lastID, fs: fs, root: root}
	m.inode, _ = fs.inode(root)
	t.mounts = append(t.mounts, m)
	return m
}

func (t *Table) newGroup(m *mount) {
	t.lastGroup++
	g := &group{id: t.lastGroup}
	g.join(m)
}

func (g *group) join(m *mount) {
	g.members = append(g.members, m)
	m.peer = g
}

// leavePeerGroup removes m from its peer group. If m was the last member, the group's slaves become
// slaves of m's master.
func (t *Table) leavePeerGroup(m *mount) {
	g := m.peer
	if g == nil {
		return
	}
	m.peer = nil
	g.members = slices.DeleteFunc(g.members, func(x *mount) bool { return x == m })
	if len(g.members) > 0 {
		return
	}
	for _, s := range t.mounts {
		if s.master == g {
			s.master = m.master
		}
	}
}

// makePrivate applies MS_PRIVATE recursively.
func (t *Table) makePrivate(top *mount) {
	for _, m := range top.tree() {
		t.leavePeerGroup(m)
		m.master = nil
	}
}

// makeSlave applies MS_SLAVE recursively: each mount becomes a slave of its former peer group.
func (t *Table) makeSlave(top *mount) {
	for _, m := range top.tree() {
		g := m.peer
		t.leavePeerGroup(m)
		if g != nil && len(g.members) > 0 {
			m.master = g
		}
	}
}

// attach attaches the detached mount top on the directory at of parent, and propagates it if parent
// is shared.
func (t *Table) attach(top, parent *mount, at string) {
	if parent.peer != nil {
		t.share(top)
		t.propagate(top, at, parent.peer, parent)
	}
	link(top, parent, at)
}

// share applies MS_SHARED recursively: each mount without a peer group gets a new one.
func (t *Table) share(top *mount) {
	for _, m := range top.tree() {
		if m.peer == nil {
			t.newGroup(m)
		}
	}
}

// propagate attaches copies of src, which is being attached on the directory at of origin, to the
// other members of origin's peer group g and to its slaves.
func (t *Table) propagate(src *mount, at string, g *group, origin *mount) {
	for _, m := range slices.Clone(g.members) {
		if m != origin && m.shows(at) {
			link(t.cloneTree(src, src.root), m, at)
		}
	}
	t.propagateToSlaves(src, at, g)
}

func (t *Table) propagateToSlaves(src *mount, at string, g *group) {
	done := map[*group]bool{}
	for _, s := range slices.Clone(t.mounts) {
		switch {
		case s.master != g || s.ns == nil:
		case s.peer == nil:
			if s.shows(at) {
				link(t.slaveOf(src), s, at)
			}
		case !done[s.peer]:
			done[s.peer] = true
			// The first member gets a slave copy in a new peer group, and the other members get
			// peers of that copy.
			from := src
			for _, m := range slices.Clone(s.peer.members) {
				if !m.shows(at) {
					continue
				}
				var c *mount
				if from == src {
					c = t.slaveOf(src)
					t.share(c)
					from = c
				} else {
					c = t.cloneTree(from, from.root)
				}
				link(c, m, at)
			}
			t.propagateToSlaves(from, at, s.peer)
		}
	}
}

func (t *Table) slaveOf(src *mount) *mount {
	c := t.cloneTree(src, src.root)
	t.makeSlave(c)
	return c
}

// shows reports whether the directory at of m's filesystem is visible through m, and so can be a
// mount point in it.
func (m *mount) shows(at string) bool { return m.ns != nil && mnt.Within(m.root, at) }

// link attaches top without propagation. An existing mount at the same place, such as a container's
// own, stays on top: the new mount is inserted beneath it.
func link(top, parent *mount, at string) {
	over := parent.childAt(at)
	top.parent, top.at = parent, at
	parent.children = append(parent.children, top)
	for _, m := range top.tree() {
		m.ns = parent.ns
	}
	if over != nil {
		parent.drop(over)
		under := top
		for c := under.childAt(under.root); c != nil; c = under.childAt(under.root) {
			under = c
		}
		over.parent, over.at = under, under.root
		under.children = append(under.children, over)
	}
}

func (m *mount) drop(c *mount) {
	m.children = slices.DeleteFunc(m.children, func(x *mount) bool { return x == c })
}

// copies returns the propagated copies of m: the mounts attached on the same directory of every
// mount that receives propagation from m's parent.
func (t *Table) copies(m *mount) []*mount {
	if m.parent == nil || m.parent.peer == nil {
		return nil
	}
	var found []*mount
	seen := map[*group]bool{}
	var visit func(g *group)
	visit = func(g *group) {
		if seen[g] {
			return
		}
		seen[g] = true
		for _, p := range t.mounts {
			if (p.peer == g || p.master == g) && p != m.parent && p.ns != nil {
				if c := p.childAt(m.at); c != nil && !slices.Contains(found, c) {
					found = append(found, c)
				}
			}
			if p.master == g && p.peer != nil {
				visit(p.peer)
			}
		}
	}
	visit(m.parent.peer)
	return found
}

// overmount returns the only child of m if that child is attached on m's root, and otherwise nil.
func (m *mount) overmount() *mount {
	if len(m.children) == 1 && m.children[0].at == m.root {
		return m.children[0]
	}
	return nil
}

// busy reports whether an unmount without MNT_DETACH would fail with EBUSY: m has children or is in
// use, or a copy that would be unmounted with it is in use. A copy with children does not count,
// because the kernel leaves it mounted.
func (t *Table) busy(m *mount) bool {
	if len(m.children) > 0 || m.holds > 0 {
		return true
	}
	for _, c := range t.copies(m) {
		if (len(c.children) == 0 || c.overmount() != nil) && c.holds > 0 {
			return true
		}
	}
	return false
}

// remove detaches m, its descendants, and the propagated copies of each.
func (t *Table) remove(m *mount) {
	removed := m.tree()
	requested := len(removed)
	for _, x := range removed[:requested:requested] {
		for _, c := range t.copies(x) {
			if !slices.Contains(removed, c) {
				removed = append(removed, c)
			}
		}
	}
	// A copy stays mounted if one of its children does. The exception is a single overmount, which
	// is reattached to the copy's parent.
	for again := true; again; {
		again = false
		for i := len(removed) - 1; i >= requested; i-- {
			if c := removed[i]; c.overmount() == nil && !c.allChildrenIn(removed) {
				removed = slices.Delete(removed, i, i+1)
				again = true
			}
		}
	}
	for _, c := range removed {
		if q := c.overmount(); q != nil && !slices.Contains(removed, q) {
			c.drop(q)
			q.parent, q.at = c.parent, c.at
			c.parent.children = append(c.parent.children, q)
		}
	}
	for _, c := range removed {
		c.parent.drop(c)
	}
	for _, c := range removed {
		t.leavePeerGroup(c)
		c.ns, c.master = nil, nil
		t.forget(c)
	}
}

func (t *Table) forget(m *mount) {
	t.mounts = slices.DeleteFunc(t.mounts, func(x *mount) bool { return x == m })
}

func (m *mount) allChildrenIn(removed []*mount) bool {
	return !slices.ContainsFunc(m.children, func(c *mount) bool { return !slices.Contains(removed, c) })
}

// list returns the mount table of the namespace, oldest first, as mountinfo does since Linux 6.8.
func (ns *namespace) list() []mnt.Mount {
	all := ns.root.tree()
	slices.SortFunc(all, func(a, b *mount) int { return a.id - b.id })
	lines := make([]mnt.Mount, len(all))
	for i, m := range all {
		lines[i] = mnt.Mount{
			ID: m.id, Dev: m.fs.dev, Root: m.root, Point: m.point(),
			Flags: m.flags, FSType: m.fs.kind, Source: m.fs.source,
		}
		if m.parent != nil {
			lines[i].Parent = m.parent.id
		}
		if m.peer != nil {
			lines[i].Peer = m.peer.id
		}
		if m.master != nil {
			lines[i].Master = m.master.id
		}
	}
	return lines
}
