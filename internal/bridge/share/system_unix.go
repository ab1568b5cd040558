//go:build linux || darwin

package share

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// openParent opens the parent directory of a path. Without O_DIRECTORY, a FIFO in its place would
// block the call.
func openParent(root *os.Root, local string) (*os.File, error) {
	return root.OpenFile(filepath.Dir(local), os.O_RDONLY|unix.O_DIRECTORY, 0)
}

// writeData writes req.Data at req.Offset, or appends it atomically.
func writeData(f *os.File, req *wire.Request) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	// Write excludes other calls of Write: while O_APPEND is set, pwrite would append too.
	closedErr := raw.Write(func(fd uintptr) bool {
		if req.Flags&wire.FlagAppend != 0 {
			err = appendTo(fd, req.Data)
		} else {
			_, err = f.WriteAt(req.Data, int64(req.Offset))
		}
		return true
	})
	return errors.Join(err, closedErr)
}

// appendTo sets O_APPEND for one write, because macOS has no RWF_APPEND.
func appendTo(fd uintptr, data []byte) error {
	flags, err := unix.FcntlInt(fd, unix.F_GETFL, 0)
	if err != nil {
		return err
	}
	if _, err := unix.FcntlInt(fd, unix.F_SETFL, flags|unix.O_APPEND); err != nil {
		return err
	}
	writeErr := writeAll(int(fd), data)
	_, restoreErr := unix.FcntlInt(fd, unix.F_SETFL, flags)
	return errors.Join(writeErr, restoreErr)
}

func writeAll(fd int, data []byte) error {
	for len(data) > 0 {
		n, err := unix.Write(fd, data)
		if err != nil {
			return err
		}
		data = data[n:]
	}
	return nil
}

func rename(root *os.Root, from, to string) error { return root.Rename(from, to) }

// systemErrors translates the errors of this system that [wire.ErrorOf] does not know.
var systemErrors = map[syscall.Errno]syscall.Errno{syscall.EILSEQ: syscall.EINVAL} // APFS accepts only UTF-8 names

// descriptorLimit returns RLIMIT_NOFILE.
func descriptorLimit() int64 {
	limit := unix.Rlimit{Cur: 1024}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // cannot fail with these arguments
	return int64(min(limit.Cur, math.MaxInt32))
}

// statFS describes the filesystem of f, or of root if f is nil.
func statFS(root *os.Root, f *os.File, reply *wire.Reply) (err error) {
	if f == nil {
		f, err = root.Open(".")
		if err != nil {
			return err
		}
		defer f.Close()
	}
	var s unix.Statfs_t
	if err := withDescriptor(f, func(fd int) error { return unix.Fstatfs(fd, &s) }); err != nil {
		return err
	}
	size := uint64(s.Bsize)
	reply.Blocks = s.Blocks * size / wire.BlockSize
	reply.BlocksFree = s.Bavail * size / wire.BlockSize
	reply.Files, reply.FilesFree = s.Files, s.Ffree
	reply.NameMax = nameMax(&s)
	return nil
}
