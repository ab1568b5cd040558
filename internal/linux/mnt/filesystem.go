package mnt

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// ErrNoFilesystem is returned by Mount if the kernel has no driver for the filesystem type and
// cannot load one.
var ErrNoFilesystem = errors.New("the kernel does not support this filesystem type")

// Filesystem describes a filesystem to mount with fsopen(2) and fsconfig(2).
type Filesystem struct {
	Type    string   // as in /proc/filesystems
	Source  string   // in the driver's syntax
	Options []Option // driver options, applied in order
	// ReadOnly makes the superblock read-only, not only this mount, so that no other mount of the
	// same superblock is writable either.
	ReadOnly bool
	// Populate, if not nil, writes the first files of a new filesystem. It is called before the mount
	// becomes read-only.
	Populate func(root *beneath.Dir) error
}

// Option is a filesystem option for fsconfig(2). An empty Value makes it a flag.
type Option struct {
	Key, Value string
}

// Detached is a mount that is not yet attached to a mount point. Close destroys it, unless it has
// been attached in the meantime.
type Detached interface {
	// Root opens the mount's root directory, so that the caller can check the mount before it
	// becomes visible.
	Root() (*beneath.Dir, error)
	Close()
}

// StatRoot describes the root directory of a detached mount.
func StatRoot(table Table, m Detached) (DirInfo, error) {
	root, err := m.Root()
	if err != nil {
		return DirInfo{}, err
	}
	defer root.Close()
	return table.Stat(root)
}

// KernelError is a failure of the kernel to mount a filesystem.
type KernelError struct {
	Step string // the system call or option that failed
	// Message holds the driver's error and warning messages, if it logged any.
	Message string
	Err     error
}

func (e *KernelError) Error() string {
	if e.Message == "" {
		return fmt.Sprintf("%s: %v", e.Step, e.Err)
	}
	return fmt.Sprintf("%s: %s: %v", e.Step, e.Message, e.Err)
}

func (e *KernelError) Unwrap() error { return e.Err }

// detached implements Detached with a mount file descriptor.
type detached struct {
	fd     int
	flags  Flags
	isFUSE bool
	close  func()
}

func newDetached(fd int, flags Flags) *detached {
	return &detached{fd: fd, flags: flags, close: sync.OnceFunc(func() { _ = unix.Close(fd) })}
}

func (d *detached) Close() { d.close() }

func (d *detached) Root() (*beneath.Dir, error) {
	return beneath.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", d.fd))
}

// Mount implements Table.
func (k *Kernel) Mount(fs Filesystem, flags Flags) (Detached, error) {
	flags |= NoSUID | NoDev
	fd, err := createSuperblock(fs)
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w", fs.Type, err)
	}
	defer unix.Close(fd)
	initial := flags
	if fs.Populate != nil {
		initial &^= ReadOnly
	}
	mfd, err := unix.Fsmount(fd, unix.FSMOUNT_CLOEXEC, int(initial.attrs()))
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w", fs.Type, kernelError(fd, "fsmount", err))
	}
	d := newDetached(mfd, flags)
	d.isFUSE = fs.Type == "fuse"
	if err := d.prepare(fs); err != nil {
		d.Close()
		return nil, fmt.Errorf("mount %s: %w", fs.Type, err)
	}
	return d, nil
}

// prepare checks a new mount of fs, writes its first files, and makes its superblock read-only if fs asks for that.
func (d *detached) prepare(fs Filesystem) error {
	if err := checkRootIsDir(d.fd); err != nil {
		return err
	}
	if fs.Populate != nil {
		if err := d.populate(fs.Populate); err != nil {
			return err
		}
	}
	if !fs.ReadOnly {
		return nil
	}
	// Passing "ro" at creation is not enough: if the path to an NFS export crosses filesystems on the
	// server, the client creates another superblock, which does not inherit "ro" (fixed in Linux 6.18
	// and in stable backports).
	return reconfigure(d.fd, "ro")
}

// populate calls write with the mount's root, and then sets the mount's flags.
func (d *detached) populate(write func(root *beneath.Dir) error) error {
	root, err := d.Root()
	if err != nil {
		return err
	}
	defer root.Close()
	if err := write(root); err != nil {
		return err
	}
	// A child that another goroutine has forked shares the written files until it calls exec.
	return RetryWhileBusy(context.Background(), func() error {
		err := setattr(d.fd, 0, d.flags, 0)
		return markBusy(err)
	})
}

// checkRootIsDir returns ENOTDIR if the root of the mount is not a directory. An NFS server may
// export a regular file, and attaching that would fail with an uninformative EINVAL.
func checkRootIsDir(mfd int) error {
	var stx unix.Statx_t
	if err := unix.Statx(mfd, "", statxFlags, unix.STATX_TYPE, &stx); err != nil {
		return &KernelError{Step: "root", Err: err}
	}
	if stx.Mode&unix.S_IFMT != unix.S_IFDIR {
		return &KernelError{Step: "root", Err: unix.ENOTDIR}
	}
	return nil
}

// createSuperblock creates the superblock and returns the filesystem context descriptor.
func createSuperblock(fs Filesystem) (int, error) {
	fd, err := unix.Fsopen(fs.Type, unix.FSOPEN_CLOEXEC)
	if errors.Is(err, unix.ENODEV) {
		err = fmt.Errorf("%w: %w", ErrNoFilesystem, err)
	}
	if err != nil {
		return -1, err
	}
	options := append([]Option{{"source", fs.Source}}, fs.Options...)
	if fs.ReadOnly {
		options = append(options, Option{Key: "ro"})
	}
	for _, s := range options {
		if err := setOption(fd, s); err != nil {
			err = kernelError(fd, s.Key, err)
			unix.Close(fd)
			return -1, err
		}
	}
	if err := unix.FsconfigCreate(fd); err != nil {
		err = kernelError(fd, "create", err)
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

func setOption(fd int, s Option) error {
	if s.Value == "" {
		return unix.FsconfigSetFlag(fd, s.Key)
	}
	return unix.FsconfigSetString(fd, s.Key, s.Value)
}

// reconfigure sets the flag mode, "ro" or "rw", on the superblock of the mount whose root is mfd.
func reconfigure(mfd int, mode string) error {
	fd, err := unix.Fspick(mfd, "", unix.FSPICK_CLOEXEC|unix.FSPICK_EMPTY_PATH)
	if err != nil {
		return &KernelError{Step: "fspick", Err: err}
	}
	defer unix.Close(fd)
	if err := unix.FsconfigSetFlag(fd, mode); err != nil {
		return kernelError(fd, mode, err)
	}
	if err := unix.FsconfigReconfigure(fd); err != nil {
		return kernelError(fd, "reconfigure", err)
	}
	return nil
}

// kernelError wraps err with the messages logged on the filesystem context fd. Each read returns
// one message with a severity prefix ("e nfs4: …"), and ENODATA after the last.
func kernelError(fd int, step string, err error) error {
	var messages []string
	buf := make([]byte, 4096)
	for {
		n, rerr := unix.Read(fd, buf)
		if errors.Is(rerr, unix.EINTR) {
			continue
		}
		if rerr != nil || n <= 0 {
			return &KernelError{Step: step, Message: strings.Join(messages, "; "), Err: err}
		}
		severity, message, _ := strings.Cut(strings.TrimSpace(string(buf[:n])), " ")
		if severity == "e" || severity == "w" {
			messages = append(messages, message)
		}
	}
}

// Attach implements Table.
func (k *Kernel) Attach(m Detached, target *beneath.Dir) (Record, error) {
	d, ok := m.(*detached)
	if !ok {
		return Record{}, wrap("attach", target, fmt.Errorf("the mount was created by another Table: %T", m))
	}
	if err := attach(d.fd, target); err != nil {
		return Record{}, wrap("attach", target, err)
	}
	d.setReadAhead()
	return k.record(d.fd, d.flags), nil
}
