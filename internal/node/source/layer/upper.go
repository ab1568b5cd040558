package layer

import (
	"context"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// node is the metadata of an entry of a layer. There is one for each entry of the upper directory,
// so it is kept small (see entryMemory).
type node struct {
	name string
	// link is the target of a symlink, or the redirect of a directory of the upper layer.
	link     string
	children *[]node // of a directory of the upper layer, sorted by name
	// xattrs has PAX records. The scanner reads them only while the filesystem is frozen.
	xattrs   map[string]string
	ino      uint64
	size     int64
	seconds  int64 // of the mtime
	nanos    uint32
	uid, gid uint32
	mode     uint16 // st_mode, or 0 for a whiteout or a missing entry
	linked   bool   // it has several hard links
	opaque   bool
}

func newNode(name string, st *unix.Stat_t) node {
	if st.Mode&unix.S_IFMT == unix.S_IFCHR && st.Rdev == 0 {
		return node{name: name}
	}
	return node{
		name: name, ino: st.Ino, size: st.Size, mode: uint16(st.Mode), linked: st.Nlink > 1,
		seconds: st.Mtim.Sec, nanos: uint32(st.Mtim.Nsec), uid: st.Uid, gid: st.Gid,
	}
}

func (n node) exists() bool    { return n.mode != 0 }
func (n node) isDir() bool     { return n.mode&unix.S_IFMT == unix.S_IFDIR }
func (n node) isRegular() bool { return n.mode&unix.S_IFMT == unix.S_IFREG }
func (n node) isSymlink() bool { return n.mode&unix.S_IFMT == unix.S_IFLNK }

// isStored reports whether n is of a type that an archive has, other than a directory.
func (n node) isStored() bool {
	return n.isRegular() || n.isSymlink() || n.mode&unix.S_IFMT == unix.S_IFIFO
}

func findNode(sorted []node, name string) (node, bool) {
	i, found := slices.BinarySearchFunc(sorted, name, func(n node, name string) int { return strings.Compare(n.name, name) })
	if !found {
		return node{}, false
	}
	return sorted[i], true
}

// scanner reads the metadata of the upper directory into memory.
type scanner struct {
	// frozen makes it an error if an entry vanishes during the scan. Otherwise the result lacks it.
	frozen bool
	// visit, if not nil, is called for each regular file.
	visit func(dir int, path string, st *unix.Stat_t) error
	// discard makes scan return no nodes, for a walk that only visits.
	discard bool
	used    memory
	buf     []byte
}

// scan returns the upper directory.
func (s *scanner) scan(ctx context.Context, upper *beneath.Dir) (node, error) {
	s.buf = make([]byte, bufferSize)
	return s.scanEntry(ctx, upper.Fd(), "", ".")
}

// scanDir completes the directory n, which is an entry of parent.
func (s *scanner) scanDir(ctx context.Context, parent int, path string, n *node) error {
	dir, err := openDir(parent, n.name)
	if err != nil {
		return pathError("open", path, err)
	}
	defer closeFD(dir)
	n.opaque, err = isOpaque(dir, s.buf)
	if err != nil {
		return pathError("getxattr", path, err)
	}
	n.link, err = getxattr(dir, xattrRedirect, s.buf)
	if err != nil {
		return pathError("getxattr", path, err)
	}
	names, err := appendNames(nil, dir, s.buf, &s.used)
	if err != nil {
		return pathError("list", path, err)
	}
	n.children = new([]node)
	if !s.discard {
		*n.children = make([]node, 0, len(names))
	}
	for _, name := range sortUnique(names) {
		child, err := s.scanEntry(ctx, dir, join(path, name), name)
		if err != nil && (s.frozen || !vanished(err)) {
			return err
		}
		if err == nil && !s.discard {
			*n.children = append(*n.children, child)
		}
	}
	return nil
}

func (s *scanner) scanEntry(ctx context.Context, dir int, path, name string) (n node, err error) {
	if err := context.Cause(ctx); err != nil {
		return n, err
	}
	if err := checkPath(path); err != nil {
		return n, err
	}
	var st unix.Stat_t
	if err := lstat(dir, name, &st); err != nil {
		return n, pathError("stat", path, err)
	}
	switch n = newNode(name, &st); {
	case n.isDir():
		err = s.scanDir(ctx, dir, path, &n)
	case n.isSymlink():
		n.link, err = readlink(dir, name, s.buf)
		err = pathError("readlink", path, err)
	case n.isRegular() && s.visit != nil:
		err = s.visit(dir, path, &st)
	}
	if err != nil {
		return n, err
	}
	xattrMemory := 0
	if s.frozen {
		n.xattrs, xattrMemory, err = readXattrs(dir, name, s.buf)
		if err != nil {
			return n, pathError("getxattr", path, err)
		}
	}
	return n, s.used.add(len(n.link) + xattrMemory)
}
