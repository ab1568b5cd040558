//go:build linux

package layer

import (
	"context"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// leaveOut removes what has been created of a damaged entry, and hides what the lower layers have in its place. Their
// version is older or was deleted, and a user would take it for the saved one.
func (r *restorer) leaveOut(ctx context.Context, parent restoredDir, e *entry) error {
	if e.is(typeLost) && !e.loss.isOneEntry {
		return r.hideLostNames(ctx, parent, e)
	}
	if err := unix.Unlinkat(parent.fd, e.name(), 0); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	if e.covers == coversNothing {
		return nil
	}
	return r.addWhiteout(parent.fd, e.name())
}

// hideLostNames hides the names of the lower layers that a lost part of a directory may have had.
func (r *restorer) hideLostNames(ctx context.Context, dir restoredDir, lost *entry) error {
	isAllLost := lost.name() == "" && lost.loss.end == ""
	if isAllLost && dir.entry != nil { // the root cannot be opaque
		dir.entry.xattrs = append(dir.entry.xattrsWithout(xattrOpaque, xattrRedirect), xattr{xattrOpaque, "y"})
		return nil
	}
	at, err := r.position(ctx)
	if err != nil {
		return err
	}
	hide := func(name string) error {
		if !lost.loses(name) {
			return nil
		}
		err := r.addWhiteout(dir.fd, name)
		if errors.Is(err, unix.EEXIST) { // both lower layers have it
			return nil
		}
		return err
	}
	if err := eachName(r.Lower.Snapshot, at.snapshot, hide); err != nil {
		return err
	}
	return eachName(r.Lower.Base, at.base, hide)
}

// position returns that of the innermost open directory.
func (r *restorer) position(ctx context.Context) (at position, _ error) {
	var snapshot opener
	if r.Lower.Snapshot != nil {
		snapshot = newDirectory(r.Lower.Snapshot).open
	}
	for _, dir := range r.dirs.values[1:] {
		covered, err := snapshot.lookup(ctx, join(at.snapshot, dir.entry.name()))
		if err != nil {
			return at, err
		}
		at, err = at.enter(ctx, snapshot, dir.entry, covered)
		if err != nil {
			return at, err
		}
	}
	return at, nil
}

// eachName visits the names in a directory of a layer, if both exist.
func eachName(layer *beneath.Dir, key string, visit func(name string) error) error {
	if layer == nil || key == nowhere {
		return nil
	}
	fd, err := openat(layer.Fd(), pathOf(key), unix.O_RDONLY|unix.O_DIRECTORY)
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
			return fileError("list a lower layer", err)
		}
		for _, name := range names {
			if err := visit(name); err != nil {
				return err
			}
		}
	}
}
