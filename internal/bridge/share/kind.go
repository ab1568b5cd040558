//go:build !linux

package share

import (
	"io/fs"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// kind is 0 for what does not exist on a bridge: devices, FIFOs and sockets.
func fileType(info fs.FileInfo) wire.FileType {
	switch {
	case info.Mode().IsRegular():
		return wire.TypeRegular
	case info.IsDir():
		return wire.TypeDir
	case info.Mode()&fs.ModeSymlink != 0:
		return wire.TypeSymlink
	}
	return 0
}
