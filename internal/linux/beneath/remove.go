package beneath

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// maxRemovalDepth is the number of nested directories that a removal keeps open.
const maxRemovalDepth = 16

// RemoveAll recursively removes rel inside the directory root, whose path is trusted. A missing entry is not an error.
func RemoveAll(root, rel string) error {
	d, err := OpenRoot(root)
	if err != nil {
		return ignoreMissing(err)
	}
	defer d.Close()
	return d.RemoveAll(context.Background(), rel)
}

// RemoveAll removes rel inside d, with all beneath it. A missing entry is not an error.
//
// Unlike os.RemoveAll, it is safe for a tenant's tree: its descriptors and memory are the same at any depth and width,
// and it returns ErrMounted at a mount point instead of deleting the mounted files. It also removes the caller's
// directories that lack permissions. After an error, some of the remaining directories may have moved within rel.
func (d *Dir) RemoveAll(ctx context.Context, rel string) error {
	parent, name, err := d.openParent(rel)
	if err != nil {
		return ignoreMissing(err)
	}
	defer parent.Close()
	r := remover{prefix: rand.Text()}
	return d.pathError("remove", rel, r.remove(ctx, parent.fd, name, 0))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// remover deletes one tree. It moves directories at maxRemovalDepth to the top of the tree, and deletes them from there.
type remover struct {
	top int // the descriptor of the tree's top directory
	// The name of a moved directory is the random prefix and a number below moved.
	prefix string
	moved  int
}

func (r *remover) movedName(number int) string { return r.prefix + strconv.Itoa(number) }

func (r *remover) remove(ctx context.Context, parent int, name string, depth int) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	err := IgnoringEINTR(func() error { return unix.Unlinkat(parent, name, 0) })
	if !errors.Is(err, unix.EISDIR) {
		return ignoreMissing(err)
	}
	dir, err := openForRemoval(parent, name)
	if err != nil {
		return ignoreMissing(err)
	}
	defer dir.Close()
	switch depth {
	case maxRemovalDepth:
		movedName := r.movedName(r.moved)
		r.moved++
		return IgnoringEINTR(func() error { return unix.Renameat(parent, name, r.top, movedName) })
	case 0:
		err = r.emptyTop(ctx, dir)
	default:
		err = r.empty(ctx, dir, depth)
	}
	if err == nil {
		err = IgnoringEINTR(func() error { return unix.Unlinkat(parent, name, unix.AT_REMOVEDIR) })
	}
	return ignoreMissing(err)
}

func (r *remover) emptyTop(ctx context.Context, dir *os.File) error {
	r.top = int(dir.Fd())
	err := r.empty(ctx, dir, 0)
	for number := 0; number < r.moved && err == nil; number++ {
		err = r.remove(ctx, r.top, r.movedName(number), 1)
	}
	return err
}

func (r *remover) empty(ctx context.Context, dir *os.File, depth int) error {
	const batchSize = 1024
	for {
		names, err := dir.Readdirnames(batchSize)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := r.remove(ctx, int(dir.Fd()), name, depth+1); err != nil {
				return err
			}
		}
	}
}

// openForRemoval opens a subdirectory, and gives its owner the permissions to empty it or to move it.
func openForRemoval(parent int, name string) (*os.File, error) {
	dir, err := (&Dir{fd: parent}).OpenTarget(name)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	var stat unix.Stat_t
	if err := unix.Fstat(dir.fd, &stat); err == nil && stat.Mode&unix.S_IRWXU != unix.S_IRWXU {
		_ = dir.chmod(unix.S_IRWXU) // if the permissions are needed, the next call reports that
	}
	return dir.Reopen()
}
