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

	"github.com/datalayer/node-mounts/internal/fuselog"
)

func (f *filesystem) mount(o *Options) error {
	at, err := o.mountTarget()
	if err != nil {
		return err
	}
	log := fuselog.New(o.Log)
	f.server, err = fuse.NewServer(f, at, &fuse.MountOptions{
		FsName: "bridge", Name: "node-mounts", Options: o.mountOptions(),
		MaxWrite: maxWriteSize, MaxReadAhead: maxWriteSize, MaxBackground: 48,
		ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC, DisableXAttrs: true,
		Logger: log.Logger, PanicHandler: func(c any) fuse.Status { log.Recovered(c); return fuse.EIO },
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoFUSE, err)
	}
	f.mountID = mountID(o.MountPoint)
	return nil
}

// mountID says which mount stands on a folder. It asks nobody who serves it.
func mountID(folder string) uint64 {
	var attr unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, folder, unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &attr); err != nil {
		return 0
	}
	return attr.Mnt_id
}

// mountTarget is where to mount, or the descriptor of a mount that was made. A folder must be empty, or
// have a mount that has ended.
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
		return "", fmt.Errorf("%s is not empty: nobody could reach what is in it", o.MountPoint)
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
	return o.MountPoint, nil // fusermount3 mounts there for whoever is not root
}

// readMountPoint are those of the folder. An old mount whose process was killed may never answer.
func (o *Options) readMountPoint() (readMountPoint []os.DirEntry, err error) {
	done := make(chan struct{})
	go func() {
		readMountPoint, err = os.ReadDir(o.MountPoint)
		close(done)
	}()
	select {
	case <-done:
		return readMountPoint, err
	case <-time.After(5 * time.Second):
		return nil, fmt.Errorf("%s does not answer: run `umount -f %[1]s`, and then this again", o.MountPoint)
	}
}

// mountOver mounts over what is there: what a program writes meanwhile never lands in the folder
// beneath.
func (o *Options) mountOver() (fd int, err error) {
	if fd, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return 0, err
	}
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV)
	if o.ReadOnly {
		flags |= unix.MS_RDONLY
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=%d,group_id=%d,allow_other,default_permissions", fd, os.Geteuid(), os.Getegid())
	if err = unix.Mount("bridge", o.MountPoint, "fuse.node-mounts", flags, options); err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}

// unmount takes a mount away, with those beneath it that have ended, and also from programs that
// are in it. Where another one has taken its place, nothing is taken away.
func unmount(folder string, id uint64) error {
	for mountID(folder) == id {
		if exec.Command("umount", "-l", folder).Run() != nil { // it is for root alone
			if text, err := exec.Command("fusermount3", "-u", "-z", folder).CombinedOutput(); err != nil {
				return fmt.Errorf("unmount %s: %w: %s", folder, err, text)
			}
		}
		if _, err := os.ReadDir(folder); errors.Is(err, syscall.ENOTCONN) {
			id = mountID(folder)
		}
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
