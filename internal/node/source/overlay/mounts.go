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
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// Names in a view's directory, and on its disk.
const (
	imageFile     = "disk.img"
	spoolFile     = "spool"
	saveSpoolFile = "save-spool"
	indexDir      = "index"
	diskDir       = "disk"
	baseDir       = "base"
	mergedDir     = "merged"

	idmappedDisk     = "idmapped-disk"
	idmappedSnapshot = "idmapped-snapshot"
	idmappedBase     = "idmapped-base"

	upperDir  = "upper"
	workDir   = "work"
	slackFile = "slack"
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

// statfs returns the zero value after an error.
func (d directory) statfs(name string) (st unix.Statfs_t) {
	_ = unix.Statfs(d.join(name), &st)
	return st
}

// isWritable reports whether the overlay is mounted, and has not been retired.
func (d directory) isWritable() bool {
	return d.isMounted(mergedDir) && d.statfs(mergedDir).Flags&unix.ST_RDONLY == 0
}

// hasBase reports whether the view's base is the root directory of mount, which is nil for an empty base.
func (d directory) hasBase(mount mnt.Detached) bool {
	if mount == nil {
		return true
	}
	want, wantErr := mnt.StatRoot(d.table, mount)
	got, err := d.statMount(baseDir)
	return errors.Join(wantErr, err) == nil && got.Dev == want.Dev && got.Inode == want.Inode
}

func (d directory) statMount(name string) (mnt.DirInfo, error) {
	dir, err := d.openMount(name)
	if err != nil {
		return mnt.DirInfo{}, err
	}
	defer dir.Close()
	return d.table.Stat(dir)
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
	// As in retireOverlay, the caller's lock must outlast the call.
	_, err := deadline.Do(context.WithoutCancel(ctx), threads, mountTimeout, func() (none struct{}, err error) {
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

func (v *view) unmountAll(ctx context.Context) error {
	return v.unmount(ctx, v.store.cfg.Threads, mergedDir, idmappedDisk, idmappedSnapshot, idmappedBase, baseDir, diskDir)
}

var errOverlayBusy = refuse(grant.CodeMountFailed, "a process has a file in it open for writing, or a deleted one open: close those, and the mount returns with its changes")

// retireOverlay makes the view's overlay read-only, if it is mounted. Processes can keep using it after it has been
// replaced, and the next overlay would not see what they change in the upper directory.
func (v *view) retireOverlay(ctx context.Context) error {
	// A program that opens a file for each write leaves only short gaps.
	const attempts, interval = 200, 7 * time.Millisecond
	// A canceled call would go on, and could make the overlay read-only after it has been given to the Pod again.
	_, err := deadline.Do(context.WithoutCancel(ctx), v.store.cfg.Threads, mountTimeout, func() (none struct{}, err error) {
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
		return errOverlayBusy
	}
	return err
}

// mountDisk mounts the image, unless it is mounted.
func (v *view) mountDisk(ctx context.Context) error {
	if v.isMounted(diskDir) {
		return nil
	}
	disk, err := mountImage(ctx, v.table, v.join(imageFile))
	if err != nil {
		return err
	}
	defer disk.Close()
	return v.attach(disk, diskDir)
}

// mountAll mounts the image, then the base, then the overlay.
func (v *view) mountAll(ctx context.Context, lower lowerLayers) error {
	if err := v.mountDisk(ctx); err != nil {
		return err
	}
	if err := v.attach(lower.base.Detached, baseDir); err != nil {
		return err
	}
	if lower.base.BeforeMount != nil {
		lower.base.BeforeMount(v.join(baseDir), lower.SnapshotDir)
	}
	merged, err := deadline.Do(ctx, v.store.cfg.Threads, mountTimeout, func() (mnt.Detached, error) { return v.newOverlay(lower) },
		mnt.Detached.Close, deadline.Key{Name: "view:" + v.path, Limit: 1})
	if err != nil {
		return err
	}
	defer merged.Close()
	return v.attach(merged, mergedDir)
}

// newOverlay returns a detached overlay of the view's layers.
func (d directory) newOverlay(lower lowerLayers) (mnt.Detached, error) {
	rec := lower.record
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
	if kind.OnSharedVolume() {
		if err := d.checkBase(stack.Base); err != nil {
			return nil, err
		}
	}
	// The tenant may change the root later. Only the permissions on the claim keep applying.
	if _, err := os.Lstat(fdPath(disk) + "/" + workDir); errors.Is(err, fs.ErrNotExist) || kind.OnSharedVolume() {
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
	layers := map[string]*beneath.Dir{idmappedDisk: disk, idmappedSnapshot: stack.Snapshot, idmappedBase: stack.Base}
	for name, dir := range layers {
		if lower.ids.IsZero() || dir == nil || name == idmappedBase && lower.base.Detached == nil {
			continue
		}
		if layers[name], err = d.attachIDMapped(dir, lower.ids, name); err != nil {
			return nil, err
		}
		defer layers[name].Close()
	}
	return d.mountOverlay(layers[idmappedDisk], layers[idmappedSnapshot], layers[idmappedBase])
}

// attachIDMapped attaches an idmapped mount of a layer at name, and opens it. Before Linux 6.15, overlayfs accepts
// no detached mount.
func (d directory) attachIDMapped(dir *beneath.Dir, ids mnt.IDMap, name string) (*beneath.Dir, error) {
	clone, err := d.table.Clone(dir, 0)
	if err != nil {
		return nil, err
	}
	defer clone.Close()
	if err := ids.ApplyToLayer(clone); err != nil {
		return nil, err
	}
	if err := d.attach(clone, name); err != nil {
		return nil, err
	}
	return clone.Root()
}

// mountOverlay returns a detached overlay. snapshot may be nil.
func (d directory) mountOverlay(disk, snapshot, base *beneath.Dir) (mnt.Detached, error) {
	// Descriptors need no escaping, and keep the node's paths out of the tenant's mountinfo.
	lowerdir := fdPath(base)
	if snapshot != nil {
		lowerdir = fdPath(snapshot) + ":" + lowerdir
	}
	return d.table.Mount(mnt.Filesystem{Type: "overlay", Source: "cow", Options: []mnt.Option{
		{Key: "lowerdir", Value: lowerdir},
		{Key: "upperdir", Value: fdPath(disk) + "/" + upperDir},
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
func (s *Store) Probe(podUID, id string) error {
	v := s.find(podUID, id)
	if v == nil {
		return ErrNoView
	}
	if w := v.saver.Load(); w != nil && w.update(nil).superseded != nil {
		return w.update(nil).superseded
	}
	stack, err := v.openStack(v.current())
	if err != nil {
		return err
	}
	defer closeStack(stack)
	return errors.Join(mountcheck.ReadDir(stack.Upper), mountcheck.ReadDir(stack.Base))
}
