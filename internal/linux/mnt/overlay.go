package mnt

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// NewOverlay returns a detached, read-only overlay with the files of another mount. Unlike a bind mount, it has its own
// inodes, so locks, leases and inotify watches on its files affect no other mount. The page cache stays shared.
//
// lower is the root of a detached mount of Kernel, whose files must not change. That mount cannot be attached
// afterwards, even after an error. The call blocks for as long as lower's filesystem does.
func NewOverlay(lower *beneath.Dir, flags Flags) (overlay Detached, err error) {
	err = inCopyOfNamespace("/proc/thread-self/ns/mnt", func() error {
		if err := enterScratchDir(); err != nil {
			return err
		}
		if err := attachLayer(lower.Fd(), "files"); err != nil {
			return err
		}
		// A read-only overlay needs two layers.
		if err := os.Mkdir("empty", 0o700); err != nil {
			return err
		}
		overlay, err = mountLayers([]string{"files", "empty"}, []string{"metacopy=off"}, flags)
		return err
	})
	return overlay, err
}

// scratchDir is where enterScratchDir mounts a tmpfs. It always exists, and contains no layer.
const scratchDir = "/proc"

// enterScratchDir gives the thread an empty working directory for the mount points of layers: before Linux 6.15,
// overlayfs accepts only layers that are attached. It must be called inside inCopyOfNamespace, because it leaves a mount
// behind. From then on, the thread has no /proc.
//
// Relative names fit 500 layers into the options of mount(2), and keep the node's paths out of a tenant's mountinfo.
func enterScratchDir() error {
	if err := unix.Mount("scratch", scratchDir, "tmpfs", 0, ""); err != nil {
		return fmt.Errorf("mount a tmpfs for the layers: %w", err)
	}
	return os.NewSyscallError("chdir", unix.Chdir(scratchDir))
}

// attachLayer creates the directory name, and attaches the detached mount fd there.
func attachLayer(fd int, name string) error {
	if err := os.Mkdir(name, 0o700); err != nil {
		return err
	}
	return os.NewSyscallError("move_mount", unix.MoveMount(fd, "", unix.AT_FDCWD, name, unix.MOVE_MOUNT_F_EMPTY_PATH))
}

// mountLayers returns a detached, read-only overlay of directories in scratchDir, which are named from the top down.
func mountLayers(names, options []string, flags Flags) (Detached, error) {
	merged := filepath.Join(scratchDir, "merged")
	if err := os.Mkdir(merged, 0o700); err != nil {
		return nil, err
	}
	// With xino, the files have the overlay's st_dev and stable inode numbers even if the layers are on several
	// filesystems. gVisor and the search for uses identify them by those; see package procs for the exception.
	options = append([]string{"lowerdir=" + strings.Join(names, ":"), "index=off", "xino=on"}, options...)
	// This uses mount(2), because fsconfig(2) limits a value to 255 bytes.
	if err := unix.Mount("overlay", merged, "overlay", unix.MS_RDONLY, strings.Join(options, ",")); err != nil {
		return nil, fmt.Errorf("mount an overlay: %w", err)
	}
	root, err := beneath.OpenRoot(merged)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return new(Kernel).Clone(root, flags|ReadOnly)
}

// inCopyOfNamespace runs call on a thread in a new copy of the mount namespace at path. What call attaches is visible
// nowhere else, and disappears with the thread, even if this process is killed.
func inCopyOfNamespace(path string, call func() error) error {
	return thread.RunDisposable(func() error {
		// setns(2) refuses a thread that shares its root directory with others.
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		if err := thread.Enter(path, unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		// Without this, the mounts of call would propagate to the original, and could cover the node's /proc.
		// MS_PRIVATE would prevent that too, but would keep alive the filesystems that the original unmounts meanwhile.
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("make the new namespace a slave: %w", err)
		}
		return call()
	})
}
