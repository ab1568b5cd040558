package bridgefs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/telemetry/fuselog"
)

func (f *filesystem) mount(outermost fuse.RawFileSystem, o *Options) error {
	target, err := o.mountTarget()
	if err != nil {
		return err
	}
	log := fuselog.New(o.Log)
	f.server, err = fuse.NewServer(outermost, target, &fuse.MountOptions{
		FsName:            "bridge",
		Name:              "node-mounts",
		Options:           o.mountOptions(),
		IDMappedMount:     true, // the runtime idmaps an inline volume for a Pod with a user namespace
		MaxWrite:          maxWriteSize,
		MaxReadAhead:      maxWriteSize,
		MaxBackground:     48,
		ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC,
		DisableXAttrs:     true,
		DisableSplice:     true, // a large read does not fit into a pipe, and go-fuse would log each one
		Logger:            log.Logger,
		PanicHandler: func(value any) fuse.Status {
			log.Recovered(value)
			return fuse.EIO
		},
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoFUSE, err)
	}
	f.mountID = mountID(o.MountPoint)
	return nil
}

// mountID returns the ID of the mount at a path, or 0 on error. It sends no FUSE request, so it
// cannot hang.
func mountID(mountPoint string) uint64 {
	var stat unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, mountPoint, unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &stat); err != nil {
		return 0
	}
	return stat.Mnt_id
}

// mountTarget returns the mount point argument for go-fuse: /dev/fd/N if FuseFD is set or this
// process can mount the directory itself, and otherwise the directory, for fusermount3. The
// directory must be empty or hold a dead FUSE mount.
func (o *Options) mountTarget() (string, error) {
	if o.MountPoint == "" {
		return fmt.Sprintf("/dev/fd/%d", o.FuseFD), nil
	}
	entries, err := o.readMountPoint()
	isDead := errors.Is(err, syscall.ENOTCONN)
	switch {
	case err != nil && !isDead:
		return "", err
	case len(entries) > 0:
		return "", fmt.Errorf("%s is not empty: the mount would hide its contents", o.MountPoint)
	}
	fd, err := o.mountOver()
	switch {
	case err == nil:
		return fmt.Sprintf("/dev/fd/%d", fd), nil
	case os.Geteuid() == 0:
		return "", fmt.Errorf("%w: %w", ErrNoFUSE, err)
	case isDead:
		return o.MountPoint, unmount(o.MountPoint, mountID(o.MountPoint))
	}
	return o.MountPoint, nil // go-fuse runs fusermount3 for unprivileged users
}

// readMountPoint lists the mount point, with a timeout: an old mount whose process was killed may
// never respond.
func (o *Options) readMountPoint() ([]os.DirEntry, error) {
	type result struct {
		entries []os.DirEntry
		err     error
	}
	done := make(chan result, 1)
	go func() {
		entries, err := os.ReadDir(o.MountPoint)
		done <- result{entries, err}
	}()
	select {
	case r := <-done:
		return r.entries, r.err
	case <-time.After(5 * time.Second):
		return nil, fmt.Errorf("%s is not responding: run `umount -f %[1]s` and try again", o.MountPoint)
	}
}

// mountOver mounts on top of any dead mount instead of unmounting it first, so that a concurrent
// write can never land in the directory underneath.
func (o *Options) mountOver() (fd int, err error) {
	fd, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open /dev/fuse: %w", err)
	}
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV)
	if o.ReadOnly {
		flags |= unix.MS_RDONLY
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=%d,group_id=%d,allow_other,default_permissions", fd, os.Geteuid(), os.Getegid())
	if err := unix.Mount("bridge", o.MountPoint, "fuse.node-mounts", flags, options); err != nil {
		_ = unix.Close(fd)
		return 0, fmt.Errorf("mount on %s: %w", o.MountPoint, err)
	}
	return fd, nil
}

// unmount lazily unmounts the mount with the given ID, and the dead mounts stacked under it. It
// does nothing if another mount is now on top.
func unmount(mountPoint string, id uint64) error {
	for mountID(mountPoint) == id {
		if err := unmountTopmost(mountPoint); err != nil {
			return err
		}
		if _, err := os.ReadDir(mountPoint); errors.Is(err, syscall.ENOTCONN) {
			id = mountID(mountPoint)
		}
	}
	return nil
}

func unmountTopmost(mountPoint string) error {
	if err := exec.Command("umount", "-l", mountPoint).Run(); err == nil { // works only for root
		return nil
	}
	output, err := exec.Command("fusermount3", "-u", "-z", mountPoint).CombinedOutput()
	if err != nil {
		return fmt.Errorf("unmount %s: %w: %s", mountPoint, err, output)
	}
	return nil
}

func (o *Options) mountOptions() []string {
	options := []string{"default_permissions"}
	if o.ReadOnly {
		options = append(options, "ro")
	}
	return options
}
