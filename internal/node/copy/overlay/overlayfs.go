package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// newOverlay returns a detached overlay of the copy's layers. The image and the base must be mounted.
func (d directory) newOverlay(lower lowerLayers) (mnt.Detached, error) {
	disk, err := d.openDisk()
	if err != nil {
		return nil, err
	}
	defer disk.Close()
	if err := disk.Mkdir(upperDir, 0o755); err != nil {
		return nil, fmt.Errorf("creating the upper directory: %w", err)
	}
	if err := d.noteReader(lower.PinnedDir); err != nil {
		return nil, fmt.Errorf("noting the use of the forked checkpoint: %w", err)
	}
	stack, err := d.openStack(lower.Record)
	if err != nil {
		return nil, err
	}
	defer closeStack(stack)
	if err := d.prepareRoot(disk, stack, lower.Record); err != nil {
		return nil, err
	}
	if err := disk.Mkdir(workDir, 0o700); err != nil {
		return nil, fmt.Errorf("creating the work directory: %w", err)
	}
	defer createSpares(disk)
	if err := removeSpares(disk); err != nil {
		return nil, err
	}
	initLayer, err := d.createInitLayer(lower.base.InitLayer, stack.Base)
	if err != nil {
		return nil, fmt.Errorf("creating the init layer: %w", err)
	}
	defer initLayer.Close()
	if lower.ids.IsZero() {
		return d.mountOverlay(disk, stack.Pinned, stack.Snapshot, initLayer, stack.Base)
	}
	return d.mountIDMappedOverlay(disk, stack, initLayer, lower)
}

// createInitLayer returns nil if fill is nil. It reuses no earlier layer, which a power cut may have left incomplete.
func (d directory) createInitLayer(fill func(dir, base string) error, base *beneath.Dir) (*beneath.Dir, error) {
	if fill == nil {
		return nil, nil
	}
	dir := d.join(initLayerDir)
	if err := beneath.RemoveAll(d.path, initLayerDir); err != nil {
		return nil, err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	if err := fill(dir, fdPath(base)); err != nil {
		return nil, err
	}
	return beneath.OpenRoot(dir)
}

// prepareRoot checks the base, and sets the attributes of the overlay's root. It does the latter only before the first
// mount, because the tenant may change them. Only the permissions of a directory on the shared volume keep applying.
func (d directory) prepareRoot(disk *beneath.Dir, stack upperdir.Stack, rec Record) error {
	kind, _ := rec.Base.Kind.Info()
	onSharedVolume := kind.OnSharedVolume()
	// Other bases are the agent's own directories, or images. Before Linux 6.8 the check reads the whole mount table.
	if onSharedVolume {
		if err := d.checkBase(stack.Base); err != nil {
			return err
		}
	}
	_, err := os.Lstat(fdPath(disk) + "/" + workDir)
	isFirstMount := errors.Is(err, fs.ErrNotExist)
	if !isFirstMount && !onSharedVolume {
		return nil
	}
	if err := setRootAttributes(stack, rec.Owner); err != nil {
		return fmt.Errorf("setting the attributes of the copy's root: %w", err)
	}
	return nil
}

// spareDirs is the number of empty directories in the image that exist except while the overlay is being mounted.
// Overlayfs then creates files in its work directory, which must succeed although the tenant has used every other block
// and inode.
const spareDirs = 8

func removeSpares(disk *beneath.Dir) error {
	for i := range spareDirs {
		if err := disk.Rmdir(fmt.Sprint("spare", i)); err != nil {
			return fmt.Errorf("making room for the work directory: %w", err)
		}
	}
	return nil
}

// createSpares creates as many as fit.
func createSpares(disk *beneath.Dir) {
	for i := range spareDirs {
		_ = disk.Mkdir(fmt.Sprint("spare", i), 0o700)
	}
}

// mountIDMappedOverlay mounts the overlay of a Pod with a user namespace. An empty base needs no ID mapping.
func (d directory) mountIDMappedOverlay(disk *beneath.Dir, stack upperdir.Stack, initLayer *beneath.Dir, lower lowerLayers) (mnt.Detached, error) {
	mappedDisk, err := d.attachIDMapped(disk, lower.ids, idmappedDisk)
	if err != nil {
		return nil, err
	}
	defer mappedDisk.Close()
	layers := []*beneath.Dir{stack.Pinned, stack.Snapshot, initLayer}
	for i, name := range []string{idmappedPinned, idmappedSnapshot, idmappedInitLayer} {
		if layers[i] == nil {
			continue
		}
		layers[i], err = d.attachIDMapped(layers[i], lower.ids, name)
		if err != nil {
			return nil, err
		}
		defer layers[i].Close()
	}
	base := stack.Base
	if lower.base.Detached != nil {
		base, err = d.attachIDMappedBase(stack.Base, lower)
		if err != nil {
			return nil, err
		}
		defer base.Close()
	}
	return d.mountOverlay(mappedDisk, append(layers, base)...)
}

// attachIDMappedBase attaches an idmapped mount of the base, and opens it.
func (d directory) attachIDMappedBase(base *beneath.Dir, lower lowerLayers) (*beneath.Dir, error) {
	mapped, err := d.attachIDMapped(base, lower.ids, idmappedBase)
	if !errors.Is(err, mnt.ErrNotIDMappable) || lower.base.CloneLayers == nil {
		return mapped, err
	}
	clone, err := lower.base.CloneLayers(lower.ids)
	if err != nil {
		return nil, fmt.Errorf("mapping the IDs of the base's layers: %w", err)
	}
	defer clone.Close()
	if err := d.attach(clone, idmappedBase); err != nil {
		return nil, err
	}
	return clone.Root()
}

// attachIDMapped attaches an idmapped mount of a layer at name, and opens it. Before Linux 6.15, overlayfs accepts
// no detached mount.
func (d directory) attachIDMapped(dir *beneath.Dir, ids mnt.IDMap, name string) (*beneath.Dir, error) {
	clone, err := d.table.Clone(dir, 0)
	if err != nil {
		return nil, fmt.Errorf("cloning a layer for %s: %w", name, err)
	}
	defer clone.Close()
	if err := ids.ApplyToLayer(clone); err != nil {
		return nil, fmt.Errorf("mapping the IDs of %s: %w", name, err)
	}
	if err := d.attach(clone, name); err != nil {
		return nil, err
	}
	return clone.Root()
}

// mountOverlay returns a detached overlay. The lower layers are in order from the top, and those that are nil are left out.
func (d directory) mountOverlay(disk *beneath.Dir, lower ...*beneath.Dir) (mnt.Detached, error) {
	// Descriptors need no escaping, and keep the node's paths out of the tenant's mountinfo.
	var paths []string
	for _, dir := range lower {
		if dir != nil {
			paths = append(paths, fdPath(dir))
		}
	}
	return d.table.Mount(mnt.Filesystem{Type: "overlay", Source: "cow", Options: []mnt.Option{
		{Key: "lowerdir", Value: strings.Join(paths, ":")},
		{Key: "upperdir", Value: fdPath(disk) + "/" + upperDir},
		{Key: "workdir", Value: fdPath(disk) + "/" + workDir},
		// Otherwise renaming a directory of the base fails with EXDEV.
		{Key: "redirect_dir", Value: "on"},
		// The files get one st_dev and stable inode numbers, by which gVisor and the search for uses identify them. See
		// package procs for the exception.
		{Key: "xino", Value: "on"},
		// Package layer reads the upper directory, which must therefore hold whole files under all their names.
		{Key: "index", Value: "off"},
		{Key: "metacopy", Value: "off"},
	}}, 0)
}

// setRootAttributes sets the attributes of the overlay's root, which are those of its upper directory. A fork or a
// copy of a snapshot gets those of its origin. Any other root belongs to owner, unless the base's root restricts who may
// enter: then it restricts access in the same way.
func setRootAttributes(stack upperdir.Stack, owner grant.Owner) error {
	if stack.Pinned != nil || stack.Snapshot != nil {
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
	if err := os.Chown(upper, int(base.Uid), int(base.Gid)); err != nil {
		return err
	}
	return os.Chmod(upper, fs.FileMode(base.Mode).Perm())
}

// checkBase refuses a base that an overlay cannot show. Overlayfs reads its layers with the agent's credentials
// instead of the tenant's, and shows the mount points in them as empty.
func (d directory) checkBase(base *beneath.Dir) error {
	if err := unix.Access(fdPath(base), unix.R_OK|unix.X_OK); errors.Is(err, unix.EACCES) {
		return refuse(grant.CodeInvalidSource, "the storage does not let the agent read the source, which a copy-on-write mount needs: "+
			"make it readable by all users, or export it without root_squash")
	}
	children, err := d.table.Children(base)
	if err != nil {
		return fmt.Errorf("looking for mounts in the base: %w", err)
	}
	if len(children) > 0 {
		return refuse(grant.CodeInvalidSource, "the source contains other mounts, which a copy-on-write mount cannot show: grant it ro, or name a directory without them")
	}
	return nil
}
