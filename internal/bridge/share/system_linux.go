package share

import (
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// openNonblock keeps open from blocking if the file was just replaced by a FIFO.
const openNonblock = unix.O_NONBLOCK

// openNoAtime keeps prefetching from updating access times. Only the file's owner may use it.
const openNoAtime = unix.O_NOATIME

// lstat returns the attributes of a path without following symlinks.
func lstat(root *os.Root, local string) (wire.Attributes, error) {
	dir, err := openParent(root, local)
	if err != nil {
		return wire.Attributes{}, err
	}
	defer dir.Close()
	return lstatAt(root, dir, filepath.Base(local))
}

// lstatAt returns the attributes of a name in an open directory, without following symlinks.
func lstatAt(_ *os.Root, dir *os.File, name string) (wire.Attributes, error) {
	return statx(dir, name, unix.AT_SYMLINK_NOFOLLOW)
}

func fstat(f *os.File) (wire.Attributes, error) { return statx(f, "", unix.AT_EMPTY_PATH) }

func statx(at *os.File, name string, flags int) (attr wire.Attributes, err error) {
	err = withDescriptor(at, func(fd int) error {
		attr, err = statxAt(fd, name, flags)
		return err
	})
	return attr, err
}

func statxAt(fd int, name string, flags int) (wire.Attributes, error) {
	var s unix.Statx_t
	if err := unix.Statx(fd, name, flags, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &s); err != nil {
		return wire.Attributes{}, err
	}
	nanoseconds := func(t unix.StatxTimestamp) int64 { return t.Sec*1e9 + int64(t.Nsec) }
	btime := nanoseconds(s.Btime)
	if s.Mask&unix.STATX_BTIME == 0 { // the file handle also distinguishes files that reuse an inode number
		if h, _, err := unix.NameToHandleAt(fd, name, flags&unix.AT_EMPTY_PATH); err == nil {
			sum := fnv.New64()
			_, _ = sum.Write(h.Bytes())
			btime = int64(sum.Sum64() >> 1)
		}
	}
	types := map[uint16]wire.FileType{unix.S_IFREG: wire.TypeRegular, unix.S_IFDIR: wire.TypeDir, unix.S_IFLNK: wire.TypeSymlink}
	return wire.Attributes{
		ID:   wire.FileID{Device: unix.Mkdev(s.Dev_major, s.Dev_minor) + 1, Inode: s.Ino, Btime: btime},
		Type: types[s.Mode&unix.S_IFMT], Mode: uint64(s.Mode & 0o7777), Links: uint64(s.Nlink), Size: s.Size, Blocks: s.Blocks,
		Mtime: nanoseconds(s.Mtime), Ctime: nanoseconds(s.Ctime), Atime: nanoseconds(s.Atime),
	}, nil
}

// setTimes sets the timestamps that req.Mask selects, without following symlinks.
func setTimes(root *os.Root, local string, req *wire.Request) error {
	dir, err := openParent(root, local)
	if err != nil {
		return err
	}
	defer dir.Close()
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_OMIT}}
	if req.Mask&wire.AttrAtime != 0 {
		times[0] = timespec(req.Atime)
	}
	if req.Mask&wire.AttrMtime != 0 {
		times[1] = timespec(req.Mtime)
	}
	return unix.UtimesNanoAt(int(dir.Fd()), filepath.Base(local), times, unix.AT_SYMLINK_NOFOLLOW)
}

// timespec converts a wire time. TimeNow becomes UTIME_NOW, the only value allowed for a caller
// that does not own the file.
func timespec(when int64) unix.Timespec {
	if when == wire.TimeNow {
		return unix.Timespec{Nsec: unix.UTIME_NOW}
	}
	return unix.NsecToTimespec(when)
}

func allocate(f *os.File, offset, size int64) error {
	return withDescriptor(f, func(fd int) error { return unix.Fallocate(fd, 0, offset, size) })
}

// fsync returns the errors of both fsync(2) and close(2), because each is reported only once.
func fsync(f *os.File) error {
	syncErr := f.Sync()
	flushErr := flush(f)
	return errors.Join(syncErr, flushErr)
}

// flush returns the errors that close(2) would report, by closing a duplicate of the descriptor.
func flush(f *os.File) error {
	return withDescriptor(f, func(fd int) error {
		other, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return err
		}
		return unix.Close(other)
	})
}

func nameMax(s *unix.Statfs_t) uint64 { return uint64(s.Namelen) }

// pathOf returns the current path of an open file relative to root, and whether it is still inside
// root. For an unlinked file it returns the last path.
func pathOf(root *os.Root, f *os.File) (at string, isInside bool) {
	dir, err := root.Open(".")
	if err != nil {
		return "", false
	}
	defer dir.Close()
	top, topErr := currentPath(dir)
	file, fileErr := currentPath(f)
	file = strings.TrimSuffix(file, " (deleted)")
	at, isInside = strings.CutPrefix(file+"/", strings.TrimSuffix(top, "/")+"/")
	return filepath.Clean(at), isInside && topErr == nil && fileErr == nil
}

// currentPath returns the absolute path that the kernel reports for an open file.
func currentPath(f *os.File) (at string, err error) {
	err = withDescriptor(f, func(fd int) error {
		at, err = os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd))
		return err
	})
	return at, err
}
