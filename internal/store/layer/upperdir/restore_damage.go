//go:build linux

package upperdir

import (
	"context"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// leaveOut removes what has been created of a damaged entry, and hides what the lower layers have in its place. Their
// version is older or was deleted, and a user would take it for the saved one.
func (r *restorer) leaveOut(ctx context.Context, parent restoredDir, e *format.Entry) error {
	if e.Is(format.TypeLost) && !e.Loss.IsOneEntry {
		return r.hideLostNames(ctx, parent, e)
	}
	if err := unix.Unlinkat(parent.fd, e.Name(), 0); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	if e.Covers == format.CoversNothing {
		return nil
	}
	return r.addWhiteout(parent.fd, e.Name())
}

// hideLostNames hides the names of the lower layers that a lost part of a directory may have contained.
func (r *restorer) hideLostNames(ctx context.Context, dir restoredDir, lost *format.Entry) error {
	isAllLost := lost.Name() == "" && lost.Loss.End == ""
	if isAllLost && dir.entry != nil { // the root cannot be opaque
		dir.entry.Xattrs = append(dir.entry.XattrsWithout(format.XattrOpaque, format.XattrRedirect), format.Xattr{Name: format.XattrOpaque, Value: "y"})
		return nil
	}
	at, err := r.position(ctx)
	if err != nil {
		return err
	}
	hide := func(name string) error {
		if !lost.Loses(name) {
			return nil
		}
		err := r.addWhiteout(dir.fd, name)
		if errors.Is(err, unix.EEXIST) { // several lower layers contain it
			return nil
		}
		return err
	}
	if err := eachName(r.stack.Pinned, at.pinned, hide); err != nil {
		return err
	}
	if err := eachName(r.stack.Snapshot, at.Snapshot, hide); err != nil {
		return err
	}
	return eachName(r.stack.Base, at.Base, hide)
}

// position returns that of the innermost unfinished directory.
func (r *restorer) position(ctx context.Context) (at position, err error) {
	lower := newLowerLayers(r.stack)
	for _, dir := range r.dirs.Values {
		if at, err = lower.enter(ctx, at, dir); err != nil {
			return at, err
		}
	}
	return at, nil
}

// eachName visits the names in a directory of a layer, if both exist.
func eachName(lower *beneath.Dir, key string, visit func(name string) error) error {
	if lower == nil || key == format.Nowhere {
		return nil
	}
	fd, err := openat(lower.Fd(), format.PathOf(key), unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return ignoreVanished(err)
	}
	dir := os.NewFile(uintptr(fd), "")
	defer dir.Close()
	for {
		names, err := dir.Readdirnames(1024)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return format.FileError("list a lower layer", err)
		}
		for _, name := range names {
			if err := visit(name); err != nil {
				return err
			}
		}
	}
}
