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
	ns, owner, err := f.openNamespaces(p)
	if err != nil {
		return err
	}
	defer ns.Close()
	defer owner.Close()
	if err := checkOwn(owner); err != nil {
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

// WithPodNamespaces runs call with the mount namespace of a process, and with the user namespace that owns that.
//
// The process must belong to a Pod with hostUsers: false. That Pod's user namespace is a child of the node's, and any that
// its processes create lies deeper. So whichever of its processes p is, call gets no namespace that the tenant controls.
//
// Errors: ErrExited, ErrForeignNamespace, and those of call.
func (f *Finder) WithPodNamespaces(p Process, call func(user, mount *os.File) error) error {
	mount, user, err := f.openNamespaces(p)
	if err != nil {
		return err
	}
	defer mount.Close()
	defer user.Close()
	parent, err := openRelated(user, unix.NS_GET_PARENT) // this fails for the node's own
	if err != nil {
		return err
	}
	defer parent.Close()
	if err := checkOwn(parent); err != nil {
		return err
	}
	return call(user, mount)
}

// openNamespaces opens the mount namespace of a process, and the user namespace that owns that.
func (f *Finder) openNamespaces(p Process) (mount, owner *os.File, err error) {
	d, err := f.reopen(p)
	if err != nil {
		return nil, nil, err
	}
	defer d.Close()
	if mount, err = os.Open(d.path("ns/mnt")); err != nil {
		return nil, nil, mapExited(err)
	}
	if owner, err = openRelated(mount, unix.NS_GET_USERNS); err != nil {
		mount.Close()
		return nil, nil, err
	}
	return mount, owner, nil
}

// openRelated opens the user namespace that a request of ioctl_nsfs(2) finds for ns.
func openRelated(ns *os.File, request uint) (*os.File, error) {
	fd, err := unix.IoctlRetInt(int(ns.Fd()), request)
	if err != nil {
		return nil, fmt.Errorf("find the owner of a namespace: %w", err)
	}
	return os.NewFile(uintptr(fd), "user namespace"), nil
}

// checkOwn returns ErrForeignNamespace unless user is this process's user namespace.
func checkOwn(user *os.File) error {
	other, err := user.Stat()
	if err != nil {
		return fmt.Errorf("identify a user namespace: %w", err)
	}
	own, err := os.Stat("/proc/self/ns/user")
	if err != nil {
		return fmt.Errorf("identify this process's user namespace: %w", err)
	}
	if !os.SameFile(own, other) {
		return ErrForeignNamespace
	}
	return nil
}
