package mnt

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrNotIDMappable means that a mount's filesystem does not support idmapped mounts on this kernel, or that the
// mount is idmapped already. CloneOverlay also returns it, even without a mapping, if it cannot use an overlay's layers.
var ErrNotIDMappable = errors.New("the filesystem cannot be idmapped")

// IDMap is the mapping of a user namespace. Its user IDs 0 to Size-1 are the node's UID to UID+Size-1, and likewise
// for groups. The zero value stands for the node's own namespace. See docs/design/mounts.md#user-namespaces.
type IDMap struct{ UID, GID, Size int }

// IsZero reports whether m is the zero value.
func (m IDMap) IsZero() bool { return m == IDMap{} }

// Contains reports whether the namespace has this user and this group.
func (m IDMap) Contains(uid, gid int) bool { return m.IsZero() || max(uid, gid) < m.Size }

// Apply idmaps a mount of Kernel, with its submounts: the namespace then sees and stores the IDs that are on the
// storage. Errors: ErrNotIDMappable.
func (m IDMap) Apply(mount Detached) error { return m.apply(mount) }

// ApplyToLayer idmaps a mount that will be a layer of an overlay. Overlayfs creates its work directory and its
// whiteouts as the node's root, and falls back to read-only if that user is not mapped. So root is mapped to m.Size,
// the first ID that the namespace lacks.
func (m IDMap) ApplyToLayer(mount Detached) error {
	return m.apply(mount, syscall.SysProcIDMap{ContainerID: m.Size, HostID: 0, Size: 1})
}

func (m IDMap) apply(mount Detached, extra ...syscall.SysProcIDMap) error {
	d, ok := mount.(*detached)
	if !ok {
		return fmt.Errorf("the mount was created by another Table: %T", mount)
	}
	userns, err := m.newUserNamespace(extra...)
	if err != nil {
		return err
	}
	defer userns.Close()
	return setIDMap(d.fd, userns)
}

// newUserNamespace returns a namespace that maps the IDs of m, and extra.
func (m IDMap) newUserNamespace(extra ...syscall.SysProcIDMap) (*os.File, error) {
	ranges := func(first int) []syscall.SysProcIDMap {
		return append([]syscall.SysProcIDMap{{HostID: first, Size: m.Size}}, extra...)
	}
	userns, err := NewUserNamespace(ranges(m.UID), ranges(m.GID))
	if err != nil {
		return nil, fmt.Errorf("create a user namespace: %w", err)
	}
	return userns, nil
}

// setIDMap gives the detached mount fd and its submounts the mapping of userns. Errors: ErrNotIDMappable.
func setIDMap(fd int, userns *os.File) error {
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(userns.Fd())}
	err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attr)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) {
		return fmt.Errorf("%w: %w", ErrNotIDMappable, err)
	}
	return os.NewSyscallError("mount_setattr", err)
}

// NewUserNamespace returns a namespace without processes. Only a single-threaded process can create one, so it
// starts a child, which ptrace stops before its first instruction.
func NewUserNamespace(uids, gids []syscall.SysProcIDMap) (*os.File, error) {
	runtime.LockOSThread() // the child would continue if the thread that traces it ended
	defer runtime.UnlockOSThread()
	child, err := os.StartProcess("/proc/self/exe", []string{"userns"}, &os.ProcAttr{Env: []string{}, Sys: &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWUSER, UidMappings: uids, GidMappings: gids, GidMappingsEnableSetgroups: true,
		Ptrace: true, Pdeathsig: unix.SIGKILL,
	}})
	if err != nil {
		return nil, err
	}
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", child.Pid))
	_ = child.Kill()
	_, _ = child.Wait()
	return ns, err
}
