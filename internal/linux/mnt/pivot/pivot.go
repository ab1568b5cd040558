// Package pivot moves a running container from the root image into a mount, and back (see package rootfs).
// pivot_root(2) does that at once for all processes of a mount namespace whose root directory is the old root.
//
// This file contains the steps. They need CAP_SYS_ADMIN only in the user namespace that owns the container's mount
// namespace, and they change no mount's flags. helper.go runs them on behalf of the node agent.
//
// The helper checks the paths of the read-only root image first. The paths of the new root can change at any time. They
// are resolved only in a chroot of the new root that lacks /proc, so a symlink can lead only to the root and to its
// volumes.
package pivot

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

const procDir = "/proc"

// Volumes returns the mount points that a container in the root image takes along, in the order in which a container
// runtime mounts them: its volumes, /dev, /etc/hosts and their like. It omits submounts, and what every root gets anyway.
func Volumes(table []mnt.Mount) []string {
	var points []string
	for _, m := range table {
		points = append(points, m.Point)
	}
	slices.SortStableFunc(points, func(a, b string) int { return cmp.Compare(strings.Count(a, "/"), strings.Count(b, "/")) })
	fixed := []string{grant.DefaultMountPath, rootfs.LauncherDir, procDir, rootfs.StagingDir}
	var volumes []string
	for _, point := range points {
		contains := func(dir string) bool { return mnt.Within(dir, point) }
		if point != "/" && !slices.ContainsFunc(fixed, contains) && !slices.ContainsFunc(volumes, contains) {
			volumes = append(volumes, point)
		}
	}
	return volumes
}

// Enter makes the mount at rootfs.Path the root of the caller's own container, which must exit after a failure. volumes is
// the result of [Volumes].
func Enter(volumes []string) error {
	return withOwnDirectories(func() error {
		if err := bind(rootfs.Path, rootfs.StagingDir, 0); err != nil {
			return err
		}
		return pivotIntoStaging(volumes, unix.MS_BIND|unix.MS_REC) // a nested namespace cannot move the mounts that it inherits
	})
}

// Leave undoes Enter. rootImage is "/" as it was opened before that, so Leave does not access the root, which may have
// been cut off.
func Leave(rootImage *os.File) error {
	return withOwnDirectories(func() error {
		if err := pivotBack(int(rootImage.Fd())); err != nil {
			return err
		}
		return detach(rootfs.StagingDir)
	})
}

// withOwnDirectories runs call on a thread that shares neither its root directory nor its working directory.
func withOwnDirectories(call func() error) error {
	return thread.RunDisposable(func() error {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		return call()
	})
}

// CheckRootImage returns an error unless the caller's root is read-only.
func CheckRootImage() error {
	var root unix.Statfs_t
	if err := unix.Statfs("/", &root); err != nil {
		return fmt.Errorf("inspect the container's root: %w", err)
	}
	if root.Flags&unix.ST_RDONLY == 0 {
		return errors.New("the container's own root is writable")
	}
	return nil
}

// pivotIntoStaging makes the mount at rootfs.StagingDir the root, in its last step. gatewayFlags are those with which
// mount(2) takes the gateway volume along.
func pivotIntoStaging(volumes []string, gatewayFlags uintptr) error {
	if err := os.Chdir("/"); err != nil {
		return err
	}
	if err := unix.Chroot(rootfs.StagingDir); err != nil {
		return os.NewSyscallError("chroot", err)
	}
	putOld, err := mountVolumes(volumes, gatewayFlags)
	if putOld != nil {
		defer putOld.Close()
	}
	if err := errors.Join(err, os.NewSyscallError("chroot", unix.Chroot("."))); err != nil {
		return err
	}
	if err := putOld.Chdir(); err != nil {
		return err
	}
	return os.NewSyscallError("pivot_root", unix.PivotRoot(rootfs.StagingDir, "."))
}

// mountVolumes gives the new root all of the container's mounts, and opens its rootfs.OldRoot. It runs in the chroot, with its
// working directory outside: "/dev" is a path of the new root, and "./dev" one of the root image.
func mountVolumes(volumes []string, gatewayFlags uintptr) (putOld *os.File, err error) {
	for _, dir := range []string{rootfs.GatewayParent, grant.DefaultMountPath, rootfs.LauncherDir, procDir} {
		if err := makeRealDirectory(dir); err != nil {
			return nil, err
		}
	}
	// A mount point cannot be renamed, so this keeps the gateway volume at its path.
	if err := bind(rootfs.GatewayParent, rootfs.GatewayParent, 0); err != nil {
		return nil, err
	}
	volumes = append(slices.Clone(volumes), rootfs.LauncherDir)
	for _, point := range volumes {
		if err := bindVolume(point); err != nil {
			return nil, err
		}
	}
	for _, point := range volumes {
		if !IsSameFile("."+point, point) {
			return nil, fmt.Errorf("a symlink makes another volume cover the one at %s", point)
		}
	}
	putOld, err = os.OpenFile(rootfs.OldRoot, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(bind("/", rootfs.BindDir, 0), hide(rootfs.HiddenDir)); err != nil {
		return putOld, err
	}
	// The gateway volume follows the others, so that no symlink can place one of those in a grant.
	if err := mount("."+grant.DefaultMountPath, grant.DefaultMountPath, gatewayFlags); err != nil {
		return putOld, err
	}
	if err := hide(rootfs.Path); err != nil { // otherwise `chown -R /mnt` would change the whole root
		return putOld, err
	}
	return putOld, bind("."+procDir, procDir, unix.MS_REC)
}

// hide covers a directory of the new root with an empty one, unless an earlier pivot has done that.
func hide(dir string) error {
	if IsSameFile("."+rootfs.EmptyDir, dir) {
		return nil
	}
	return bind("."+rootfs.EmptyDir, dir, 0)
}

// makeRealDirectory creates a directory unless it exists. It refuses a symlink, which could be changed later.
func makeRealDirectory(dir string) error {
	info, err := os.Lstat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return os.Mkdir(dir, 0o755)
	}
	if err == nil && !info.IsDir() {
		return fmt.Errorf("%s is not a directory", dir)
	}
	return err
}

// bindVolume mounts a volume of the root image at the same path of the new root, with its submounts. As a container
// runtime does, it follows symlinks such as /var/run, and creates a missing mount point.
func bindVolume(point string) error {
	volume, err := os.Stat("." + point)
	if err != nil {
		return err
	}
	if _, err := os.Stat(point); errors.Is(err, fs.ErrNotExist) {
		if err := makeMountPoint(point, volume.IsDir()); err != nil {
			return err
		}
	}
	return bind("."+point, point, unix.MS_REC)
}

func makeMountPoint(point string, isDir bool) error {
	if isDir {
		return os.MkdirAll(point, 0o755)
	}
	if err := os.MkdirAll(path.Dir(point), 0o755); err != nil {
		return err
	}
	file, err := os.OpenFile(point, os.O_CREATE|os.O_EXCL, 0o644) // O_EXCL never opens a FIFO or a device
	if err != nil {
		return err
	}
	return file.Close()
}

// IsSameFile reports whether both paths exist, and lead to the same file.
func IsSameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

// pivotBack makes the directory rootImage the root again, and leaves the other root at rootfs.StagingDir.
func pivotBack(rootImage int) error {
	if err := unix.Fchdir(rootImage); err != nil {
		return os.NewSyscallError("fchdir", err)
	}
	return os.NewSyscallError("pivot_root", unix.PivotRoot(".", "."+rootfs.StagingDir))
}

// bind uses mount(2), because gVisor cannot pivot into a mount from open_tree(2). The new mount inherits all flags.
func bind(source, target string, flags uintptr) error {
	return mount(source, target, unix.MS_BIND|flags)
}

func mount(source, target string, flags uintptr) error {
	if err := unix.Mount(source, target, "", flags, ""); err != nil {
		return &fs.PathError{Op: "mount", Path: target, Err: err}
	}
	return nil
}

// detach lazily unmounts all that is stacked on point, if anything.
func detach(point string) error {
	for {
		err := unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
			return nil
		}
		if err != nil {
			return &fs.PathError{Op: "umount", Path: point, Err: err}
		}
	}
}
