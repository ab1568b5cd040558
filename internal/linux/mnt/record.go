package mnt

import (
	"encoding/binary"
	"errors"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// record describes the attached mount whose root is fd. It uses only data cached in the kernel and
// never accesses user storage.
//
// Root comes from statmount(2) (Linux 6.8), or else from mountinfo. If both fail, Root stays empty.
// Such a record matches no mount, so a restarted agent remounts instead of trusting the existing
// mount.
func (k *Kernel) record(fd int, flags Flags) Record {
	info, err := statDir(fd)
	if err != nil {
		return Record{Flags: flags}
	}
	rec := Record{Dev: info.Dev, Root: info.Root, Inode: info.Inode, Flags: flags, ID: info.ID}
	if rec.Root == "" {
		rec = k.recordFromMountinfo(fd, rec)
	}
	return rec
}

// statDir describes the directory fd and its mount without contacting a server.
func statDir(fd int) (DirInfo, error) {
	var stx unix.Statx_t
	if err := unix.Statx(fd, "", statxFlags, unix.STATX_INO|unix.STATX_MNT_ID_UNIQUE, &stx); err != nil {
		return DirInfo{}, err
	}
	info := DirInfo{
		Dev:       Dev{Major: stx.Dev_major, Minor: stx.Dev_minor},
		Inode:     stx.Ino,
		MountRoot: stx.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0,
	}
	if stx.Mask&unix.STATX_MNT_ID_UNIQUE != 0 { // Linux 6.8
		info.ID = stx.Mnt_id
		// Prefer the superblock's device number, which is the one in mountinfo. On btrfs, statx
		// reports a different number for each subvolume.
		if st, err := statmount(info.ID); err == nil {
			info.Dev, info.Root = st.Dev, st.Root
		}
	}
	return info, nil
}

func (k *Kernel) recordFromMountinfo(fd int, rec Record) Record {
	var stx unix.Statx_t
	if err := unix.Statx(fd, "", statxFlags, unix.STATX_MNT_ID, &stx); err != nil {
		return rec
	}
	mounts, err := k.List()
	if err != nil {
		return rec
	}
	for _, m := range mounts {
		if uint64(m.ID) == stx.Mnt_id {
			rec.Dev, rec.Root = m.Dev, m.Root
		}
	}
	return rec
}

const statxFlags = unix.AT_EMPTY_PATH | unix.AT_STATX_DONT_SYNC | unix.AT_NO_AUTOMOUNT

// Constants for statmount(2), for which x/sys has no wrapper. The offsets are those of struct
// statmount in include/uapi/linux/mount.h.
const (
	statmountSBBasic  = 0x1
	statmountMntBasic = 0x2
	statmountMntRoot  = 0x8
	statmountMntPoint = 0x10
	// The requested fields. The mask in the result lists those that the kernel filled in.
	statmountAll = statmountSBBasic | statmountMntBasic | statmountMntRoot | statmountMntPoint

	statmountOffMask     = 8
	statmountOffDevMajor = 16
	statmountOffParent   = 48 // unique ID
	statmountOffID       = 56 // ID as in mountinfo
	statmountOffParentID = 60 // ID as in mountinfo
	statmountOffAttr     = 64
	statmountOffPeer     = 80
	statmountOffMaster   = 88
	statmountOffMntRoot  = 104
	statmountOffMntPoint = 108
	statmountOffStrings  = 512

	mntIDReqSize = 24
)

var errStatmountFormat = errors.New("unexpected statmount result")

// statmountResult is a Mount without FSType and Source. Point is "" if the mount is outside this
// process's root directory.
type statmountResult struct {
	Mount
	parent uint64 // unique ID of the parent
}

func statmount(id uint64) (statmountResult, error) {
	req := struct {
		size, spare uint32
		id, param   uint64
	}{size: mntIDReqSize, id: id, param: statmountAll}
	for size := 4096; ; size *= 4 {
		buf := make([]byte, size)
		_, _, errno := unix.Syscall6(unix.SYS_STATMOUNT, uintptr(unsafe.Pointer(&req)), uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)), 0, 0, 0)
		switch {
		case errno == unix.EOVERFLOW && size < 1<<20:
			continue
		case errno != 0:
			return statmountResult{}, errno
		}
		return parseStatmount(buf)
	}
}

func parseStatmount(buf []byte) (statmountResult, error) {
	ne := binary.NativeEndian
	const required = statmountAll &^ statmountMntPoint
	filled := ne.Uint64(buf[statmountOffMask:])
	if filled&required != required {
		return statmountResult{}, errStatmountFormat
	}
	m := statmountResult{parent: ne.Uint64(buf[statmountOffParent:])}
	m.ID = int(ne.Uint32(buf[statmountOffID:]))
	m.Parent = int(ne.Uint32(buf[statmountOffParentID:]))
	m.Dev.Major = ne.Uint32(buf[statmountOffDevMajor:])
	m.Dev.Minor = ne.Uint32(buf[statmountOffDevMajor+4:])
	m.Peer = int(ne.Uint64(buf[statmountOffPeer:]))
	m.Master = int(ne.Uint64(buf[statmountOffMaster:]))
	attr := ne.Uint64(buf[statmountOffAttr:])
	for _, f := range flagTable {
		if attr&f.attr != 0 {
			m.Flags |= f.flag
		}
	}
	var err error
	m.Root, err = statmountString(buf, statmountOffMntRoot)
	if err != nil {
		return statmountResult{}, err
	}
	if filled&statmountMntPoint != 0 {
		m.Point, err = statmountString(buf, statmountOffMntPoint)
	}
	return m, err
}

// statmountString returns the string whose offset in the string area is stored at buf[field:].
func statmountString(buf []byte, field int) (string, error) {
	off := statmountOffStrings + int(binary.NativeEndian.Uint32(buf[field:]))
	if off < 0 || off >= len(buf) {
		return "", errStatmountFormat
	}
	text, _, ok := strings.Cut(string(buf[off:]), "\x00")
	if !ok {
		return "", errStatmountFormat
	}
	return text, nil
}
