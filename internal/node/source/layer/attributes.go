package layer

import (
	"archive/tar"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

const (
	// recordXattr is the prefix of an extended attribute's record, as in GNU tar.
	recordXattr = "SCHILY.xattr."
	xattrACL    = "system.posix_acl_"
	// maxXattrs limits the bytes of one file's records. Those of ext4 always fit.
	maxXattrs = 16 << 10
)

// keptXattr reports whether an archive may have an attribute. The others confer privileges or direct overlayfs.
func keptXattr(name string) bool {
	return strings.HasPrefix(name, "user.") || name == xattrACL+"access" || name == xattrACL+"default"
}

// keptMode returns the permission bits that an archive may have. Set-group-ID is harmless on a directory.
func keptMode(isDir bool) int64 {
	if isDir {
		return 0o3777
	}
	return 0o1777
}

// procPath names an entry of dir for the calls that take no descriptor.
func procPath(dir int, name string) string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir, name) }

// readXattrs returns the records for the extended attributes of an entry of dir, and their size in memory.
func readXattrs(dir int, name string, buf []byte) (records map[string]string, size int, err error) {
	const mapMemory = 350
	path := procPath(dir, name)
	n, err := unix.Llistxattr(path, buf[:maxXattrs])
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil, 0, nil
	}
	for key := range strings.SplitSeq(string(buf[:max(n, 0)]), "\x00") {
		if err != nil || !keptXattr(key) {
			continue
		}
		if records == nil {
			records, size = map[string]string{}, mapMemory
		}
		n, err = unix.Lgetxattr(path, key, buf[:maxXattrs])
		key = recordXattr + strings.NewReplacer("%", "%25", "=", "%3D").Replace(key)
		records[key], size = string(buf[:max(n, 0)]), size+len(key)+n+len("00000 =\n")
	}
	if errors.Is(err, unix.ERANGE) || size > maxXattrs {
		err = fmt.Errorf("%w: its extended attributes have more than %d bytes; remove some", ErrTooLarge, maxXattrs)
	}
	return records, size, err
}

// header returns a header with the attributes of n.
func (n node) header() *tar.Header {
	h := &tar.Header{
		Mode: int64(n.mode) & keptMode(n.isDir()), Uid: int(n.uid), Gid: int(n.gid), ModTime: time.Unix(n.seconds, int64(n.nanos)),
		PAXRecords: map[string]string{},
	}
	maps.Copy(h.PAXRecords, n.xattrs)
	return h
}

// idMap replaces one user and one group, and keeps all others. The zero value changes nothing.
type idMap struct{ from, to grant.Owner }

func mapID(id, from, to int) int {
	if id == from {
		return to
	}
	return id
}

// mapACL maps the named users and groups of an ACL; see posix_acl_xattr.h in the kernel.
func (m idMap) mapACL(acl []byte) {
	const headerSize, entrySize, tagUser, tagGroup = 4, 8, 0x02, 0x08
	for at := headerSize; at+entrySize <= len(acl); at += entrySize {
		id := int(binary.LittleEndian.Uint32(acl[at+4:]))
		switch binary.LittleEndian.Uint16(acl[at:]) {
		case tagUser:
			id = mapID(id, m.from.UID, m.to.UID)
		case tagGroup:
			id = mapID(id, m.from.GID, m.to.GID)
		}
		binary.LittleEndian.PutUint32(acl[at+4:], uint32(id))
	}
}

// setAttributes gives an entry of dir, which the caller has created from h, the attributes of h.
func (m idMap) setAttributes(dir int, name string, h *tar.Header) error {
	if err := unix.Fchownat(dir, name, mapID(h.Uid, m.from.UID, m.to.UID), mapID(h.Gid, m.from.GID, m.to.GID), unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	for key, text := range h.PAXRecords {
		key, isXattr := strings.CutPrefix(key, recordXattr)
		if !isXattr {
			continue
		}
		value := []byte(text)
		if strings.HasPrefix(key, xattrACL) {
			m.mapACL(value)
		}
		if err := unix.Lsetxattr(procPath(dir, name), strings.NewReplacer("%25", "%", "%3D", "=").Replace(key), value, 0); err != nil {
			return damaged("its extended attribute %s cannot be set: %v", quote(key), err)
		}
	}
	if h.Typeflag != tar.TypeSymlink { // chmod would follow it
		if err := unix.Fchmodat(dir, name, uint32(h.Mode), 0); err != nil {
			return err
		}
	}
	t := unix.Timespec{Sec: h.ModTime.Unix(), Nsec: int64(h.ModTime.Nanosecond())}
	return unix.UtimesNanoAt(dir, name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
}

// CopyRoot gives Upper the attributes of Snapshot, because the root of an overlay has those of its upper directory.
func (s Stack) CopyRoot() (err error) {
	var st unix.Stat_t
	if err := lstat(s.Snapshot.Fd(), "", &st); err != nil {
		return fileError("stat the unpacked snapshot", err)
	}
	root := newNode(".", &st)
	root.xattrs, _, err = readXattrs(s.Snapshot.Fd(), ".", make([]byte, maxXattrs))
	if err == nil {
		err = idMap{}.setAttributes(s.Upper.Fd(), ".", root.header())
	}
	return fileError("copy the attributes of the snapshot's root", err)
}
