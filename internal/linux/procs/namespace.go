package procs

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// ErrForeignNamespace is returned for a mount namespace that belongs to another user namespace, in which an
// unprivileged process can mount what it likes.
var ErrForeignNamespace = errors.New("the mount namespace belongs to another user namespace")

// InMountNamespace runs call on a thread in the mount namespace of the process, with that namespace's root
// directory. Only there can its mounts be cloned. call must not use /proc, which is the container's.
//
// Errors: ErrExited, ErrForeignNamespace, and those of call.
func (f *Finder) InMountNamespace(p Process, call func(root *beneath.Dir) error) error {
	d, err := f.reopen(p)
	if err != nil {
		return err
	}
	defer d.Close()
	ns, err := os.Open(d.path("ns/mnt"))
	if err != nil {
		return mapExited(err)
	}
	defer ns.Close()
	if err := checkOwner(ns); err != nil {
		return err
	}
	return thread.RunDisposable(func() error {
		if err := enterMountNamespace(ns); err != nil {
			return fmt.Errorf("enter the mount namespace of process %d: %w", p.PID, err)
		}
		root, err := beneath.OpenRoot("/")
		if err != nil {
			return err
		}
		defer root.Close()
		return call(root)
	})
}

// enterMountNamespace moves the calling thread, which must be disposable, into ns.
func enterMountNamespace(ns *os.File) error {
	// setns(2) refuses a thread that shares its root directory with others.
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	return unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS)
}

// checkOwner returns ErrForeignNamespace unless this process's user namespace owns ns; see ioctl_nsfs(2).
func checkOwner(ns *os.File) error {
	fd, err := unix.IoctlRetInt(int(ns.Fd()), unix.NS_GET_USERNS)
	if err != nil {
		return os.NewSyscallError("ioctl NS_GET_USERNS", err)
	}
	defer unix.Close(fd)
	var owner, own unix.Stat_t
	if err := unix.Fstat(fd, &owner); err != nil {
		return fmt.Errorf("identify the owner of the mount namespace: %w", err)
	}
	if err := unix.Stat("/proc/self/ns/user", &own); err != nil {
		return fmt.Errorf("identify this process's user namespace: %w", err)
	}
	if owner.Dev != own.Dev || owner.Ino != own.Ino {
		return ErrForeignNamespace
	}
	return nil
}
