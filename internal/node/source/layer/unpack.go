package layer

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// UnpackOptions configures [Unpack].
type UnpackOptions struct {
	// Owner owns all files.
	Owner grant.Owner
	// Reserve, if not nil, is called with the total disk usage, in steps of at least 1 MiB, before the
	// space is used. Its error aborts Unpack.
	Reserve func(bytes int64) error
}

// Unpack turns an archive of [Write] into a lower layer for overlayfs, and returns an estimate of its
// disk usage. If it succeeds, it has read r to its end. It does not sync the files.
//
// dir must be empty, and nothing else may write to it. Its own mode and owner are not changed: the
// root of an overlay has those of the upper directory. After an error, the caller removes its content.
//
// Errors: ErrDamaged, and those of Reserve, r and the disk.
func Unpack(ctx context.Context, r io.Reader, dir string, o UnpackOptions) (diskBytes int64, err error) {
	root, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, fileError("open the directory for the snapshot", err)
	}
	u := unpacker{
		archive: newArchive(bufio.NewReaderSize(r, bufferSize)), owner: o.Owner, space: reservation{reserve: o.Reserve},
		parents: []parent{{fd: root}}, buf: make([]byte, bufferSize),
	}
	defer func() {
		for _, p := range u.parents {
			closeFD(p.fd)
		}
	}()
	err = u.unpack(ctx)
	return u.space.used, err
}

type unpacker struct {
	*archive
	owner grant.Owner
	space reservation
	// parents is the directories from the root to the latest entry. An entry is only ever created in
	// one of them, by its last component and exclusively, so no path of the archive can lead outside.
	parents []parent
	buf     []byte
}

type parent struct {
	fd    int
	path  string
	mtime time.Time
}

func (u *unpacker) unpack(ctx context.Context) error {
	if _, err := u.readManifest(); err != nil {
		return err
	}
	for range maxEntries + 1 {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		h, err := u.next()
		if err != nil {
			return err
		}
		if h == nil {
			return errors.Join(u.returnTo(""), u.readEnd())
		}
		if err := u.unpackEntry(ctx, h); err != nil {
			return err
		}
	}
	return damaged("it has more than %d entries", maxEntries)
}

// returnTo completes the open directories below dir.
func (u *unpacker) returnTo(dir string) error {
	for last := len(u.parents) - 1; u.parents[last].path != dir; last-- {
		if last == 0 {
			return damaged("the entries of %s do not follow that directory", quote(dir))
		}
		done := u.parents[last]
		u.parents = u.parents[:last]
		closeFD(done.fd)
		_, name := split(done.path)
		if err := setTimes(u.parents[last-1].fd, name, done.mtime); err != nil {
			return pathError("set the time of", done.path, err)
		}
	}
	return nil
}

func checkHeader(h *tar.Header) error {
	for key := range h.PAXRecords {
		switch key {
		case "path", "linkpath", "size", "mtime", recordRole:
		default:
			return damaged("%s has the record %s", quote(h.Name), quote(key))
		}
	}
	if h.Mode&^permissionBits != 0 {
		return damaged("%s has the mode %#o", quote(h.Name), h.Mode)
	}
	if h.Size < 0 || h.Size > grant.MaxSize || (h.Size > 0 && h.Typeflag != tar.TypeReg) {
		return damaged("%s has the size %d", quote(h.Name), h.Size)
	}
	return nil
}

// parseName returns the role of an entry, and the path that it applies to.
func parseName(h *tar.Header) (role, path string, err error) {
	path = h.Name
	if h.Typeflag == tar.TypeDir {
		path = strings.TrimSuffix(path, "/")
	}
	valid := beneath.ValidatePath(path) == nil
	dir, name := split(path)
	isMarker := h.Typeflag == tar.TypeReg && h.Size == 0
	switch role = cmp.Or(h.PAXRecords[recordRole], impliedRole(name)); {
	case role == roleLiteral:
	case role == roleWhiteout && isMarker && strings.HasPrefix(name, whiteoutPrefix):
		path = join(dir, strings.TrimPrefix(name, whiteoutPrefix))
	case role == roleOpaque && isMarker && name == opaqueMarker:
		path = dir
	default:
		valid = false
	}
	if !valid || !validPath(path) {
		return "", "", damaged("the name %s is not valid", quote(h.Name))
	}
	return role, path, nil
}

func validPath(path string) bool {
	_, name := split(path)
	return beneath.ValidatePath(path) == nil && pathFits(path) && len(name) <= maxName
}

// diskUsage estimates an entry's blocks, inode and directory entry on ext4 or XFS.
func diskUsage(h *tar.Header) int64 {
	const block, metadata, inlineSymlink = 4096, 1024, 59
	if h.Typeflag == tar.TypeDir || (h.Typeflag == tar.TypeSymlink && len(h.Linkname) > inlineSymlink) {
		return metadata + block
	}
	return metadata + roundUp(h.Size, block)
}

func (u *unpacker) unpackEntry(ctx context.Context, h *tar.Header) error {
	if err := checkHeader(h); err != nil {
		return err
	}
	role, path, err := parseName(h)
	if err != nil {
		return err
	}
	dirPath, name := split(path)
	if role == roleOpaque {
		dirPath = path
	}
	if err := u.returnTo(dirPath); err != nil {
		return err
	}
	if err := u.space.add(diskUsage(h)); err != nil {
		return err
	}
	switch dir := u.parents[len(u.parents)-1].fd; {
	case role == roleOpaque:
		err = unix.Fsetxattr(dir, xattrOpaque, []byte("y"), unix.XATTR_CREATE)
	case role == roleWhiteout:
		if err = unix.Mknodat(dir, name, unix.S_IFCHR, 0); err == nil {
			err = u.chown(dir, name)
		}
	case h.Typeflag == tar.TypeDir:
		err = u.createDir(dir, name, path, h)
	case h.Typeflag == tar.TypeReg:
		err = u.createFile(ctx, dir, name, h)
	case h.Typeflag == tar.TypeSymlink:
		err = u.createSymlink(dir, name, h)
	case h.Typeflag == tar.TypeLink:
		err = u.createLink(dir, name, h)
	default:
		err = damaged("it has the type %q", h.Typeflag)
	}
	if errors.Is(err, unix.EEXIST) {
		return damaged("%s occurs twice", quote(h.Name))
	}
	return pathError("unpack", h.Name, err)
}

func (u *unpacker) chown(dir int, name string) error {
	return unix.Fchownat(dir, name, u.owner.UID, u.owner.GID, unix.AT_SYMLINK_NOFOLLOW)
}

func (u *unpacker) setOwnerAndMode(fd int, h *tar.Header) error {
	if err := unix.Fchown(fd, u.owner.UID, u.owner.GID); err != nil {
		return err
	}
	return unix.Fchmod(fd, uint32(h.Mode))
}

func setTimes(dir int, name string, mtime time.Time) error {
	t := unix.Timespec{Sec: mtime.Unix(), Nsec: int64(mtime.Nanosecond())}
	return unix.UtimesNanoAt(dir, name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
}

func (u *unpacker) createDir(dir int, name, path string, h *tar.Header) error {
	if err := unix.Mkdirat(dir, name, 0o700); err != nil {
		return err
	}
	fd, err := openDir(dir, name)
	if err != nil {
		return err
	}
	u.parents = append(u.parents, parent{fd: fd, path: path, mtime: h.ModTime})
	return u.setOwnerAndMode(fd, h)
}

func (u *unpacker) createFile(ctx context.Context, dir int, name string, h *tar.Header) error {
	fd, err := unix.Openat(dir, name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "")
	defer f.Close()
	for left := h.Size; left > 0; left -= int64(len(u.buf)) {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		chunk := u.buf[:min(left, int64(len(u.buf)))]
		if _, err := io.ReadFull(u.tar, chunk); err != nil {
			return u.explain(err)
		}
		if _, err := f.Write(chunk); err != nil {
			return fileError("write", err)
		}
	}
	if err := u.setOwnerAndMode(fd, h); err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return fileError("close", err)
	}
	return setTimes(dir, name, h.ModTime)
}

func (u *unpacker) createSymlink(dir int, name string, h *tar.Header) error {
	if h.Linkname == "" || len(h.Linkname) > maxPath {
		return damaged("its target is not valid")
	}
	if err := unix.Symlinkat(h.Linkname, dir, name); err != nil {
		return err
	}
	if err := u.chown(dir, name); err != nil {
		return err
	}
	return setTimes(dir, name, h.ModTime)
}

func (u *unpacker) createLink(dir int, name string, h *tar.Header) error {
	invalid := func() error { return damaged("it cannot be a hard link to %s", quote(h.Linkname)) }
	if !validPath(h.Linkname) {
		return invalid()
	}
	targetDir, targetName := split(h.Linkname)
	from, err := openDir(u.parents[0].fd, cmp.Or(targetDir, "."))
	defer closeFD(from)
	var st unix.Stat_t
	if err == nil {
		err = lstat(from, targetName, &st)
	}
	if err == nil {
		if target := newNode(targetName, &st); !target.isRegular() && !target.isSymlink() {
			return invalid()
		}
		err = unix.Linkat(from, targetName, dir, name, 0) // does not follow a symlink
	}
	if vanished(err) || errors.Is(err, unix.ENAMETOOLONG) || errors.Is(err, unix.EMLINK) {
		return invalid()
	}
	return err
}
