package generations

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/layer"
)

// Files is the storage of one workspace or snapshot.
type Files interface {
	// Create durably stores what write writes, under the name that it returns. Until then the file has the name temp,
	// and deleting that makes Create fail. If write writes nothing, nothing is created. Errors: fs.ErrExist.
	Create(temp string, write func(io.Writer) (name string, err error)) error
	// Open returns a file without its Digest.
	Open(name string) (_ layer.File, closeFile func(), _ error)
	// List may be outdated, but is not older than the caller's last change.
	List() ([]string, error)
	Delete(name string) error
}

// Dir implements Files for a directory on the shared volume. An error with a code of its own is a *grant.Refusal.
type Dir struct {
	OpenRoot func() (*os.Root, error)
	// Do, unless it is nil, runs each call that can hang, and may abandon it. An abandoned call keeps using its
	// buffer, so that must not be reused after an error.
	Do func(call func() error) error
	// Replace makes Create replace an existing file, instead of failing. The storage then needs no hard links.
	Replace bool
	// MaxBytes limits each file that Create writes, unless it is 0.
	MaxBytes int64
}

// do runs a call that can hang through d.Do. The result travels by a channel, because an abandoned call still returns.
func do[T any](d Dir, call func() (T, error)) (none T, _ error) {
	result := make(chan T, 1)
	err := d.run(func() error {
		value, err := call()
		result <- value
		return err
	})
	if err != nil {
		return none, err
	}
	return <-result, nil
}

// run is do for a call without a result.
func (d Dir) run(call func() error) error {
	var err error
	if d.Do == nil {
		err = call()
	} else {
		err = d.Do(call)
	}
	// The cause is not wrapped, or callers would take it for a full disk of the node.
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return &grant.Refusal{Code: grant.CodeNoSpace, Message: "the shared volume is full: delete other snapshots or files, or expand the claim"}
	}
	return err
}

// inRoot is do for a call on the directory.
func inRoot[T any](d Dir, call func(*os.Root) (T, error)) (T, error) {
	return do(d, func() (none T, _ error) {
		root, err := d.OpenRoot()
		if err != nil {
			return none, err
		}
		defer root.Close()
		return call(root)
	})
}

// List implements Files.
func (d Dir) List() ([]string, error) {
	return inRoot(d, func(root *os.Root) ([]string, error) {
		dir, err := root.Open(".")
		if err != nil {
			return nil, err
		}
		defer dir.Close()
		// NFS caches a listing, and that a name is missing, until it sees new attributes of the directory.
		_ = unix.Statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_CTIME|unix.STATX_MTIME, &unix.Statx_t{})
		return dir.Readdirnames(0)
	})
}

// Delete implements Files.
func (d Dir) Delete(name string) error {
	_, err := inRoot(d, func(root *os.Root) (any, error) { return nil, root.Remove(name) })
	return err
}

// Open implements Files.
func (d Dir) Open(name string) (layer.File, func(), error) {
	f, err := inRoot(d, func(root *os.Root) (*file, error) {
		f, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return nil, err
		}
		size, err := f.Seek(0, io.SeekEnd)
		if err != nil {
			f.Close()
			return nil, err
		}
		return &file{dir: d, file: f, size: size}, nil
	})
	if err != nil {
		return layer.File{}, nil, err
	}
	return layer.File{ReaderAt: f, Size: f.size}, f.close, nil
}

// Create implements Files.
func (d Dir) Create(temp string, write func(io.Writer) (string, error)) error {
	f := &file{dir: d, name: temp}
	name, err := write(f)
	if wroteNothing := f.file == nil; wroteNothing {
		return err
	}
	if err != nil {
		f.abandon()
		return err
	}
	if err := f.complete(name); err != nil {
		f.abandon()
		return err
	}
	return nil
}

// publish durably gives the file temp its final name.
func (d Dir) publish(root *os.Root, temp, name string) error {
	rename := renameExclusively
	if d.Replace {
		rename = (*os.Root).Rename
	}
	if err := rename(root, temp, name); err != nil {
		return err
	}
	dir, err := root.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Sync(); !errors.Is(err, unix.EINVAL) { // SMB cannot sync a directory
		return err
	}
	return nil
}

// renameExclusively fails if name exists. It uses link(2), because NFS has no RENAME_NOREPLACE.
func renameExclusively(root *os.Root, temp, name string) error {
	err := root.Link(temp, name)
	if errors.Is(err, unix.EPERM) || errors.Is(err, errors.ErrUnsupported) {
		return &grant.Refusal{Code: grant.CodeWorkspaceRefused, Message: "the shared volume has no hard links, which keep two nodes from writing one workspace: use NFS, CephFS or the like"}
	}
	// NFS repeats a request whose response was lost, and the repetition fails although the link is ours.
	if err != nil && !isSameFile(root, temp, name) {
		return err
	}
	_ = root.Remove(temp) // or the next writer does
	return nil
}

func isSameFile(root *os.Root, a, b string) bool {
	first, errA := root.Lstat(a)
	second, errB := root.Lstat(b)
	return errA == nil && errB == nil && os.SameFile(first, second)
}

// file is a file of a Dir, open for reading or being created. In the latter case, its first write creates it.
type file struct {
	dir  Dir
	name string
	file *os.File
	// size is how many bytes the file has, and synced how many of them are durable.
	size, synced int64
}

// close does not wait, because close(2) can block too.
func (f *file) close() { go f.file.Close() }

// complete syncs a new file, and gives it its final name.
func (f *file) complete(name string) error {
	err := f.dir.run(func() error {
		syncErr := f.file.Sync()
		// It is closed first, because NFS would keep a deleted file that is still open under another name.
		closeErr := f.file.Close()
		return errors.Join(syncErr, closeErr)
	})
	if err != nil {
		return err
	}
	_, err = inRoot(f.dir, func(root *os.Root) (any, error) { return nil, f.dir.publish(root, f.name, name) })
	return err
}

// abandon deletes a new file that could not be completed.
func (f *file) abandon() {
	f.close()
	_ = f.dir.Delete(f.name) // or the next writer does
}

func (f *file) ReadAt(p []byte, offset int64) (int, error) {
	return do(f.dir, func() (int, error) { return f.file.ReadAt(p, offset) })
}

// Write starts the writeback of p at once, because writing and writeback take similar times and can overlap.
func (f *file) Write(p []byte) (int, error) {
	const syncInterval = 256 << 20 // so that each sync fits into the timeout of one call
	if limit := f.dir.MaxBytes; limit > 0 && f.size+int64(len(p)) > limit {
		return 0, &grant.Refusal{Code: grant.CodeLimitExceeded, Message: fmt.Sprintf("the snapshot has more than %d bytes", limit)}
	}
	if f.file == nil {
		created, err := inRoot(f.dir, func(root *os.Root) (*os.File, error) {
			_ = root.Remove(f.name) // an earlier attempt may still write to it
			return root.OpenFile(f.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		})
		if err != nil {
			return 0, err
		}
		f.file = created
	}
	f.size += int64(len(p))
	mustSync := f.size-f.synced >= syncInterval
	if mustSync {
		f.synced = f.size
	}
	return do(f.dir, func() (int, error) {
		n, err := f.file.Write(p)
		if err != nil {
			return n, err
		}
		if mustSync {
			return n, f.file.Sync()
		}
		_ = unix.SyncFileRange(int(f.file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE) // the next sync reports any error
		return n, nil
	})
}
