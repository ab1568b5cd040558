package storage

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path"
	"sync/atomic"
	"time"

	"github.com/datalayer/node-mounts/grant"
)

// cleanupTimeout limits the deletion of a partial file, which also runs after the writer's context has been canceled.
const cleanupTimeout = 2 * time.Second

// errNoLinks is the refusal of Dir.RequireLinks.
var errNoLinks error = &grant.Refusal{
	Code:    grant.CodeWorkspaceRefused,
	Message: "the shared volume has no hard links, which keep two nodes from writing one workspace: use NFS, CephFS or the like",
}

// dirWriter writes a file of a Dir under a partial name.
type dirWriter struct {
	ctx           context.Context //nolint:containedctx // io.Writer has no parameter for it
	dir           Dir
	name, partial string
	file          *os.File
	ended         bool // by Commit or Abort
}

// Create implements Storage.
func (d Dir) Create(ctx context.Context, name string) (Writer, error) {
	w := &dirWriter{ctx: ctx, dir: d, name: name, partial: name + "." + rand.Text()[:12] + PartialSuffix}
	// An abandoned call still opens the file, which would keep the volume busy. The call sets this once it has the file,
	// and Create when it fails. The second of the two deletes the file.
	var otherHasEnded atomic.Bool
	err := d.change(ctx, func(root *os.Root) (err error) {
		if err := makeParents(root, name); err != nil {
			return err
		}
		w.file, err = root.OpenFile(w.partial, os.O_WRONLY|os.O_CREATE|os.O_EXCL, fileMode)
		if err != nil {
			return err
		}
		if otherHasEnded.Swap(true) {
			return w.discard(root)
		}
		return nil
	})
	if err != nil {
		if otherHasEnded.Swap(true) {
			w.Abort()
		}
		return nil, err
	}
	return w, nil
}

// Write starts the writeback of p at once, because writing and writeback take similar times and can overlap.
func (w *dirWriter) Write(p []byte) (int, error) {
	return do(w.ctx, w.dir, func() (int, error) {
		n, err := w.file.Write(p)
		if err != nil {
			return n, ifStale(err)
		}
		startWriteback(w.file)
		return n, nil
	})
}

func (w *dirWriter) Commit() error {
	err := w.dir.run(w.ctx, func() error {
		syncErr := w.file.Sync()
		// It is closed first, because NFS would keep a deleted file that is still open under another name.
		closeErr := w.file.Close()
		return ifStale(errors.Join(syncErr, closeErr))
	})
	if err == nil {
		err = w.dir.change(w.ctx, w.publish)
	}
	if err != nil {
		w.Abort()
	}
	w.ended = true
	return err
}

// publish durably gives the file its name. It uses link(2), because NFS has no RENAME_NOREPLACE.
func (w *dirWriter) publish(root *os.Root) error {
	err := root.Link(w.partial, w.name)
	switch {
	case err == nil, isSameFile(root, w.partial, w.name, err):
		_ = root.Remove(w.partial) // or whoever deletes leftovers does
	case !lacksLinks(err):
		return ifStale(err)
	case w.dir.RequireLinks:
		return errNoLinks
	default:
		if err := renameIfFree(root, w.partial, w.name); err != nil {
			return err
		}
	}
	return syncDir(root, path.Dir(w.name))
}

// renameIfFree is not atomic, so it suits only writers that do not compete.
func renameIfFree(root *os.Root, from, to string) error {
	_, err := root.Lstat(to)
	if err == nil {
		return &fs.PathError{Op: "rename", Path: to, Err: fs.ErrExist}
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return root.Rename(from, to)
}

func (w *dirWriter) Abort() {
	if w.ended {
		return
	}
	w.ended = true
	ctx, cancel := context.WithTimeout(context.WithoutCancel(w.ctx), cleanupTimeout)
	defer cancel()
	// After an error, whoever deletes leftovers removes the file, and its finalizer closes it.
	_ = w.dir.change(ctx, w.discard)
}

func (w *dirWriter) discard(root *os.Root) error {
	w.file.Close()
	return root.Remove(w.partial)
}
