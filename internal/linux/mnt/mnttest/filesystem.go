package mnttest

import (
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// drivers are the filesystems that this table can mount.
var drivers = [...]string{"tmpfs", "nfs4"}

// detached is a mount that is attached nowhere. It is made where it is attached.
type detached struct {
	fs     mnt.Filesystem
	source string // of a clone, "" for a filesystem
	flags  mnt.Flags
}

// Close implements mnt.Detached.
func (*detached) Close() {}

var errNoRoot = errors.New("what a filesystem in memory shows is decided where it is attached")

// Root implements mnt.Detached.
func (d *detached) Root() (*beneath.Dir, error) {
	if d.source == "" {
		return nil, errNoRoot
	}
	return beneath.OpenRoot(d.source)
}

// Clone implements mnt.Table.
func (*Table) Clone(source *beneath.Dir, flags mnt.Flags) (mnt.Detached, error) {
	return &detached{source: source.Path(), flags: flags | grantFlags}, nil
}

// Mount implements mnt.Table. Settings are not looked at, and no server is asked.
func (t *Table) Mount(fs mnt.Filesystem, flags mnt.Flags) (mnt.Detached, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	flags |= grantFlags
	if err := t.beginOp("mount", fmt.Sprintf("%s %s %v", fs.Type, fs.Source, flags)); err != nil {
		return nil, err
	}
	if !slices.Contains(drivers[:], fs.Type) {
		return nil, t.logFailure(fmt.Errorf("mount %s: %w", fs.Type, mnt.ErrNoFilesystem))
	}
	return &detached{fs: fs, flags: flags}, nil
}

// Attach implements mnt.Table. OpenTarget cannot see a mount in memory, so it is
// this that answers beneath.ErrMounted where a mount stands on target.
func (t *Table) Attach(m mnt.Detached, target *beneath.Dir) (mnt.Record, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d, ok := m.(*detached)
	if !ok {
		return mnt.Record{}, fmt.Errorf("attach %s: a mount of another table: %T", target.Path(), m)
	}
	op, what := "attach", target.Path()
	if d.source != "" {
		op, what = "bind", fmt.Sprintf("%s on %s %v", d.source, target.Path(), d.flags)
	}
	if err := t.beginOp(op, what); err != nil {
		return mnt.Record{}, err
	}
	parent, _ := t.node.resolve(target.Path())
	if parent.point() == path.Clean(target.Path()) {
		return mnt.Record{}, t.logFailure(fmt.Errorf("attach %s: %w", target.Path(), beneath.ErrMounted))
	}
	return t.attachAt(d, target.Path()), nil
}

// attachAt makes the mount where it is to stand.
func (t *Table) attachAt(d *detached, point string) mnt.Record {
	if d.source == "" {
		return t.mountNew(point, memoryMajor, d.fs.Type, d.fs.Source, d.flags).record(d.flags)
	}
	c := t.cloneTree(t.node.resolve(d.source))
	t.makePrivate(c)
	for _, m := range c.tree() {
		m.flags |= d.flags
	}
	parent, at := t.node.resolve(point)
	t.attach(c, parent, at)
	return c.record(d.flags)
}

// Swap implements mnt.Table.
func (t *Table) Swap(m mnt.Detached, dir *beneath.Dir, name string) (mnt.Record, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	point := path.Join(dir.Path(), name)
	if err := t.beginOp("swap", point); err != nil {
		return mnt.Record{}, err
	}
	d, ok := m.(*detached)
	if !ok {
		return mnt.Record{}, t.logFailure(fmt.Errorf("swap %s: a mount of another table: %T", point, m))
	}
	if err := t.unmount(point, true); err != nil {
		return mnt.Record{}, t.logFailure(err)
	}
	return t.attachAt(d, point), nil
}

// OpenFUSEConnection implements mnt.Table. No filesystem here has a server.
func (t *Table) OpenFUSEConnection(dev mnt.Dev) (mnt.FUSEConnection, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return connection{}, t.beginOp("connection", dev.String())
}

type connection struct{}

func (connection) Abort() error { return nil }
func (connection) Close()       {}
