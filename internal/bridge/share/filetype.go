//go:build !linux

package share

import (
	"io/fs"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// fileType returns 0 for the types that are not shared: devices, FIFOs and sockets.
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
