package mnt

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

const (
	// A tree holds mount points and nothing else: a directory per grant.
	treeSize   = "1m"
	treeInodes = "4096"
	treeMode   = "0755"
	treeFlags  = NoSUID | NoDev | NoExec

	// TreeSource names the filesystem of a tree in the mount table.
	TreeSource = "node-mounts"
)

// Kernel is the mount table of the mount namespace this process is in.
type Kernel struct {
	listCount atomic.Int64
}

var _ Table = (*Kernel)(nil)

// ListCount is how often the whole mount table has been opened. Tests hold it
// against the rule that no grant costs a reading.
func (k *Kernel) ListCount() int64 { return k.listCount.Load() }

// openMountinfo opens the whole mount table. Nothing else in this package does.
func (k *Kernel) openMountinfo() (*os.File, error) {
	k.listCount.Add(1)
	return os.Open("/proc/self/mountinfo")
}

// NewTree implements Table. A new filesystem's mount is private until it is
// attached, and gets a peer group of its own then. A bind of a folder would join
// the peer group of the host's root, and every grant would appear twice.
func (k *Kernel) NewTree(on *beneath.Dir) (Record, error) {
	fd, err := newTreeTmpfs()
	if err != nil {
		return Record{}, wrap("mount tmpfs", on, err)
	}
	defer unix.Close(fd)
	if err := attach(fd, on); err != nil {
		return Record{}, wrap("attach tree", on, err)
	}
	// A no-op below a shared mount, where it got a peer group of its own as it was
	// attached. The descriptor still names the mount, now that it is attached.
	if err := setattr(fd, 0, 0, unix.MS_SHARED); err != nil {
		return Record{}, wrap("make shared", on, err)
	}
	return k.record(fd, treeFlags), nil
}

// newTreeTmpfs makes a detached tmpfs mount.
func newTreeTmpfs() (int, error) {
	fd, err := createSuperblock(Filesystem{
		Type: "tmpfs", Source: TreeSource, Options: []Option{{"size", treeSize}, {"nr_inodes", treeInodes}, {"mode", treeMode}},
	})
	if err != nil {
		return -1, err
	}
	defer unix.Close(fd)
	return unix.Fsmount(fd, unix.FSMOUNT_CLOEXEC, int(treeFlags.attrs()))
}

// Publish implements Table. The clone is a slave, recursively, so that what
// stands in the tree already is followed too. Read-only is set on its top mount
// alone: set recursively, a republication would take the write permission from
// standing rw grants.
func (k *Kernel) Publish(tree, volume *beneath.Dir) (Record, error) {
	fd, err := clone(tree)
	if err != nil {
		return Record{}, wrap("clone tree", tree, err)
	}
	defer unix.Close(fd)
	if err := setattr(fd, unix.AT_RECURSIVE, 0, unix.MS_SLAVE); err != nil {
		return Record{}, wrap("make slave", tree, err)
	}
	if err := setattr(fd, 0, PublicationFlags, 0); err != nil {
		return Record{}, wrap("make read-only", tree, err)
	}
	if err := attach(fd, volume); err != nil {
		return Record{}, wrap("publish tree", volume, err)
	}
	return k.record(fd, PublicationFlags), nil
}

// Clone implements Table. Attributes do not propagate: a copy gets the flags
// that the mount has at the instant it is attached, so they are set before.
// With the source's own propagation left on, what is mounted beneath it later
// would appear in the sandbox, writable through a read-only grant.
func (k *Kernel) Clone(source *beneath.Dir, flags Flags) (Detached, error) {
	flags |= NoSUID | NoDev
	fd, err := clone(source)
	if err != nil {
		return nil, wrap("clone source", source, err)
	}
	d := newDetached(fd, flags)
	if err := setattr(fd, unix.AT_RECURSIVE, flags, unix.MS_PRIVATE); err != nil {
		d.Close()
		return nil, wrap("set attributes", source, err)
	}
	return d, nil
}

// Unmount implements Table.
func (k *Kernel) Unmount(dir *beneath.Dir, rel string, lazy bool) error {
	if err := beneath.ValidatePath(rel); err != nil {
		return wrap("umount", dir, err)
	}
	if parentPath, name := path.Split(rel); parentPath != "" {
		in, err := dir.Open(path.Clean(parentPath))
		if errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("%w: %w", ErrNotMounted, err)
		}
		if err != nil {
			return err
		}
		defer in.Close()
		return k.Unmount(in, name, lazy)
	}
	flags := unix.UMOUNT_NOFOLLOW
	if lazy {
		flags |= unix.MNT_DETACH
	}
	// umount2 takes no descriptor. This name leads through one, so that only
	// the last component is looked up again.
	err := unix.Unmount(fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), rel), flags)
	switch {
	case errors.Is(err, unix.EBUSY):
		err = fmt.Errorf("%w: %w", ErrBusy, err)
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.ENOENT):
		err = fmt.Errorf("%w: %w", ErrNotMounted, err)
	}
	if err != nil {
		return fmt.Errorf("umount %s: %w", path.Join(dir.Path(), rel), err)
	}
	return nil
}

// Stat implements Table.
func (k *Kernel) Stat(dir *beneath.Dir) (DirInfo, error) {
	p, stx, err := statDir(dir.Fd())
	if err != nil {
		return DirInfo{}, wrap("statx", dir, err)
	}
	p.MountRoot = stx.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	return p, nil
}

// IsTmpfs implements Table.
func (k *Kernel) IsTmpfs(dir *beneath.Dir) (bool, error) {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(dir.Fd(), &fs); err != nil {
		return false, wrap("fstatfs", dir, err)
	}
	return fs.Type == unix.TMPFS_MAGIC, nil
}

// List implements Table.
func (k *Kernel) List() ([]Mount, error) {
	f, err := k.openMountinfo()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParseMountinfo(f)
}

func clone(dir *beneath.Dir) (int, error) {
	return unix.OpenTree(dir.Fd(), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH|unix.AT_RECURSIVE)
}

func attach(fd int, on *beneath.Dir) error {
	return unix.MoveMount(fd, "", on.Fd(), "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

func setattr(fd int, how uint, flags Flags, propagation uint64) error {
	attr := unix.MountAttr{Attr_set: flags.attrs(), Propagation: propagation}
	return unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|how, &attr)
}

func wrap(op string, dir *beneath.Dir, err error) error {
	return fmt.Errorf("%s %s: %w", op, dir.Path(), err)
}
