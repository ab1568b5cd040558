package share

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// See system_linux.go.
const (
	openNonblock = 0
	openNoAtime  = 0
)

// lstat returns the attributes of a path without following symlinks.
func lstat(root *os.Root, local string) (wire.Attributes, error) {
	// Access mode 3 requests neither reading nor writing, so it conflicts with no program's share mode.
	f, err := root.OpenFile(local, os.O_WRONLY|os.O_RDWR|windows.FILE_FLAG_OPEN_REPARSE_POINT, 0)
	if err != nil {
		return wire.Attributes{}, err
	}
	defer f.Close()
	return fstat(f)
}

func fstat(f *os.File) (wire.Attributes, error) {
	info, err := f.Stat()
	if err != nil {
		return wire.Attributes{}, err
	}
	var details windows.ByHandleFileInformation
	var basic struct { // FILE_BASIC_INFO
		_             [3]int64
		changeTime, _ windows.Filetime
	}
	err = withDescriptor(f, func(fd int) error {
		h := windows.Handle(fd)
		if err := windows.GetFileInformationByHandle(h, &details); err != nil {
			return err
		}
		return windows.GetFileInformationByHandleEx(h, windows.FileBasicInfo, (*byte)(unsafe.Pointer(&basic)), uint32(unsafe.Sizeof(basic)))
	})
	if err != nil {
		return wire.Attributes{}, err
	}
	if basic.changeTime == (windows.Filetime{}) { // FAT has none
		basic.changeTime = details.LastWriteTime
	}
	// Windows has no execute bit, so every file gets one, as in WSL. It ignores that a directory is read-only.
	mode := uint64(0o555)
	if info.IsDir() || details.FileAttributes&windows.FILE_ATTRIBUTE_READONLY == 0 {
		mode = 0o755
	}
	typ := fileType(info)
	if info.Mode().Type() == os.ModeIrregular && details.FileAttributes&windows.FILE_ATTRIBUTE_DIRECTORY == 0 {
		typ = wire.TypeRegular // a reparse point that is no junction, such as a placeholder of OneDrive
	}
	mtime := info.ModTime().UnixNano()
	return wire.Attributes{
		// No Btime: a renamed file inherits that of the name's last file. An NTFS index has a sequence number.
		ID:   wire.FileID{Device: uint64(details.VolumeSerialNumber) + 1, Inode: uint64(details.FileIndexHigh)<<32 | uint64(details.FileIndexLow)},
		Type: typ, Mode: mode, Links: uint64(details.NumberOfLinks), Size: uint64(info.Size()), Blocks: uint64(info.Size()+511) / 512,
		Mtime: mtime, Ctime: basic.changeTime.Nanoseconds(), Atime: mtime,
	}, nil
}

// writeData writes req.Data at req.Offset, or appends it atomically.
func writeData(f *os.File, req *wire.Request) error {
	if req.Flags&wire.FlagAppend == 0 {
		_, err := f.WriteAt(req.Data, int64(req.Offset))
		return err
	}
	return withDescriptor(f, func(fd int) error {
		endOfFile := windows.Overlapped{Offset: 0xffffffff, OffsetHigh: 0xffffffff}
		return windows.WriteFile(windows.Handle(fd), req.Data, new(uint32), &endOfFile)
	})
}

// fsync flushes a file or a directory to disk. FlushFileBuffers needs write access, so a directory or a read-only
// handle is reopened.
func fsync(f *os.File) error {
	if err := f.Sync(); !errors.Is(err, windows.ERROR_ACCESS_DENIED) {
		return err
	}
	return withDescriptor(f, func(fd int) error {
		var h windows.Handle
		same := windows.OBJECT_ATTRIBUTES{RootDirectory: windows.Handle(fd), ObjectName: &windows.NTUnicodeString{}}
		same.Length = uint32(unsafe.Sizeof(same))
		const shareAll = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
		err := windows.NtCreateFile(&h, windows.FILE_GENERIC_WRITE, &same, &windows.IO_STATUS_BLOCK{}, nil, 0, shareAll,
			windows.FILE_OPEN, windows.FILE_SYNCHRONOUS_IO_NONALERT, 0, 0)
		if err != nil {
			return nil // Windows offers no way to flush a file that is read-only or locked
		}
		flushErr := windows.FlushFileBuffers(h)
		closeErr := windows.CloseHandle(h)
		err = errors.Join(flushErr, closeErr)
		if errors.Is(err, windows.ERROR_INVALID_FUNCTION) {
			return nil // a directory on a network drive
		}
		return err
	})
}

// rename retries for half a second. Windows refuses to move a directory in which a file is open: a mount
// closes files in the background, and a virus scanner opens every new one.
func rename(root *os.Root, from, to string) error {
	for backoff := time.Millisecond; ; backoff *= 2 {
		err := root.Rename(from, to)
		isInUse := errors.Is(err, windows.ERROR_ACCESS_DENIED) || errors.Is(err, windows.ERROR_SHARING_VIOLATION)
		if !isInUse || backoff > time.Second/2 {
			return err
		}
		time.Sleep(backoff)
	}
}

// systemErrors translates the errors of this system that [wire.ErrorOf] does not know.
var systemErrors = map[syscall.Errno]syscall.Errno{
	windows.ERROR_DISK_FULL:            syscall.ENOSPC,
	windows.ERROR_HANDLE_DISK_FULL:     syscall.ENOSPC,
	windows.ERROR_DISK_QUOTA_EXCEEDED:  syscall.EDQUOT,
	windows.ERROR_SHARING_VIOLATION:    syscall.EBUSY,
	windows.ERROR_LOCK_VIOLATION:       syscall.EBUSY,
	windows.ERROR_USER_MAPPED_FILE:     syscall.EBUSY,
	windows.ERROR_DIR_NOT_EMPTY:        syscall.ENOTEMPTY,
	windows.ERROR_INVALID_NAME:         syscall.EINVAL,
	windows.ERROR_FILENAME_EXCED_RANGE: syscall.ENAMETOOLONG,
	windows.ERROR_PRIVILEGE_NOT_HELD:   syscall.EPERM, // a symlink without Developer Mode
	windows.ERROR_WRITE_PROTECT:        syscall.EROFS,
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
	attr, err := lstat(root, local)
	if err != nil {
		return err
	}
	if attr.Type == wire.TypeSymlink {
		return nil // Chtimes would change the link's target
	}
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
	reply.Blocks = all / wire.BlockSize
	reply.BlocksFree = free / wire.BlockSize
	reply.NameMax = 255
	return nil
}
