// Package beneath opens directories that are guaranteed to be inside a root directory, and creates
// home folders there.
//
// A Dir is a file descriptor, not a path: once opened it refers to one inode, and no rename or
// symlink swap can redirect it. Only this package can construct a Dir, so an unchecked path cannot
// reach a mount call. Paths are resolved by openat2(2) with RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS |
// RESOLVE_NO_MAGICLINKS. RESOLVE_BENEATH still allows "a/../b", so ValidatePath rejects ".."
// components before the system call.
//
// Every call in this package may access user storage, and may therefore block forever on a dead
// server. Callers must apply a timeout (see package deadline).
package beneath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// ErrEscapes is returned for a path that could resolve outside its root: it is malformed, contains
// "..", or traverses a symlink.
var ErrEscapes = errors.New("path escapes its root or traverses a symbolic link")

// ErrMounted is returned by OpenTarget if the path is a mount point or crosses one.
var ErrMounted = errors.New("already a mount point")

const resolveBeneath = unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_MAGICLINKS

// Dir is an O_PATH file descriptor of a directory that was inside a root when it was opened. The
// zero value is unusable. Close a Dir as soon as the mount call is done: an open descriptor inside
// a mount makes unmounting it fail with EBUSY.
type Dir struct {
	fd           int
	path         string
	firstCreated string
}

// OpenRoot opens a root directory against which other paths are resolved. p comes from trusted
// configuration, so symlinks in it are followed.
func OpenRoot(p string) (*Dir, error) {
	fd, err := retry(func() (int, error) {
		return unix.Open(p, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	})
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: p, Err: err}
	}
	return &Dir{fd: fd, path: path.Clean(p)}, nil
}

// Open opens the directory rel inside d. It crosses mount points but follows no symlinks. Errors:
// ErrEscapes, fs.ErrNotExist, unix.ENOTDIR.
func (d *Dir) Open(rel string) (*Dir, error) { return d.open(rel, 0) }

// OpenTarget opens the directory rel inside d for use as a mount point. It returns ErrMounted if
// rel or one of its parents is already a mount point (EXDEV from RESOLVE_NO_XDEV), so that mounts
// are never stacked.
func (d *Dir) OpenTarget(rel string) (*Dir, error) {
	t, err := d.open(rel, unix.RESOLVE_NO_XDEV)
	if errors.Is(err, unix.EXDEV) {
		return nil, &fs.PathError{Op: "openat2", Path: path.Join(d.path, rel), Err: ErrMounted}
	}
	return t, err
}

func (d *Dir) open(rel string, resolve uint64) (*Dir, error) {
	full := path.Join(d.path, rel)
	if err := ValidatePath(rel); err != nil {
		return nil, &fs.PathError{Op: "openat2", Path: full, Err: err}
	}
	fd, err := retry(func() (int, error) {
		return unix.Openat2(d.fd, rel, &unix.OpenHow{
			Flags:   unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
			Resolve: resolveBeneath | resolve,
		})
	})
	if err == nil {
		return &Dir{fd: fd, path: full}, nil
	}
	// EXDEV means that the path left the root, unless the caller has forbidden mount points too.
	mayCrossMounts := resolve&unix.RESOLVE_NO_XDEV == 0
	leftRoot := mayCrossMounts && errors.Is(err, unix.EXDEV)
	metSymlink := errors.Is(err, unix.ELOOP)
	if leftRoot || metSymlink {
		err = fmt.Errorf("%w (%w)", ErrEscapes, err)
	}
	return nil, &fs.PathError{Op: "openat2", Path: full, Err: err}
}

// Close closes the descriptor. It may be called repeatedly, and on a nil Dir.
func (d *Dir) Close() {
	if d != nil && d.fd >= 0 {
		_ = unix.Close(d.fd)
		d.fd = -1
	}
}

// Dup returns a new Dir with a duplicate of d's descriptor.
func (d *Dir) Dup() (*Dir, error) {
	fd, err := unix.FcntlInt(uintptr(d.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "dup", Path: d.path, Err: err}
	}
	return &Dir{fd: fd, path: d.path}, nil
}

// Fd returns the O_PATH descriptor, which d continues to own.
func (d *Dir) Fd() int { return d.fd }

// Path returns the path by which d was opened, for use in messages and fakes. It may refer to
// another directory by now: never resolve it again.
func (d *Dir) Path() string { return d.path }

// FirstCreated returns the topmost directory that Create created while opening d, relative to the
// root. It is "" if the whole path already existed.
func (d *Dir) FirstCreated() string { return d.firstCreated }

// ReadDirNames returns up to limit entry names of the directory, unsorted. It blocks if the storage
// is unresponsive.
func (d *Dir) ReadDirNames(limit int) ([]string, error) {
	f, err := d.Reopen()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.Readdirnames(limit)
}

// Reopen opens d for reading, ioctl(2) and flock(2), which an O_PATH descriptor does not allow.
func (d *Dir) Reopen() (*os.File, error) {
	fd, err := retry(func() (int, error) {
		return unix.Openat(d.fd, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	})
	if err != nil {
		return nil, d.pathError("openat", "", err)
	}
	return os.NewFile(uintptr(fd), d.path), nil
}

// Mkdir creates the directory rel inside d, and any missing parents, with exactly the given mode
// regardless of the umask. Existing directories are not modified. It never creates a directory on
// another mount, and returns ErrMounted instead.
func (d *Dir) Mkdir(rel string, mode uint32) error {
	if parent := path.Dir(rel); parent != "." && ValidatePath(rel) == nil {
		if err := d.Mkdir(parent, mode); err != nil {
			return err
		}
	}
	parent, name, err := d.openParent(rel)
	if err != nil {
		return err
	}
	defer parent.Close()
	err = IgnoringEINTR(func() error { return unix.Mkdirat(parent.fd, name, mode) })
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	if err != nil {
		return &fs.PathError{Op: "mkdirat", Path: path.Join(d.path, rel), Err: err}
	}
	sub, err := parent.Open(name)
	if err != nil {
		return err
	}
	defer sub.Close()
	return sub.chmod(mode)
}

// openParent opens the parent directory of rel without leaving d's mount, and returns it with the
// last component of rel.
func (d *Dir) openParent(rel string) (parent *Dir, name string, err error) {
	if err := ValidatePath(rel); err != nil {
		return nil, "", &fs.PathError{Op: "openat2", Path: path.Join(d.path, rel), Err: err}
	}
	if parentPath, name := path.Split(rel); parentPath != "" {
		parent, err = d.OpenTarget(path.Clean(parentPath))
		return parent, name, err
	}
	parent, err = d.Dup()
	return parent, rel, err
}

// chmod sets the mode of d. fchmod(2) rejects O_PATH descriptors, so it uses the /proc/self/fd
// link, which refers to the same inode without a second path lookup.
func (d *Dir) chmod(mode uint32) error {
	link := fmt.Sprintf("/proc/self/fd/%d", d.fd)
	err := IgnoringEINTR(func() error { return unix.Fchmodat(unix.AT_FDCWD, link, mode, 0) })
	return d.pathError("fchmod", "", err)
}

// Rmdir removes the empty directory rel inside d, and any parents that become empty. A missing
// directory is not an error. It never deletes recursively.
func (d *Dir) Rmdir(rel string) error {
	parent, name, err := d.openParent(rel)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer parent.Close()
	err = unix.Unlinkat(parent.fd, name, unix.AT_REMOVEDIR)
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return &fs.PathError{Op: "rmdir", Path: path.Join(d.path, rel), Err: err}
	}
	if parentPath := path.Dir(rel); parentPath != "." {
		_ = d.Rmdir(parentPath) // fails if the parent has other entries
	}
	return nil
}

// ValidatePath checks rel lexically. It returns ErrEscapes if rel is empty or absolute, or contains
// a NUL byte or an empty, "." or ".." component.
func ValidatePath(rel string) error {
	if rel == "" || strings.HasPrefix(rel, "/") || strings.ContainsRune(rel, 0) {
		return ErrEscapes
	}
	for seg := range strings.SplitSeq(rel, "/") {
		if seg == "" || seg == "." || seg == ".." {
			return ErrEscapes
		}
	}
	return nil
}

// retry repeats call while it fails with EINTR or EAGAIN. openat2(2) returns EAGAIN when a rename
// races with path resolution. The attempts are limited, so an attacker who renames in a loop causes
// an error and cannot occupy the thread.
func retry(call func() (int, error)) (int, error) {
	const attempts = 1000
	var fd int
	var err error
	for range attempts {
		fd, err = call()
		if !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.EAGAIN) {
			return fd, err
		}
	}
	return fd, err
}

// IgnoringEINTR retries a system call on user storage that a signal interrupted, as package os
// does. The Go runtime sends signals of its own, and FUSE servers respond to them with EINTR. The
// attempts are limited because the server chooses the error.
func IgnoringEINTR(call func() error) error {
	_, err := retry(func() (int, error) { return 0, call() })
	return err
}
