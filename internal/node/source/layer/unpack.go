package layer

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// UnpackOptions configures [Unpack].
type UnpackOptions struct {
	// Owner replaces the user and the group of the archive's origin, also in ACLs. Other IDs are kept.
	Owner grant.Owner
	// Reserve, if not nil, is called with the total disk usage, in steps of at least 1 MiB, before the
	// space is used. Its error aborts Unpack.
	Reserve func(bytes int64) error
}

// Unpack turns an archive of [Write] into a lower layer for overlayfs, and returns an estimate of its
// disk usage. If it succeeds, it has read r to its end. It does not sync the files.
//
// dir must be empty, and nothing else may write to it. It gets the attributes of the origin's root (see
// [Stack.CopyRoot]), so its parent must keep other users out. After an error, the caller removes its content.
//
// Errors: ErrDamaged, and those of Reserve, r and the disk.
func Unpack(ctx context.Context, r io.Reader, dir string, o UnpackOptions) (diskBytes int64, err error) {
	root, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, fileError("open the directory for the snapshot", err)
	}
	u := unpacker{
		archive: newArchive(bufio.NewReaderSize(r, bufferSize)), ids: idMap{to: o.Owner}, space: reservation{reserve: o.Reserve},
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
	ids   idMap
	space reservation
	// parents is the directories from the root to the latest entry. An entry is only ever created in
	// one of them, by its last component and exclusively, so no path of the archive can lead outside.
	parents []parent
	buf     []byte
}

type parent struct {
	fd   int
	path string
	// header is applied after the entries, which would change the time and inherit a default ACL.
	header *tar.Header
}

func (u *unpacker) unpack(ctx context.Context) error {
	m, err := u.readManifest()
	if err != nil {
		return err
	}
	u.ids.from = m.Owner
	root, err := u.next()
	if err != nil {
		return err
	}
	if root == nil || root.Name != rootName || root.Typeflag != tar.TypeDir {
		return damaged("its first entry is not the root")
	}
	if err := checkHeader(root); err != nil {
		return err
	}
	for range maxEntries {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		h, err := u.next()
		if err != nil {
			return err
		}
		if h == nil {
			return errors.Join(u.returnTo(""), u.readEnd(), pathError("unpack", rootName, u.ids.setAttributes(u.parents[0].fd, ".", root)))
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
		if err := u.ids.setAttributes(u.parents[last-1].fd, name, done.header); err != nil {
			return pathError("unpack", done.path, err)
		}
	}
	return nil
}

func checkHeader(h *tar.Header) error {
	for key := range h.PAXRecords {
		switch key {
		case "path", "linkpath", "size", "mtime", "uid", "gid", recordRole, recordSize:
		default:
			if name, isXattr := strings.CutPrefix(key, recordXattr); !isXattr || !keptXattr(name) {
				return damaged("%s has the record %s", quote(h.Name), quote(key))
			}
		}
	}
	if min(h.Uid, h.Gid) < 0 || int64(max(h.Uid, h.Gid)) >= math.MaxUint32 {
		return damaged("%s has the owner %d:%d", quote(h.Name), h.Uid, h.Gid)
	}
	if h.Mode&^keptMode(h.Typeflag == tar.TypeDir) != 0 {
		return damaged("%s has the mode %#o", quote(h.Name), h.Mode)
	}
	if h.Size < 0 || h.Size > grant.MaxSize || (h.Size > 0 && h.Typeflag != tar.TypeReg && h.Typeflag != typeSparse) {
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

const diskBlock = 4096

// diskUsage estimates an entry's inode, directory entry and blocks on ext4 or XFS, without a file's data.
func diskUsage(h *tar.Header) int64 {
	const metadata, inlineSymlink = 1024, 59
	var xattrs int64
	for key, value := range h.PAXRecords {
		if strings.HasPrefix(key, recordXattr) {
			xattrs += int64(len(key) + len(value))
		}
	}
	usage := metadata + roundUp(xattrs, diskBlock)
	if h.Typeflag == tar.TypeDir || h.Typeflag == typeSparse || (h.Typeflag == tar.TypeSymlink && len(h.Linkname) > inlineSymlink) {
		usage += diskBlock
	}
	return usage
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
		err = unix.Mknodat(dir, name, unix.S_IFCHR, 0)
	case h.Typeflag == tar.TypeDir:
		err = u.createDir(dir, name, path, h)
	case h.Typeflag == tar.TypeLink:
		err = u.createLink(dir, name, h)
	default:
		if err = u.create(ctx, dir, name, h); err == nil {
			err = u.ids.setAttributes(dir, name, h)
		}
	}
	if errors.Is(err, unix.EEXIST) {
		return damaged("%s occurs twice", quote(h.Name))
	}
	return pathError("unpack", h.Name, err)
}

func (u *unpacker) create(ctx context.Context, dir int, name string, h *tar.Header) error {
	switch h.Typeflag {
	case tar.TypeReg, typeSparse:
		return u.createFile(ctx, dir, name, h)
	case tar.TypeFifo:
		return unix.Mknodat(dir, name, unix.S_IFIFO, 0)
	case tar.TypeSymlink:
		if h.Linkname == "" || len(h.Linkname) > maxPath {
			return damaged("its target is not valid")
		}
		return unix.Symlinkat(h.Linkname, dir, name)
	}
	return damaged("it has the type %q", h.Typeflag)
}

func (u *unpacker) createDir(dir int, name, path string, h *tar.Header) error {
	if err := unix.Mkdirat(dir, name, 0o700); err != nil {
		return err
	}
	fd, err := openDir(dir, name)
	if err != nil {
		return err
	}
	u.parents = append(u.parents, parent{fd: fd, path: path, header: h})
	return nil
}

func (u *unpacker) createFile(ctx context.Context, dir int, name string, h *tar.Header) error {
	fd, err := unix.Openat(dir, name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "")
	if h.Typeflag == typeSparse {
		err = u.writeSparse(ctx, f, h)
	} else {
		err = u.writeRange(ctx, f, 0, h.Size)
	}
	return errors.Join(err, fileError("close", f.Close()))
}

func (u *unpacker) writeSparse(ctx context.Context, f *os.File, h *tar.Header) error {
	size, err := strconv.ParseInt(h.PAXRecords[recordSize], 10, 64)
	if err == nil {
		err = fileError("truncate", f.Truncate(size)) // first, because XFS preallocates when a write extends a file
	}
	if err != nil {
		return damaged("it cannot have the size %s", quote(h.PAXRecords[recordSize]))
	}
	for left, end := h.Size, int64(0); left > 0; {
		var r struct{ Offset, Length int64 }
		if err := binary.Read(u.tar, binary.BigEndian, &r); err != nil {
			return u.explain(err)
		}
		if left -= prefixSize; r.Offset < end || r.Length < 0 || r.Length > min(left, size-r.Offset) {
			return damaged("its data is out of order or beyond its size")
		}
		const extentItem = 32
		if err := errors.Join(u.space.add(extentItem), u.writeRange(ctx, f, r.Offset, r.Length)); err != nil {
			return err
		}
		left, end = left-r.Length, r.Offset+r.Length
	}
	return nil
}

// writeRange reserves every block that it touches, however few bytes the archive has for it.
func (u *unpacker) writeRange(ctx context.Context, f *os.File, offset, length int64) error {
	if err := errors.Join(context.Cause(ctx), u.space.add(roundUp(offset%diskBlock+length, diskBlock))); err != nil {
		return err
	}
	for end := offset + length; offset < end; offset += int64(len(u.buf)) {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		chunk := u.buf[:min(end-offset, int64(len(u.buf)))]
		if _, err := io.ReadFull(u.tar, chunk); err != nil {
			return u.explain(err)
		}
		if _, err := f.WriteAt(chunk, offset); err != nil {
			return fileError("write", err)
		}
	}
	return nil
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
		if !newNode(targetName, &st).isStored() {
			return invalid()
		}
		err = unix.Linkat(from, targetName, dir, name, 0) // does not follow a symlink
	}
	if vanished(err) || errors.Is(err, unix.ENAMETOOLONG) || errors.Is(err, unix.EMLINK) {
		return invalid()
	}
	return err
}
