// Package mnttest provides an in-memory mnt.Table, and a conformance suite that both it and
// mnt.Kernel pass.
//
// The in-memory table models the kernel behavior that the agent can observe: peer groups, slaves,
// stacked and nested mounts, the flags of propagated copies, EBUSY, and propagation into
// containers. It is a fake, not a mock: tests set no expectations, and inspect the resulting mounts
// instead.
//
// Only the mounts are in memory. Directories are real, because a beneath.Dir is a file descriptor.
// The table therefore identifies a directory by Dir.Path, and mounting on a directory does not
// change its contents.
package mnttest

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

const (
	treeFlags    = mnt.NoSUID | mnt.NoDev | mnt.NoExec
	publishFlags = treeFlags | mnt.ReadOnly
	grantFlags   = mnt.NoSUID | mnt.NoDev

	// uniqueIDOffset keeps unique mount IDs distinct from mountinfo IDs, as the kernel does, so
	// that code that confuses the two finds no match.
	uniqueIDOffset = 1 << 32

	memoryMajor, diskMajor = 0, 8
)

// Table is an in-memory mount table. It is safe for concurrent use.
type Table struct {
	// mu guards all fields, and every mount, group and namespace reachable from them or from a
	// View.
	mu        sync.Mutex
	node      *namespace
	mounts    []*mount // every mount of every namespace
	lastID    int
	lastGroup int
	lastMinor uint32
	listCount int
	faults    map[string][]error
	log       []string
}

var _ mnt.Table = (*Table)(nil)

// New returns the table of a node with one filesystem, mounted on "/" and shared, as under systemd.
func New() *Table {
	t := &Table{faults: map[string][]error{}}
	root := t.newMount(t.newFilesystem(diskMajor, "ext4", "/dev/sda1", "/"), "/")
	t.newGroup(root)
	t.node = &namespace{root: root}
	root.ns = t.node
	return t
}

func (t *Table) newFilesystem(major uint32, kind, source, backing string) *filesystem {
	t.lastMinor++
	return &filesystem{dev: mnt.Dev{Major: major, Minor: t.lastMinor}, kind: kind, source: source, backing: backing}
}

// NewTree implements mnt.Table.
func (t *Table) NewTree(on *beneath.Dir) (mnt.Record, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.beginOp("newtree", on.Path()); err != nil {
		return mnt.Record{}, err
	}
	m := t.mountNew(on.Path(), memoryMajor, "tmpfs", "node-mounts", treeFlags)
	if m.peer == nil {
		t.newGroup(m)
	}
	return m.record(treeFlags), nil
}

// Publish implements mnt.Table.
func (t *Table) Publish(tree, volume *beneath.Dir) (mnt.Record, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.beginOp("publish", tree.Path()+" on "+volume.Path()); err != nil {
		return mnt.Record{}, err
	}
	c := t.cloneTree(t.node.resolve(tree.Path()))
	t.makeSlave(c)
	c.flags |= publishFlags
	parent, at := t.node.resolve(volume.Path())
	t.attach(c, parent, at)
	return c.record(publishFlags), nil
}

// Unmount implements mnt.Table.
func (t *Table) Unmount(dir *beneath.Dir, rel string, lazy bool) error {
	point := path.Join(dir.Path(), rel)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := beneath.ValidatePath(rel); err != nil {
		return fmt.Errorf("umount %s: %w", dir.Path(), err)
	}
	op := "unmount"
	if lazy {
		op = "detach"
	}
	if err := t.beginOp(op, point); err != nil {
		return err
	}
	return t.logFailure(t.unmount(point, lazy))
}

func (t *Table) unmount(point string, lazy bool) error {
	m, _ := t.node.resolve(point)
	switch {
	case m.parent == nil || m.point() != path.Clean(point):
		return fmt.Errorf("umount %s: %w: %w", point, mnt.ErrNotMounted, unix.EINVAL)
	case !lazy && t.busy(m):
		return fmt.Errorf("umount %s: %w: %w", point, mnt.ErrBusy, unix.EBUSY)
	}
	t.remove(m)
	if m.fs.source == mnt.TreeSource && m.fs.backing == path.Clean(point) {
		removeFiles(point)
	}
	return nil
}

// removeFiles removes the regular files in dir, as unmounting its tmpfs would.
func removeFiles(dir string) {
	entries, _ := os.ReadDir(dir) // the test may have removed it
	for _, entry := range entries {
		if entry.Type().IsRegular() {
			_ = os.Remove(path.Join(dir, entry.Name()))
		}
	}
}

// Stat implements mnt.Table. It describes whatever is currently mounted at dir's path. The inode
// number is that of the backing directory, so a grant has its source's.
func (t *Table) Stat(dir *beneath.Dir) (mnt.DirInfo, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nextFault("at"); err != nil {
		return mnt.DirInfo{}, fmt.Errorf("statx %s: %w", dir.Path(), err)
	}
	m, in := t.node.resolve(dir.Path())
	p := mnt.DirInfo{Dev: m.fs.dev, Root: m.root, ID: m.uniqueID(), MountRoot: in == m.root, Inode: m.inode}
	if p.MountRoot {
		return p, nil
	}
	var err error
	p.Inode, err = m.fs.inode(in)
	if err != nil {
		return mnt.DirInfo{}, fmt.Errorf("statx %s: %w", dir.Path(), err)
	}
	return p, nil
}

// IsTmpfs implements mnt.Table.
func (t *Table) IsTmpfs(dir *beneath.Dir) (bool, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nextFault("inmemory"); err != nil {
		return false, fmt.Errorf("fstatfs %s: %w", dir.Path(), err)
	}
	m, _ := t.node.resolve(dir.Path())
	return m.fs.kind == "tmpfs", nil
}

// Probe implements mnt.Table. It succeeds unless a test has called FailNext("probe", err).
func (t *Table) Probe(dir *beneath.Dir) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nextFault("probe"); err != nil {
		return fmt.Errorf("probe %s: %w", dir.Path(), err)
	}
	return nil
}

// Children implements mnt.Table.
func (t *Table) Children(dir *beneath.Dir) ([]mnt.Mount, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.nextFault("children"); err != nil {
		return nil, fmt.Errorf("listmount %s: %w", dir.Path(), err)
	}
	on, _ := t.node.resolve(dir.Path())
	var children []mnt.Mount
	for _, m := range t.node.list() {
		if m.Parent == on.id && m.ID != on.id {
			m.FSType, m.Source = "", ""
			children = append(children, m)
		}
	}
	return children, nil
}

// List implements mnt.Table.
func (t *Table) List() ([]mnt.Mount, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.listCount++
	if err := t.nextFault("list"); err != nil {
		return nil, fmt.Errorf("reading mountinfo: %w", err)
	}
	return t.node.list(), nil
}

// ListCount returns the number of calls to List.
func (t *Table) ListCount() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.listCount
}

// Mounts returns the node's mounts for a test to inspect. ListCount and FailNext ignore the call.
func (t *Table) Mounts() []mnt.Mount {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.node.list()
}

// MountTmpfs mounts a tmpfs on point, as kubelet does for a memory-backed volume.
func (t *Table) MountTmpfs(point string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mountNew(point, memoryMajor, "tmpfs", "tmpfs", 0)
}

// MountDisk mounts a new disk filesystem on point, such as the shared volume or a filesystem nested
// in it.
func (t *Table) MountDisk(point string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mountNew(point, diskMajor, "ext4", "/dev/sdb", 0)
}

func (t *Table) mountNew(point string, major uint32, kind, source string, flags mnt.Flags) *mount {
	parent, at := t.node.resolve(point)
	m := t.newMount(t.newFilesystem(major, kind, source, path.Clean(point)), "/")
	m.flags = flags
	t.attach(m, parent, at)
	return m
}

// MakePrivate makes the mount at point private, to simulate a node whose kubelet directory does not
// propagate mounts. It panics if point is not a mount point.
func (t *Table) MakePrivate(point string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.mountAt(t.node, point)
	t.leavePeerGroup(m)
	m.master = nil
}

// ExternalUnmount unmounts the topmost mount at point as kubelet or an administrator would. It is
// not logged and not affected by FailNext.
func (t *Table) ExternalUnmount(point string, lazy bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.unmount(point, lazy)
}

// Hold simulates a process on the node with an open file in the topmost mount at point. A non-lazy
// Unmount of that mount returns ErrBusy until release is called.
func (t *Table) Hold(point string) (release func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.hold(t.mountAt(t.node, point))
}

func (t *Table) hold(m *mount) (release func()) {
	m.holds++
	return sync.OnceFunc(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		m.holds--
	})
}

// mountAt returns the topmost mount at point. It panics if there is none, which is a bug in the
// test.
func (t *Table) mountAt(ns *namespace, point string) *mount {
	m, _ := ns.resolve(point)
	if m.point() != path.Clean(point) {
		panic("mnttest: nothing is mounted at " + point)
	}
	return m
}

// FailNext queues err as the result of the next call of the operation op, after any errors queued
// earlier. op is one of "newtree", "publish", "bind", "mount", "attach", "unmount" (lazy or not),
// "at" (Stat), "inmemory" (IsTmpfs), "probe", "children" and "list".
func (t *Table) FailNext(op string, err error) {
	if !slices.Contains([]string{"newtree", "publish", "bind", "mount", "attach", "unmount", "at", "inmemory", "probe", "children", "list"}, op) {
		panic("mnttest: unknown operation " + op)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.faults[op] = append(t.faults[op], err)
}

func (t *Table) nextFault(op string) error {
	queue := t.faults[op]
	if len(queue) == 0 {
		return nil
	}
	t.faults[op] = queue[1:]
	return queue[0]
}

// Log returns one line for each attempt to change the table, in order, such as "bind /claim/home on
// /root/pods/u/alice rw,nosuid,nodev". The line of a failed call ends in ": reason".
func (t *Table) Log() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.log)
}

// beginOp logs an operation that changes the table, and returns the error that FailNext queued for
// it, if any.
func (t *Table) beginOp(op, what string) error {
	t.log = append(t.log, op+" "+what)
	if op == "detach" {
		op = "unmount"
	}
	if err := t.nextFault(op); err != nil {
		return t.logFailure(fmt.Errorf("%s %s: %w", op, what, err))
	}
	return nil
}

// logFailure appends the reason for err to the line that beginOp logged, and returns err.
func (t *Table) logFailure(err error) error {
	if err != nil {
		reason := err.Error()
		for _, known := range []error{mnt.ErrBusy, mnt.ErrNotMounted, beneath.ErrMounted} {
			if i := strings.Index(reason, known.Error()); i >= 0 {
				reason = known.Error()
			}
		}
		if i := strings.LastIndex(reason, ": "); i >= 0 {
			reason = reason[i+2:]
		}
		t.log[len(t.log)-1] += ": " + reason
	}
	return err
}

func (m *mount) uniqueID() uint64 { return uniqueIDOffset + uint64(m.id) }

func (m *mount) record(flags mnt.Flags) mnt.Record {
	return mnt.Record{Dev: m.fs.dev, Root: m.root, Inode: m.inode, Flags: flags, ID: m.uniqueID()}
}
