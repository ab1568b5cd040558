package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/layer"
)

// Names in a view's directory, and on its disk.
const (
	imageFile = "disk.img"
	spoolFile = "spool"
	diskDir   = "disk"
	baseDir   = "base"
	mergedDir = "merged"

	upperDir = "upper"
	workDir  = "work"
)

// mountTimeout limits the calls that access a base, which may be on a server.
const mountTimeout = 30 * time.Second

// directory is the directory of a view.
type directory struct {
	table mnt.Table
	path  string
}

func (d directory) join(name string) string { return filepath.Join(d.path, name) }

// openMount opens the root of the mount at name. It returns ErrNoView if nothing is mounted there.
func (d directory) openMount(name string) (*beneath.Dir, error) {
	dir, err := beneath.OpenRoot(d.join(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrNoView
	}
	if err != nil {
		return nil, err
	}
	info, err := d.table.Stat(dir)
	if err == nil && (!info.MountRoot || name == diskDir && info.Dev.Major != loop.Major) {
		err = ErrNoView
	}
	if err != nil {
		dir.Close()
		return nil, err
	}
	return dir, nil
}

// openDisk is the only way to the view's filesystem. Through the bare mount point, freezing it or shutting
// it down would hit the node's own.
func (d directory) openDisk() (*beneath.Dir, error) { return d.openMount(diskDir) }

// openUpper opens the upper directory, whose flock(2) orders the freezes of the view's filesystem.
func (d directory) openUpper() (*beneath.Dir, error) {
	disk, err := d.openDisk()
	if err != nil {
		return nil, err
	}
	defer disk.Close()
	return disk.Open(upperDir)
}

// isMounted reports whether something may be mounted at name.
func (d directory) isMounted(name string) bool {
	dir, err := d.openMount(name)
	dir.Close()
	return !errors.Is(err, ErrNoView)
}

// hasBase reports whether the view's base is the directory root. Any base matches the zero value.
func (d directory) hasBase(root mnt.DirInfo) bool {
	if root == (mnt.DirInfo{}) {
		return true
	}
	base, err := d.openMount(baseDir)
	if err != nil {
		return false
	}
	defer base.Close()
	info, err := d.table.Stat(base)
	return err == nil && info.Dev == root.Dev && info.Inode == root.Inode
}

// attach attaches a mount at name, and creates that directory. With a nil mount it does only the latter.
func (d directory) attach(mount mnt.Detached, name string) error {
	dir, err := beneath.OpenRoot(d.path)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Mkdir(name, 0o755); err != nil || mount == nil {
		return err
	}
	point, err := dir.OpenTarget(name)
	if err != nil {
		return err
	}
	defer point.Close()
	_, err = d.table.Attach(mount, point)
	return err
}

// unmount detaches the view's mounts at names. The kernel frees the loop device after the last of them, unless a
// process still has a file open.
func (d directory) unmount(ctx context.Context, threads *deadline.Budget, names ...string) error {
	_, err := deadline.Do(ctx, threads, mountTimeout, func() (none struct{}, err error) {
		dir, err := beneath.OpenRoot(d.path)
		if err != nil {
			return none, ignoreMissing(err)
		}
		defer dir.Close()
		for _, name := range names {
			if err := d.table.Unmount(dir, name, true); err != nil && !errors.Is(err, mnt.ErrNotMounted) {
				return none, err
			}
		}
		return none, nil
	}, nil, deadline.Key{Name: "view:" + d.path, Limit: 1})
	return err
}

// retireOverlay makes the view's overlay read-only, if it is mounted. Processes can keep using it after it has been
// replaced, and the next overlay would not see what they change in the upper directory.
func (v *view) retireOverlay(ctx context.Context) error {
	// A program that opens a file for each write leaves only short gaps.
	const attempts, interval = 200, 7 * time.Millisecond
	_, err := deadline.Do(ctx, v.store.cfg.Threads, mountTimeout, func() (none struct{}, err error) {
		merged, err := v.openMount(mergedDir)
		if err != nil {
			return none, err
		}
		defer merged.Close()
		for range attempts {
			if err = v.table.Reconfigure(merged, true); !errors.Is(err, mnt.ErrBusy) {
				break
			}
			time.Sleep(interval)
		}
		return none, err
	}, nil, deadline.Key{Name: "view:" + v.path, Limit: 1})
	switch {
	case errors.Is(err, ErrNoView):
		return nil
	case errors.Is(err, mnt.ErrBusy):
		return refuse(grant.CodeMountFailed, "a process has a file in it open for writing, or a deleted one open: close those, and the mount returns with its changes")
	}
	return err
}

// mountAll mounts the image unless it is mounted, then the base, then the overlay.
func (v *view) mountAll(ctx context.Context, lower lowerLayers) error {
	if !v.isMounted(diskDir) {
		disk, err := mountImage(ctx, v.table, v.join(imageFile))
		if err != nil {
			return err
		}
		defer disk.Close()
		if err := v.attach(disk, diskDir); err != nil {
			return err
		}
	}
	if err := v.attach(lower.base.Detached, baseDir); err != nil {
		return err
	}
	if lower.base.BeforeMount != nil {
		lower.base.BeforeMount(v.join(baseDir), lower.SnapshotDir)
	}
	merged, err := deadline.Do(ctx, v.store.cfg.Threads, mountTimeout, func() (mnt.Detached, error) { return v.newOverlay(lower.record) },
		mnt.Detached.Close, deadline.Key{Name: "view:" + v.path, Limit: 1})
	if err != nil {
		return err
	}
	defer merged.Close()
	return v.attach(merged, mergedDir)
}

// newOverlay returns a detached overlay of the view's layers.
func (d directory) newOverlay(rec record) (mnt.Detached, error) {
	disk, err := d.openDisk()
	if err != nil {
		return nil, err
	}
	defer disk.Close()
	if err := disk.Mkdir(upperDir, 0o755); err != nil {
		return nil, err
	}
	stack, err := d.openStack(rec)
	if err != nil {
		return nil, err
	}
	defer closeStack(stack)
	// Other bases are the agent's own directories, or images. Before Linux 6.8 the check reads the whole mount table.
	kind, _ := rec.Base.Kind.Info()
	if kind.OnClaim() {
		if err := d.checkBase(stack.Base); err != nil {
			return nil, err
		}
	}
	// The tenant may change the root later. Only the permissions on the claim keep applying.
	if _, err := os.Lstat(fdPath(disk) + "/" + workDir); errors.Is(err, fs.ErrNotExist) || kind.OnClaim() {
		if err := setRootAttributes(stack, rec.Owner); err != nil {
			return nil, err
		}
	}
	if err := disk.Mkdir(workDir, 0o700); err != nil {
		return nil, err
	}
	// Overlayfs creates files in its work directory when it is mounted, which must succeed although the tenant has
	// used every block and inode. Spare directories keep some of both.
	const spares = 8
	for i := range spares {
		if err := disk.Rmdir(fmt.Sprint("spare", i)); err != nil {
			return nil, err
		}
		defer func() { _ = disk.Mkdir(fmt.Sprint("spare", i), 0o700) }() // as many as fit
	}
	// Descriptors need no escaping, and keep the node's paths out of the tenant's mountinfo.
	lowerdir := fdPath(stack.Base)
	if stack.Snapshot != nil {
		lowerdir = fdPath(stack.Snapshot) + ":" + lowerdir
	}
	return d.table.Mount(mnt.Filesystem{Type: "overlay", Source: "cow", Options: []mnt.Option{
		{Key: "lowerdir", Value: lowerdir},
		{Key: "upperdir", Value: fdPath(stack.Upper)},
		{Key: "workdir", Value: fdPath(disk) + "/" + workDir},
		// Otherwise renaming a directory of the base fails with EXDEV.
		{Key: "redirect_dir", Value: "on"},
		// All files get one st_dev and stable inode numbers, by which gVisor and the search for uses identify them.
		{Key: "xino", Value: "on"},
		// Package layer reads the upper directory, which must therefore hold whole files under all their names.
		{Key: "index", Value: "off"},
		{Key: "metacopy", Value: "off"},
	}}, 0)
}

// setRootAttributes sets the attributes of the overlay's root, which are those of its upper directory. A fork
// has those of its origin. Any other root belongs to owner, unless the base's root restricts who may enter:
// then it restricts access in the same way.
func setRootAttributes(stack layer.Stack, owner grant.Owner) error {
	if stack.Snapshot != nil {
		return stack.CopyRoot()
	}
	const publicRead = unix.S_IROTH | unix.S_IXOTH
	var base unix.Stat_t
	if err := unix.Fstat(stack.Base.Fd(), &base); err != nil {
		return os.NewSyscallError("fstat", err)
	}
	upper := fdPath(stack.Upper)
	if base.Mode&publicRead == publicRead {
		return os.Chown(upper, owner.UID, owner.GID)
	}
	return errors.Join(os.Chown(upper, int(base.Uid), int(base.Gid)), os.Chmod(upper, fs.FileMode(base.Mode).Perm()))
}

// checkBase refuses a base that an overlay cannot show. Overlayfs reads its layers with the agent's credentials
// instead of the tenant's, and shows the mount points in them as empty.
func (d directory) checkBase(base *beneath.Dir) error {
	if errors.Is(unix.Access(fdPath(base), unix.R_OK|unix.X_OK), unix.EACCES) {
		return refuse(grant.CodeInvalidSource, "the storage does not let the agent read the source, which a copy-on-write mount needs: "+
			"make it readable by all users, or export it without root_squash")
	}
	children, err := d.table.Children(base)
	if err == nil && len(children) > 0 {
		return refuse(grant.CodeInvalidSource, "the source contains other mounts, which a copy-on-write mount cannot show: grant it ro, or name a directory without them")
	}
	return err
}

// openStack opens the layers of the mounted view.
func (d directory) openStack(rec record) (s layer.Stack, err error) {
	s.Upper, err = d.openUpper()
	if err == nil {
		s.Base, err = beneath.OpenRoot(d.join(baseDir))
	}
	if err == nil && rec.SnapshotDir != "" {
		s.Snapshot, err = beneath.OpenRoot(rec.SnapshotDir)
	}
	if err != nil {
		closeStack(s)
	}
	return s, err
}

func closeStack(s layer.Stack) {
	s.Upper.Close()
	s.Snapshot.Close()
	s.Base.Close()
}

// Probe reads the root directory of each layer of a view. It avoids the overlay, whose locks a writer can
// hold while a snapshot has it blocked. It may block indefinitely.
func (s *Store) Probe(podUID, target string) error {
	v := s.find(podUID, target)
	if v == nil {
		return ErrNoView
	}
	stack, err := v.openStack(v.current())
	if err != nil {
		return err
	}
	defer closeStack(stack)
	return errors.Join(mountcheck.ReadDir(stack.Upper), mountcheck.ReadDir(stack.Base))
}

// Diff reports how a mounted view differs from what it started with. It needs no Store, so it can run
// beside the agent. root is Settings.Root. Errors: ErrNoView.
func Diff(ctx context.Context, root, podUID, target string, report func(nodeview.Change) error) error {
	d := directory{table: &mnt.Kernel{}, path: filepath.Join(root, viewsDir, viewID(podUID, target))}
	rec, err := readRecord(d.path)
	if errors.Is(err, fs.ErrNotExist) || !d.isMounted(mergedDir) {
		return ErrNoView
	}
	if err != nil {
		return err
	}
	stack, err := d.openStack(rec)
	if err != nil {
		return err
	}
	defer closeStack(stack)
	return layer.Diff(ctx, stack, report)
}
