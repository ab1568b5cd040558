//go:build linux || darwin

package share

import (
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// openParent opens the parent directory of a path. Without O_DIRECTORY, a FIFO in its place would
// block the call.
func openParent(root *os.Root, local string) (*os.File, error) {
	return root.OpenFile(filepath.Dir(local), os.O_RDONLY|unix.O_DIRECTORY, 0)
}

// descriptorLimit returns RLIMIT_NOFILE.
func descriptorLimit() int64 {
	limit := unix.Rlimit{Cur: 1024}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // cannot fail with these arguments
	return int64(min(limit.Cur, math.MaxInt32))
}

// statFS describes the filesystem of f, or of root if f is nil.
func statFS(root *os.Root, f *os.File, reply *wire.Reply) (err error) {
	if f == nil {
		if f, err = root.Open("."); err != nil {
			return err
		}
		defer f.Close()
	}
	var s unix.Statfs_t
	if err := withDescriptor(f, func(fd int) error { return unix.Fstatfs(fd, &s) }); err != nil {
		return err
	}
	size := uint64(s.Bsize)
	reply.Blocks, reply.BlocksFree = s.Blocks*size/wire.BlockSize, s.Bavail*size/wire.BlockSize
	reply.Files, reply.FilesFree, reply.NameMax = s.Files, s.Ffree, nameMax(&s)
	return nil
}
