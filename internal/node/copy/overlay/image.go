package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

const (
	mkfsPath  = "/sbin/mkfs.ext4"
	blockSize = 4096

	// From the kernel's include/uapi/linux/ext4.h.
	ext4ResizeFS = 0x40086610
	// From include/uapi/linux/fs.h.
	fiTrim = 0xc0185879
)

// retryWhileAttached repeats an attempt that returns loop.ErrAttached. A loop device is detached a moment after its unmount.
func retryWhileAttached(ctx context.Context, attempt func() error) error {
	return mnt.RetryWhileBusy(ctx, func() error {
		err := attempt()
		if errors.Is(err, loop.ErrAttached) {
			return fmt.Errorf("%w: %w", err, mnt.ErrBusy)
		}
		return err
	})
}

// mountImage returns a detached mount of the image. onError is the value of ext4's option "errors".
func mountImage(ctx context.Context, table mnt.Table, image, onError string) (mnt.Detached, error) {
	var device *os.File
	err := retryWhileAttached(ctx, func() (err error) {
		device, err = loop.Attach(image)
		return err
	})
	if errors.Is(err, loop.ErrAttached) {
		return nil, errors.New("its filesystem is still in use by a mount from before: the agent keeps retrying")
	}
	if err != nil {
		return nil, fmt.Errorf("attaching a loop device: %w", err)
	}
	defer device.Close()
	// Initializing the inode tables would punch holes into the image.
	options := []mnt.Option{{Key: "noinit_itable"}, {Key: "errors", Value: onError}}
	mount, err := table.Mount(mnt.Filesystem{Type: "ext4", Source: device.Name(), Options: options}, 0)
	if err != nil {
		return nil, fmt.Errorf("mounting the copy's image: %w", err)
	}
	return mount, nil
}

// shutDown makes all further I/O on the ext4 filesystem of dir fail, and drops what it has not written.
func shutDown(dir *beneath.Dir) error {
	return withFile(dir, func(f *os.File) error { return fsfreeze.ShutDown(int(f.Fd())) })
}

// resizeFilesystem grows the mounted ext4 filesystem of dir. It needs CAP_SYS_RESOURCE.
func resizeFilesystem(dir *beneath.Dir, size int64) error {
	blocks := uint64(size / blockSize)
	return ioctl(dir, ext4ResizeFS, &blocks)
}

// trim discards the free blocks of the filesystem of dir, for which the loop driver punches holes into the image.
func trim(dir *beneath.Dir) error {
	return ioctl(dir, fiTrim, &struct{ start, length, minLength uint64 }{length: math.MaxUint64})
}

func ioctl[T any](dir *beneath.Dir, request uintptr, argument *T) error {
	return withFile(dir, func(f *os.File) error {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(argument))); errno != 0 {
			return &fs.PathError{Op: "ioctl", Path: dir.Path(), Err: errno}
		}
		return nil
	})
}

// withFile reopens a directory, because an O_PATH descriptor accepts neither an ioctl nor syncfs.
func withFile(dir *beneath.Dir, call func(*os.File) error) error {
	f, err := os.Open(fdPath(dir))
	if err != nil {
		return err
	}
	defer f.Close()
	return call(f)
}

func fdPath(dir *beneath.Dir) string { return fmt.Sprintf("/proc/self/fd/%d", dir.Fd()) }

// Problem returns why this node cannot create copies, with a remedy, or "".
func Problem() string {
	if _, err := os.Stat(mkfsPath); err != nil {
		return "the agent's image has no " + mkfsPath + ": install e2fsprogs in it"
	}
	if err := loop.Probe(); err != nil {
		return "the node's kernel has no loop devices: load the module loop on the node"
	}
	for _, name := range []string{"ext4", "overlay"} {
		if !mnt.HasFilesystem(name) {
			return fmt.Sprintf("the node's kernel has no %s filesystem: load the module %[1]s on the node", name)
		}
	}
	return ""
}
