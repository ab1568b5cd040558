package mnt

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// fsImmutable is FS_IMMUTABLE_FL in ioctl_iflags(2).
const fsImmutable = 0x10

// SetImmutable implements Table.
func (k *Kernel) SetImmutable(tree *beneath.Dir, rel string, immutable bool) error {
	// If the tree has been unmounted, the flag would make a directory on the node's disk impossible to remove.
	info, err := k.Stat(tree)
	if err != nil {
		return err
	}
	if !info.MountRoot {
		return nil
	}
	flags := 0
	if immutable {
		flags = fsImmutable
	}
	err = setInodeFlags(tree, rel, flags)
	ignored := []error{
		unix.ENOTTY, unix.EPERM, // before Linux 6.0, or in a user namespace
		unix.ENOENT, unix.EXDEV, unix.ENOTDIR, unix.ELOOP, unix.ENXIO, unix.EACCES, // no file or directory of the tree
	}
	if err == nil || slices.ContainsFunc(ignored, func(e error) bool { return errors.Is(err, e) }) {
		return nil
	}
	return wrap(fmt.Sprintf("set the flags of %q in", rel), tree, err)
}

func setInodeFlags(tree *beneath.Dir, rel string, flags int) error {
	// The tree is nodev, and O_NONBLOCK keeps a FIFO or a lease from blocking the call.
	fd, err := unix.Openat2(tree.Fd(), rel, &unix.OpenHow{
		Flags:   unix.O_RDONLY | unix.O_NONBLOCK | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	})
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, flags)
}
