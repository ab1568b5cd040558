package cache

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// Discard deletes a directory that TempDir returned; "" is ignored. A failure is logged, and the
// next Open retries.
func (c *Cache) Discard(dir string) {
	if dir != "" {
		c.discard(context.Background(), dir)
	}
}

// removeGarbage deletes what an earlier agent left in jobs/, until the cache is closed.
func (c *Cache) removeGarbage(garbage []string) {
	for _, dir := range garbage {
		if c.ctx.Err() != nil {
			return
		}
		c.config.Log.Info("removing an unfinished or outdated cache entry", "dir", dir)
		c.discard(c.ctx, dir)
	}
}

func (c *Cache) discard(ctx context.Context, dir string) {
	err := panics.CatchAndLog(c.config.Log, func() error {
		// The rename out of ready/ must reach the disk before any deletion does. Otherwise a power
		// cut could bring back a persisted entry without some of its files.
		if hasMarker(dir) {
			for _, parent := range []string{readyDir, jobsDir} {
				if err := syncDir(c.path(parent)); err != nil {
					return fmt.Errorf("syncing the removal of the entry: %w", err)
				}
			}
		}
		return removeTree(ctx, dir)
	})
	if err != nil && ctx.Err() == nil {
		c.config.Log.Error("failed to remove a directory from the cache", "dir", dir, "error", err)
	}
}

// maxDepth is the number of nested directories that removeTree keeps open.
const maxDepth = 32

// removeTree is like os.RemoveAll for untrusted content. It fails at a mount point instead of
// deleting the mounted files, and needs a fixed number of descriptors at any depth. Modes do not
// matter, because root has CAP_DAC_OVERRIDE.
func removeTree(ctx context.Context, path string) error {
	parent, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer parent.Close()
	return new(remover).remove(ctx, int(parent.Fd()), filepath.Base(path), 0)
}

// remover deletes one tree. It moves directories at maxDepth to the top of the tree, and deletes
// them from there.
type remover struct {
	top   int      // descriptor of the tree's top directory
	moved []string // names in top that have yet to be deleted
}

func (r *remover) remove(ctx context.Context, parent int, name string, depth int) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	err := beneath.IgnoringEINTR(func() error { return unix.Unlinkat(parent, name, 0) })
	switch {
	case !errors.Is(err, unix.EISDIR): // it was a file, or cannot be removed
	case depth == maxDepth:
		moved := rand.Text()
		r.moved = append(r.moved, moved)
		err = beneath.IgnoringEINTR(func() error { return unix.Renameat(parent, name, r.top, moved) })
	default:
		if err := r.removeChildren(ctx, parent, name, depth); err != nil {
			return err
		}
		err = beneath.IgnoringEINTR(func() error { return unix.Unlinkat(parent, name, unix.AT_REMOVEDIR) })
	}
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return &os.PathError{Op: "remove", Path: name, Err: err}
	}
	return nil
}

func (r *remover) removeChildren(ctx context.Context, parent int, name string, depth int) error {
	var fd int
	err := beneath.IgnoringEINTR(func() (err error) {
		// RESOLVE_NO_XDEV also detects bind mounts, which st_dev does not.
		fd, err = unix.Openat2(parent, name, &unix.OpenHow{
			Flags: unix.O_RDONLY | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV | unix.RESOLVE_NO_SYMLINKS,
		})
		return err
	})
	if errors.Is(err, unix.EXDEV) {
		err = beneath.ErrMounted
	}
	if err != nil {
		return &os.PathError{Op: "remove", Path: name, Err: err}
	}
	dir := os.NewFile(uintptr(fd), name)
	defer dir.Close()
	if depth == 0 {
		r.top = fd
	}
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return err
	}
	for len(names) > 0 {
		if err := r.remove(ctx, fd, names[0], depth+1); err != nil {
			return err
		}
		names = names[1:]
		if depth == 0 {
			names = append(names, r.moved...)
			r.moved = nil
		}
	}
	return nil
}
