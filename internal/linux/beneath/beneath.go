// Package beneath opens directories that are proven to lie under a root, and
// makes home folders there.
//
// A Dir is a file descriptor, not a path: once opened it names one inode, and
// no rename or symlink swap can make it name another. Only this package makes
// one, so an unproven path cannot reach a mount call. Resolution is openat2(2)
// with RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS | RESOLVE_NO_MAGICLINKS; the
// kernel allows "a/../b" under RESOLVE_BENEATH, so names with a ".." segment
// are refused by text before it is asked.
//
// Every call here may touch user storage and may therefore hang on a dead
// server. Callers put a deadline around it (package deadline).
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

// ErrEscapes is returned for a name that leads, or could lead, outside its
// root: a symlink or "..", whether in the text or found while resolving.
var ErrEscapes = errors.New("leads outside its root or through a symbolic link")

// ErrMounted is returned by OpenTarget where a mount already stands on the
// name.
var ErrMounted = errors.New("a mount stands here already")

const resolveBeneath = unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_MAGICLINKS

// Dir is an open directory (O_PATH) proven to lie beneath a root when it was
// opened. The zero value is unusable. Close it as soon as the mount call is
// done: a held descriptor inside a mount makes our own unmount busy.
type Dir struct {
	fd           int
	path         string
	firstCreated string
}

// OpenRoot opens the directory that others are resolved beneath. The path is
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

// Open opens rel, a directory beneath d, crossing mounts but no symlinks.
// Errors: ErrEscapes, fs.ErrNotExist, unix.ENOTDIR.
func (d *Dir) Open(rel string) (*Dir, error) { return d.open(rel, 0) }

// OpenTarget opens the directory rel beneath d for a mount to be attached on it.
// ErrMounted says that a mount stands there already, or on the way (RESOLVE_NO_XDEV
// answers EXDEV), so a second one is never stacked on it.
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
	if errors.Is(err, unix.ELOOP) || (errors.Is(err, unix.EXDEV) && resolve&unix.RESOLVE_NO_XDEV == 0) {
		err = fmt.Errorf("%w (%w)", ErrEscapes, err)
	} else if errors.Is(err, unix.ENOTDIR) && d.isSymlink(rel) {
		// With O_DIRECTORY a final symlink answers ENOTDIR on some kernels.
		err = fmt.Errorf("%w (%w)", ErrEscapes, err)
	}
	return nil, &fs.PathError{Op: "openat2", Path: full, Err: err}
}

// isSymlink tells whether the last component of rel is a symlink. It
// serves the error message only.
func (d *Dir) isSymlink(rel string) bool {
	var st unix.Stat_t
	return unix.Fstatat(d.fd, rel, &st, unix.AT_SYMLINK_NOFOLLOW) == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK
}

// Close closes the descriptor. The Dir is unusable afterwards.
func (d *Dir) Close() {
	if d != nil && d.fd >= 0 {
		_ = unix.Close(d.fd)
		d.fd = -1
	}
}

// Dup opens the same directory once more.
func (d *Dir) Dup() (*Dir, error) {
	fd, err := unix.FcntlInt(uintptr(d.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "dup", Path: d.path, Err: err}
	}
	return &Dir{fd: fd, path: d.path}, nil
}

// Fd is the O_PATH descriptor, owned by d.
func (d *Dir) Fd() int { return d.fd }

// Path is the name d was opened by, for messages and for fakes. It proves
// nothing: never resolve it again.
func (d *Dir) Path() string { return d.path }

// FirstCreated is the first folder that Create had to make for d, as a path beneath its root,
// "" where all were there.
func (d *Dir) FirstCreated() string { return d.firstCreated }

// ReadDirNames are names in the directory, most at most, in no order. It may hang where its
// storage does.
func (d *Dir) ReadDirNames(limit int) ([]string, error) {
	fd, err := retry(func() (int, error) {
		return unix.Openat(d.fd, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	})
	if err != nil {
		return nil, &fs.PathError{Op: "openat", Path: d.path, Err: err}
	}
	f := os.NewFile(uintptr(fd), d.path)
	defer f.Close()
	return f.Readdirnames(limit)
}

// Mkdir makes the directory rel beneath d, and those on the way, with exactly this
// mode, whatever the umask. One that exists already is left as it is. Nothing is made
// on another mount: ErrMounted.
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

// openParent opens the directory in which rel lies, on the mount of d.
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

// chmod sets the mode of d itself. fchmod does not take an O_PATH descriptor;
// its /proc name leads to the same inode without resolving anything again.
func (d *Dir) chmod(mode uint32) error {
	err := IgnoringEINTR(func() error { return unix.Fchmodat(unix.AT_FDCWD, fmt.Sprintf("/proc/self/fd/%d", d.fd), mode, 0) })
	if err != nil {
		return &fs.PathError{Op: "fchmod", Path: d.path, Err: err}
	}
	return nil
}

// Rmdir removes the empty directory rel beneath d, and those on the way that are empty
// then. One that is gone already is no error. Nothing here ever deletes recursively.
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
		_ = d.Rmdir(parentPath) // it stays while something else lies in it
	}
	return nil
}

// ValidatePath refuses by its text what could lead out of a directory: ErrEscapes.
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

// retry repeats a call that was interrupted, or that openat2 asks to repeat
// because a rename raced with the resolution (EAGAIN, see openat2(2)). The
// count is bounded: an adversary who renames without pause costs an error,
// not the thread.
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

// IgnoringEINTR repeats a call on users' storage that a signal has interrupted: Go
// sends its own, and a server of FUSE answers them with EINTR. Package os does the same.
// The count is bounded, because it is the server that says so.
func IgnoringEINTR(call func() error) error {
	_, err := retry(func() (int, error) { return 0, call() })
	return err
}
