package share

import (
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/windows"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// See system_linux.go.
const (
	openNonblock = 0
	openNoAtime  = 0
)

// lstat returns the attributes of a path without following symlinks. Windows reports a file index
// only for an open file, so a symlink is identified by a hash of its path.
func lstat(root *os.Root, local string) (wire.Attributes, error) {
	info, err := root.Lstat(local)
	if err != nil {
		return wire.Attributes{}, err
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		h := fnv.New64a()
		_, _ = h.Write([]byte(local))
		attr := attributes(info)
		attr.ID = wire.FileID{Device: 1, Inode: h.Sum64()}
		return attr, nil
	}
	f, err := root.Open(local)
	if err != nil {
		return wire.Attributes{}, err
	}
	defer f.Close()
	return fstat(f)
}

func attributes(info fs.FileInfo) wire.Attributes {
	when := info.ModTime().UnixNano()
	return wire.Attributes{
		Type: fileType(info), Mode: uint64(info.Mode().Perm()), Links: 1,
		Size: uint64(info.Size()), Blocks: uint64(info.Size()+511) / 512, Mtime: when, Ctime: when, Atime: when,
	}
}

func fstat(f *os.File) (wire.Attributes, error) {
	info, err := f.Stat()
	if err != nil {
		return wire.Attributes{}, err
	}
	var d windows.ByHandleFileInformation
	if err := withDescriptor(f, func(fd int) error { return windows.GetFileInformationByHandle(windows.Handle(fd), &d) }); err != nil {
		return wire.Attributes{}, err
	}
	attr := attributes(info)
	attr.ID = wire.FileID{Device: uint64(d.VolumeSerialNumber) + 1, Inode: uint64(d.FileIndexHigh)<<32 | uint64(d.FileIndexLow), Btime: d.CreationTime.Nanoseconds()}
	attr.Links = uint64(d.NumberOfLinks)
	return attr, nil
}

// isOnLocalFS reports whether a file is on a local drive. A network drive may report write errors
// only at close.
func isOnLocalFS(f *os.File) bool {
	path, err := filepath.Abs(f.Name())
	if err != nil {
		return false
	}
	disk, err := windows.UTF16PtrFromString(filepath.VolumeName(path) + `\`)
	return err == nil && windows.GetDriveType(disk) != windows.DRIVE_REMOTE
}

func setTimes(root *os.Root, local string, req *wire.Request) error {
	var atime, mtime time.Time // zero means unchanged
	if req.Mask&wire.AttrAtime != 0 {
		atime = time.Unix(0, resolveTime(req.Atime))
	}
	if req.Mask&wire.AttrMtime != 0 {
		mtime = time.Unix(0, resolveTime(req.Mtime))
	}
	return root.Chtimes(local, atime, mtime)
}

// descriptorLimit returns how many handles a process may have.
func descriptorLimit() int64 { return 1 << 24 }

// statFS describes the volume of root.
func statFS(root *os.Root, _ *os.File, reply *wire.Reply) error {
	path, err := windows.UTF16PtrFromString(root.Name())
	if err != nil {
		return err
	}
	var free, all, allFree uint64
	if err := windows.GetDiskFreeSpaceEx(path, &free, &all, &allFree); err != nil {
		return err
	}
	reply.Blocks, reply.BlocksFree, reply.NameMax = all/wire.BlockSize, free/wire.BlockSize, 255
	return nil
}
