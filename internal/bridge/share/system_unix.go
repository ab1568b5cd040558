//go:build linux || darwin

package share

import (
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

func statFS(root *os.Root, reply *wire.Reply) error {
	f, err := root.Open(".")
	if err != nil {
		return err
	}
	defer f.Close()
	var s unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &s); err != nil {
		return err
	}
	size := uint64(s.Bsize)
	reply.Blocks, reply.BlocksFree = s.Blocks*size/4096, s.Bavail*size/4096
	reply.Files, reply.FilesFree, reply.NameMax = s.Files, s.Ffree, nameMax(&s)
	return nil
}
