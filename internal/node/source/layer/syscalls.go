package layer

import (
	"errors"
	"io"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// noFD stands for a directory that a layer does not have.
const noFD = -1

// openat opens path inside dir without following any symlink.
func openat(dir int, path string, flags uint64) (fd int, err error) {
	err = beneath.IgnoringEINTR(func() error {
		fd, err = unix.Openat2(dir, path, &unix.OpenHow{
			Flags:   flags | unix.O_NOFOLLOW | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS,
		})
		return err
	})
	if err != nil {
		return noFD, err
	}
	return fd, nil
}

func openDir(dir int, name string) (int, error) {
	return openat(dir, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOATIME)
}

func closeFD(fd int) {
	if fd != noFD {
		_ = unix.Close(fd)
	}
}

func lstat(dir int, name string, st *unix.Stat_t) error {
	return beneath.IgnoringEINTR(func() error { return unix.Fstatat(dir, name, st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH) })
}

// vanished reports whether err means that an entry was removed or replaced after it was listed.
func vanished(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP)
}

// file is a regular file that is open for reading. Unlike an os.File, it costs no system calls for
// the poller, which adds up over many small files.
type file int

const readFlags = unix.O_RDONLY | unix.O_NONBLOCK | unix.O_NOATIME

// openFile opens a regular file and fills st. Any other type is ENOENT, and is not opened: the
// tenant can swap in a FIFO or a device at any time, and opening those has side effects.
func openFile(dir int, path string, st *unix.Stat_t) (file, error) {
	handle, err := openat(dir, path, unix.O_PATH)
	if err != nil {
		return noFD, err
	}
	defer closeFD(handle)
	if err := lstat(handle, "", st); err != nil {
		return noFD, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return noFD, unix.ENOENT
	}
	var fd int
	err = beneath.IgnoringEINTR(func() error {
		fd, err = unix.Open("/proc/self/fd/"+strconv.Itoa(handle), readFlags|unix.O_CLOEXEC, 0)
		return err
	})
	return file(fd), err
}

func (f file) Read(p []byte) (n int, err error) {
	err = beneath.IgnoringEINTR(func() error {
		n, err = unix.Read(int(f), p)
		return err
	})
	if err == nil && n == 0 && len(p) > 0 {
		err = io.EOF
	}
	return max(n, 0), err
}

// readAt returns the part of buf that it has filled, which is all of it unless the file ends.
func (f file) readAt(buf []byte, offset int64) ([]byte, error) {
	if _, err := unix.Seek(int(f), offset, io.SeekStart); err != nil {
		return nil, err
	}
	n, err := io.ReadFull(f, buf)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = nil
	}
	return buf[:n], err
}

func (f file) close() { closeFD(int(f)) }

// appendNames appends the entries of dir, which may be noFD, to names, and counts them in used.
func appendNames(names []string, dir int, buf []byte, used *memory) ([]string, error) {
	if dir == noFD {
		return names, nil
	}
	if _, err := unix.Seek(dir, 0, io.SeekStart); err != nil {
		return nil, err
	}
	for {
		var n int
		err := beneath.IgnoringEINTR(func() (err error) {
			n, err = unix.Getdents(dir, buf)
			return err
		})
		if err != nil || n == 0 {
			return names, err
		}
		known := len(names)
		_, _, names = unix.ParseDirent(buf[:n], -1, names)
		for _, name := range names[known:] {
			if err := used.add(entryMemory + len(name)); err != nil {
				return nil, err
			}
		}
	}
}

func sortUnique(names []string) []string {
	slices.Sort(names)
	return slices.Compact(names)
}

// readlink returns ENOENT if name is not a symlink any more.
func readlink(dir int, name string, buf []byte) (target string, err error) {
	var n int
	err = beneath.IgnoringEINTR(func() error {
		n, err = unix.Readlinkat(dir, name, buf)
		return err
	})
	if errors.Is(err, unix.EINVAL) {
		err = unix.ENOENT
	}
	return string(buf[:max(n, 0)]), err
}

// See "whiteouts and opaque directories" and "renaming directories" in the kernel's overlayfs.rst.
const (
	xattrOpaque   = "trusted.overlay.opaque"
	xattrRedirect = "trusted.overlay.redirect"
)

// getxattr returns "" if the attribute is not set.
func getxattr(fd int, name string, buf []byte) (string, error) {
	n, err := unix.Fgetxattr(fd, name, buf[:maxPath+1]) // the kernel allocates and clears as much
	if errors.Is(err, unix.ENODATA) {
		return "", nil
	}
	return string(buf[:max(n, 0)]), err
}

func isOpaque(dir int, buf []byte) (bool, error) {
	value, err := getxattr(dir, xattrOpaque, buf)
	return value == "y", err
}
