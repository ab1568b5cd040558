//go:build linux

package upperdir

import (
	"errors"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// setAttributes gives an entry of the directory fd, which the caller has created from e, the attributes of e. With the
// name "", fd is that entry, and is open for writing.
func setAttributes(fd int, name string, e *format.Entry) error {
	const flags = unix.AT_SYMLINK_NOFOLLOW | unix.AT_EMPTY_PATH
	if err := unix.Fchownat(fd, name, int(e.UID), int(e.GID), flags); err != nil {
		return err
	}
	for _, x := range e.Xattrs {
		err := setXattr(fd, name, x)
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EIO) {
			return err // the disk is at fault, not the tree
		}
		if err != nil {
			return format.Damagef("its extended attribute %q cannot be set: %v", x.Name, err)
		}
	}
	if err := setMode(fd, name, e); err != nil {
		return err
	}
	t := unix.Timespec{Sec: e.Seconds, Nsec: e.Nanos}
	return unix.UtimesNanoAt(fd, name, []unix.Timespec{t, t}, flags)
}

func setXattr(fd int, name string, x format.Xattr) error {
	if name == "" {
		return unix.Fsetxattr(fd, x.Name, []byte(x.Value), 0)
	}
	return unix.Lsetxattr(procPath(fd, name), x.Name, []byte(x.Value), 0)
}

func setMode(fd int, name string, e *format.Entry) error {
	switch {
	case name == "":
		return unix.Fchmod(fd, e.Mode&^format.TypeMask)
	case e.Is(format.TypeSymlink): // chmod would follow it
		return nil
	}
	return unix.Fchmodat(fd, name, e.Mode&^format.TypeMask, 0)
}

// clearXattrs removes from a directory the extended attributes that a tree can give it. Others, such as the label of
// SELinux, stay.
func clearXattrs(dir int) error {
	path := procPath(dir, ".")
	size, err := unix.Llistxattr(path, nil)
	if size == 0 || err != nil {
		return err
	}
	list := make([]byte, size)
	if _, err := unix.Llistxattr(path, list); err != nil {
		return err
	}
	for name := range strings.SplitSeq(string(list), "\x00") {
		isOfOverlay := slices.Contains([]string{format.XattrOpaque, format.XattrRedirect, format.XattrImpure, format.XattrOrigin}, name)
		isOfTenant := name == format.XattrACL || name == format.XattrDefaultACL || strings.HasPrefix(name, "user.")
		if !isOfOverlay && !isOfTenant {
			continue
		}
		if err := unix.Lremovexattr(path, name); err != nil {
			return err
		}
	}
	return nil
}
