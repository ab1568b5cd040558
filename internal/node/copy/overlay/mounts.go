package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// The names in a copy's directory.
const (
	imageFile     = "disk.img"
	saveSpoolFile = "save-spool"
	indexDir      = "index"
	diskDir       = "disk"
	baseDir       = "base"
	initLayerDir  = "init-layer"
	mergedDir     = "merged"

	idmappedDisk      = "idmapped-disk"
	idmappedPinned    = "idmapped-pinned"
	idmappedSnapshot  = "idmapped-snapshot"
	idmappedInitLayer = "idmapped-init-layer"
	idmappedBase      = "idmapped-base"
)

// The names in the root of a copy's image.
const (
	upperDir  = "upper"
	workDir   = "work"
	slackFile = "slack"
)

// mountTimeout limits the calls that access a base, which may be on a server.
const mountTimeout = 30 * time.Second

// directory provides the operations on the files and mounts in a copy's directory.
type directory struct {
	table   mnt.Table
	threads *deadline.Budget
	path    string
}

func (d directory) join(names ...string) string {
	return filepath.Join(d.path, filepath.Join(names...))
}

// imageSize returns the bytes that the copy has on the node's disk.
func (d directory) imageSize() int64 { return sizeOf(d.join(imageFile)) }

// sizeOf returns 0 after an error.
func sizeOf(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// openMount opens the root of the mount at name. It returns ErrNoCopy if nothing is mounted there.
func (d directory) openMount(name string) (*beneath.Dir, error) {
	dir, err := beneath.OpenRoot(d.join(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrNoCopy
	}
	if err != nil {
		return nil, fmt.Errorf("opening the copy's %s: %w", name, err)
	}
	info, err := d.table.Stat(dir)
	if err != nil {
		dir.Close()
		return nil, fmt.Errorf("inspecting the copy's %s: %w", name, err)
	}
	isForeignDisk := name == diskDir && info.Dev.Major != loop.Major
	if !info.MountRoot || isForeignDisk {
		dir.Close()
		return nil, ErrNoCopy
	}
	return dir, nil
}

// openDisk is the only way to the copy's filesystem. Through the bare mount point, freezing it or shutting it down would
// hit the node's own.
func (d directory) openDisk() (*beneath.Dir, error) { return d.openMount(diskDir) }

// openUpper opens the upper directory, whose flock(2) orders the freezes of the copy's filesystem.
func (d directory) openUpper() (*beneath.Dir, error) {
	disk, err := d.openDisk()
	if err != nil {
		return nil, err
	}
	defer disk.Close()
	upper, err := disk.Open(upperDir)
	if err != nil {
		return nil, fmt.Errorf("opening the copy's upper directory: %w", err)
	}
	return upper, nil
}

// isMounted reports whether something is mounted at name. It also returns true after an error.
func (d directory) isMounted(name string) bool {
	dir, err := d.openMount(name)
	dir.Close()
	return !errors.Is(err, ErrNoCopy)
}

// IsMounted reports whether the copy's overlay is mounted on the node. After a reboot or CutOff, it is not.
func (c *Copy) IsMounted() bool { return c.isMounted(mergedDir) }

// statfs returns the zero value after an error.
func (d directory) statfs(name string) (st unix.Statfs_t) {
	_ = unix.Statfs(d.join(name), &st)
	return st
}

// isWritable reports whether the overlay is mounted, and has not been made read-only.
func (d directory) isWritable() bool {
	return d.isMounted(mergedDir) && d.statfs(mergedDir).Flags&unix.ST_RDONLY == 0
}

// hasBase reports whether the copy's base is the root directory of mount, which is nil for an empty base.
func (d directory) hasBase(mount mnt.Detached) bool {
	if mount == nil {
		return true
	}
	want, err := mnt.StatRoot(d.table, mount)
	if err != nil {
		return false
	}
	got, err := d.statMount(baseDir)
	if err != nil {
		return false
	}
	return got.Dev == want.Dev && got.Inode == want.Inode
}

func (d directory) statMount(name string) (mnt.DirInfo, error) {
	dir, err := d.openMount(name)
	if err != nil {
		return mnt.DirInfo{}, err
	}
	defer dir.Close()
	return d.table.Stat(dir)
}

// makeMountPoint creates the directory name, unless it exists.
func (d directory) makeMountPoint(name string) error {
	dir, err := beneath.OpenRoot(d.path)
	if err != nil {
		return fmt.Errorf("opening the copy's directory: %w", err)
	}
	defer dir.Close()
	if err := dir.Mkdir(name, 0o755); err != nil {
		return fmt.Errorf("creating the copy's %s: %w", name, err)
	}
	return nil
}

// attach attaches a mount at name, and creates that directory if necessary.
func (d directory) attach(mount mnt.Detached, name string) error {
	if err := d.makeMountPoint(name); err != nil {
		return err
	}
	dir, err := beneath.OpenRoot(d.path)
	if err != nil {
		return fmt.Errorf("opening the copy's directory: %w", err)
	}
	defer dir.Close()
	point, err := dir.OpenTarget(name)
	if err != nil {
		return fmt.Errorf("opening the mount point of the copy's %s: %w", name, err)
	}
	defer point.Close()
	if _, err := d.table.Attach(mount, point); err != nil {
		return fmt.Errorf("attaching the copy's %s: %w", name, err)
	}
	return nil
}

// budgetKey lets a copy have one hung call on its mounts. Until that returns, further ones fail.
func (d directory) budgetKey() deadline.Key { return deadline.Key{Name: "copy:" + d.path, Limit: 1} }

// changeMounts runs a call that may hang, and waits for it even if ctx is canceled. A call that went on after its caller
// had unlocked the copy could change mounts that the Pod has been given again.
func (d directory) changeMounts(ctx context.Context, call func() error) error {
	_, err := deadline.Do(context.WithoutCancel(ctx), d.threads, mountTimeout, func() (struct{}, error) { return struct{}{}, call() }, nil, d.budgetKey())
	return err
}

// unmount detaches the copy's mounts at names. The kernel frees the loop device after the last of them, unless a
// process still has a file open.
func (d directory) unmount(ctx context.Context, names ...string) error {
	return d.changeMounts(ctx, func() error {
		dir, err := beneath.OpenRoot(d.path)
		if err != nil {
			return ignoreMissing(fmt.Errorf("opening the copy's directory: %w", err))
		}
		defer dir.Close()
		for _, name := range names {
			err := d.table.Unmount(dir, name, true)
			if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
				return fmt.Errorf("unmounting the copy's %s: %w", name, err)
			}
		}
		return nil
	})
}

func (d directory) unmountAll(ctx context.Context) error {
	return d.unmount(ctx, overlayAnd(baseDir, diskDir)...)
}

// overlayAnd returns the names of the mounts that exist only for the overlay, itself first, followed by others.
func overlayAnd(others ...string) []string {
	return append([]string{mergedDir, idmappedDisk, idmappedPinned, idmappedSnapshot, idmappedInitLayer, idmappedBase}, others...)
}

// MakeReadOnly makes the copy's overlay read-only in every mount of it, if it is mounted. Afterwards the kernel
// acknowledges no write, until Remount. Errors: ErrBusy.
func (c *Copy) MakeReadOnly(ctx context.Context) error {
	err := c.changeMounts(ctx, c.reconfigureReadOnly)
	switch {
	case err == nil, errors.Is(err, ErrNoCopy):
		return nil
	case errors.Is(err, mnt.ErrBusy):
		return ErrBusy
	}
	return fmt.Errorf("making the copy read-only: %w", err)
}

func (d directory) reconfigureReadOnly() error {
	// A program that opens a file for each write leaves only short gaps.
	const attempts, interval = 200, 7 * time.Millisecond
	merged, err := d.openMount(mergedDir)
	if err != nil {
		return err
	}
	defer merged.Close()
	for range attempts {
		err = d.table.Reconfigure(merged, true)
		if !errors.Is(err, mnt.ErrBusy) {
			break
		}
		time.Sleep(interval)
	}
	return err
}

// mountDisk mounts the image, unless it is mounted.
func (d directory) mountDisk(ctx context.Context) error {
	if d.isMounted(diskDir) {
		return nil
	}
	onError := "remount-ro"
	if d.HasFailed() { // no overlay writes to it, and each read of the damage would shut it down again
		onError = "continue"
	}
	disk, err := mountImage(ctx, d.table, d.join(imageFile), onError)
	if err != nil {
		return err
	}
	defer disk.Close()
	return d.attach(disk, diskDir)
}

// mountBase attaches the base. An empty base is a bare directory.
func (d directory) mountBase(base Base) error {
	if base.Detached == nil {
		return d.makeMountPoint(baseDir)
	}
	return d.attach(base.Detached, baseDir)
}

// mountAll mounts the image, then the base, then the overlay.
func (c *Copy) mountAll(ctx context.Context, lower lowerLayers) error {
	if err := c.mountDisk(ctx); err != nil {
		return err
	}
	if err := c.mountBase(lower.base); err != nil {
		return err
	}
	if lower.base.BeforeMount != nil {
		lower.base.BeforeMount(c.join(baseDir), lower.SnapshotDir)
	}
	merged, err := deadline.Do(ctx, c.threads, mountTimeout, func() (mnt.Detached, error) { return c.newOverlay(lower) }, mnt.Detached.Close, c.budgetKey())
	if err != nil {
		return fmt.Errorf("mounting the copy's overlay: %w", err)
	}
	defer merged.Close()
	if err := c.prepareFiles(ctx, merged, lower); err != nil {
		return fmt.Errorf("opening the copy's overlay: %w", err)
	}
	return c.attach(merged, mergedDir)
}

// prepareFiles copies files up, and sets the copy's warning. No Pod has the overlay yet.
func (c *Copy) prepareFiles(ctx context.Context, merged mnt.Detached, lower lowerLayers) error {
	dir, err := merged.Root()
	if err != nil {
		return err
	}
	defer dir.Close()
	root, err := os.OpenRoot(fdPath(dir))
	if err != nil {
		return err
	}
	defer root.Close()
	c.warning = c.copyUp(ctx, root, lower.Record)
	if lower.base.Warn != nil {
		c.warning = strings.Trim(c.warning+"; "+lower.base.Warn(c.join(baseDir), root), "; ")
	}
	return nil
}
