package mnt

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// OpenFUSE opens /dev/fuse and returns the device with a Filesystem to pass to Mount. The process
// that reads the device serves the filesystem, whose type appears as "fuse.KIND". All users may
// access it (allow_other), and the kernel checks permissions for the server (default_permissions).
//
// The device must stay open until Mount returns. The caller should then close its copy, which would
// keep the kernel from noticing that the server has exited.
func OpenFUSE(kind, source string) (Filesystem, *os.File, error) {
	device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENODEV) {
		err = fmt.Errorf("%w: fuse: %w", ErrNoFilesystem, err)
	}
	if err != nil {
		return Filesystem{}, nil, err
	}
	fd := strconv.Itoa(int(device.Fd()))
	return Filesystem{
		Type: "fuse", Source: truncateSource(source),
		Options: []Option{
			{"subtype", kind},
			{"fd", fd},
			{"rootmode", "40000"},
			{"user_id", "0"},
			{"group_id", "0"},
			{"allow_other", ""},
			{"default_permissions", ""},
		},
	}, device, nil
}

// readAheadKiB is the readahead size of FUSE mounts. With the kernel's default of 128 KiB,
// sequential reads of large files are 10 to 20 percent slower.
const readAheadKiB = "1024"

// setReadAhead sets the readahead size of a FUSE mount. The server must already be running, because
// the kernel overwrites the value at FUSE_INIT. It affects only performance, so errors are ignored.
func (d *detached) setReadAhead() {
	if !d.isFUSE {
		return
	}
	var stx unix.Statx_t
	if err := unix.Statx(d.fd, "", statxFlags, 0, &stx); err != nil {
		return
	}
	dev := Dev{Major: stx.Dev_major, Minor: stx.Dev_minor}
	_ = os.WriteFile("/sys/class/bdi/"+dev.String()+"/read_ahead_kb", []byte(readAheadKiB), 0)
}

// maxOptionLen is the length in bytes of the longest string that fsconfig(2) accepts.
const maxOptionLen = 255

// truncateSource shortens source to maxOptionLen. The source of a FUSE mount is only informational.
func truncateSource(source string) string {
	if len(source) <= maxOptionLen {
		return source
	}
	return strings.ToValidUTF8(source[:maxOptionLen-len("…")], "") + "…"
}

// fuseConnection implements FUSEConnection with the connection's "abort" file in fusectl. The open
// file keeps neither the connection nor a mount alive. Once the connection is destroyed, writes
// have no effect, even if its device number has been reused.
type fuseConnection struct{ abort *os.File }

func (c fuseConnection) Close() { c.abort.Close() }

func (c fuseConnection) Abort() error {
	if _, err := c.abort.WriteString("1"); err != nil {
		return fmt.Errorf("abort a FUSE connection: %w", err)
	}
	return nil
}

// OpenFUSEConnection implements Table. It uses a detached mount of fusectl, because the node's
// mount of it is not visible in a container.
func (k *Kernel) OpenFUSEConnection(dev Dev) (FUSEConnection, error) {
	control, err := k.Mount(Filesystem{Type: "fusectl", Source: "none"}, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	// The connection's directory is named after its device number, which equals the minor number
	// because FUSE uses major 0.
	fd, err := unix.Openat(control.(*detached).fd, fmt.Sprintf("%d/abort", dev.Minor), unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open the FUSE connection %s: %w", dev, err)
	}
	return fuseConnection{os.NewFile(uintptr(fd), "abort")}, nil
}

// moveMountBeneath is MOVE_MOUNT_BENEATH (Linux 6.5), which x/sys does not define.
const moveMountBeneath = 0x200

// Swap implements Table. It attaches the new mount beneath the old one and then detaches the old
// one, so the mount point is never empty. Before Linux 6.5 it detaches the old mount first. It
// never mounts on top, because dead mounts would accumulate.
//
// If the old mount cannot be detached, the new one stays hidden beneath it and cannot be unmounted
// separately. Swap therefore first unstacks the leftovers of an earlier failure, and attaches
// nothing unless that succeeds.
func (k *Kernel) Swap(m Detached, dir *beneath.Dir, name string) (Record, error) {
	d, ok := m.(*detached)
	if !ok {
		return Record{}, wrap("swap", dir, fmt.Errorf("the mount was created by another Table: %T", m))
	}
	if err := k.unstack(dir, name); err != nil {
		return Record{}, err
	}
	old, err := k.openMount(dir, name)
	if err != nil {
		return Record{}, err
	}
	err = unix.MoveMount(d.fd, "", old.Fd(), "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH|moveMountBeneath)
	old.Close()
	if errors.Is(err, unix.EINVAL) {
		return k.swapNonAtomic(d, dir, name)
	}
	if err != nil {
		return Record{}, wrap("mount beneath", dir, err)
	}
	if err := k.Unmount(dir, name, true); err != nil {
		return Record{}, err
	}
	d.setReadAhead()
	return k.record(d.fd, d.flags), nil
}

// openMount opens the root of the mount at name in dir. Errors: ErrNotMounted.
func (k *Kernel) openMount(dir *beneath.Dir, name string) (*beneath.Dir, error) {
	root, err := dir.Open(name)
	if err != nil {
		return nil, err
	}
	info, err := k.Stat(root)
	if err != nil {
		root.Close()
		return nil, err
	}
	if !info.MountRoot {
		root.Close()
		return nil, wrap("swap", dir, ErrNotMounted)
	}
	return root, nil
}

// unstack detaches the topmost mount at name in dir until only one is left.
func (k *Kernel) unstack(dir *beneath.Dir, name string) error {
	for {
		stacked, err := k.isStacked(dir, name)
		if err != nil || !stacked {
			return err
		}
		if err := k.Unmount(dir, name, true); err != nil {
			return err
		}
	}
}

// isStacked reports whether the mount at name in dir covers another mount at the same mount point.
func (k *Kernel) isStacked(dir *beneath.Dir, name string) (bool, error) {
	top, err := k.openMount(dir, name)
	if err != nil {
		return false, err
	}
	defer top.Close()
	var stx unix.Statx_t
	if err := unix.Statx(top.Fd(), "", statxFlags, unix.STATX_MNT_ID, &stx); err != nil {
		return false, wrap("statx", top, err)
	}
	mounts, err := k.List()
	if err != nil {
		return false, err
	}
	i := slices.IndexFunc(mounts, func(m Mount) bool { return uint64(m.ID) == stx.Mnt_id })
	if i < 0 {
		return false, nil
	}
	isCovered := func(m Mount) bool { return m.ID == mounts[i].Parent && m.Point == mounts[i].Point }
	return slices.ContainsFunc(mounts, isCovered), nil
}

// swapNonAtomic implements Swap for kernels without MOVE_MOUNT_BENEATH. If the new mount cannot be
// attached, it restores a clone of the old one.
func (k *Kernel) swapNonAtomic(d *detached, dir *beneath.Dir, name string) (Record, error) {
	old, err := k.openMount(dir, name)
	if err != nil {
		return Record{}, err
	}
	defer old.Close()
	before, err := clone(old)
	if err != nil {
		return Record{}, wrap("clone", old, err)
	}
	defer unix.Close(before)
	if err := setattr(before, unix.AT_RECURSIVE, 0, unix.MS_PRIVATE); err != nil {
		return Record{}, wrap("make private", old, err)
	}
	if err := k.Unmount(dir, name, true); err != nil {
		return Record{}, err
	}
	rec, err := k.attachAt(d, dir, name)
	if err == nil {
		return rec, nil
	}
	restoreErr := unix.MoveMount(before, "", dir.Fd(), name, unix.MOVE_MOUNT_F_EMPTY_PATH)
	if restoreErr != nil {
		restoreErr = wrap("restore the previous mount in", dir, restoreErr)
	}
	return Record{}, errors.Join(err, restoreErr)
}

func (k *Kernel) attachAt(d *detached, dir *beneath.Dir, name string) (Record, error) {
	target, err := dir.OpenTarget(name)
	if err != nil {
		return Record{}, err
	}
	defer target.Close()
	return k.Attach(d, target)
}
