package layer

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"
)

// merger looks up names in the layers by the rules of overlayfs (ovl_lookup in the kernel). It takes
// the upper layer from a scan, and the lower layers, which do not change, from the disk.
type merger struct {
	root directory
	used memory
	buf  []byte
}

// directory is a merged directory.
type directory struct {
	upper          []node
	snapshot, base int // descriptors, or noFD
	// lowerPath is the directory's path in the lower layers. It differs from its path in the mount if
	// it, or one of its parents, was renamed.
	lowerPath string
}

func emptyDirectory() directory { return directory{snapshot: noFD, base: noFD} }

func (d directory) close() {
	closeFD(d.snapshot)
	closeFD(d.base)
}

// lower returns d as it is without the upper layer. It shares d's descriptors.
func (d directory) lower() directory {
	d.upper = nil
	return d
}

// entry is the result of a lookup.
type entry struct {
	node
	// dir is the descriptor of the lower layer's directory that has the entry, or noFD for the upper layer.
	dir int
	dev uint64 // 0 for the upper layer
	// mayBeSparse is set for a file of a lower layer whose blocks do not cover its size.
	mayBeSparse bool
}

func (e entry) inUpper() bool { return e.dir == noFD }

// newMerger returns a merger whose root the caller must close. used is the memory that upper takes.
func newMerger(s Stack, upper node, used memory) (m *merger, err error) {
	m = &merger{root: emptyDirectory(), used: used, buf: make([]byte, bufferSize)}
	m.root.upper = *upper.children
	m.root.base, err = openDir(s.Base.Fd(), ".")
	if err != nil {
		return nil, fileError("open the base", err)
	}
	if s.Snapshot != nil {
		m.root.snapshot, err = openDir(s.Snapshot.Fd(), ".")
		if err != nil {
			m.root.close()
			return nil, fileError("open the unpacked snapshot", err)
		}
	}
	return m, nil
}

// names returns the sorted names in upper and in the directories lower, whiteouts included. The
// caller calls release when it is done with them.
func (m *merger) names(upper []node, lower ...int) (names []string, release func(), err error) {
	names = make([]string, len(upper))
	for i := range upper {
		names[i] = upper[i].name
	}
	before := m.used
	for _, dir := range lower {
		if names, err = appendNames(names, dir, m.buf, &m.used); err != nil {
			return nil, nil, err
		}
	}
	added := m.used - before
	return sortUnique(names), func() { m.used -= added }, nil
}

// lookup returns the topmost entry of that name. It does not exist if that is a whiteout.
func (m *merger) lookup(d directory, name string) (entry, error) {
	if n, found := findNode(d.upper, name); found {
		return entry{node: n, dir: noFD}, nil
	}
	for _, dir := range []int{d.snapshot, d.base} {
		if dir == noFD {
			continue
		}
		var st unix.Stat_t
		err := lstat(dir, name, &st)
		if errors.Is(err, unix.ENOENT) {
			continue
		}
		e := entry{node: newNode(name, &st), dir: dir, dev: st.Dev, mayBeSparse: mayBeSparse(&st)}
		if err == nil && e.isSymlink() {
			e.link, err = readlink(dir, name, m.buf)
		}
		return e, err
	}
	return entry{dir: noFD}, nil
}

// open opens the entry e of parent. The result is empty if e is not a directory.
func (m *merger) open(parent directory, e entry) (d directory, err error) {
	switch {
	case !e.isDir():
		return emptyDirectory(), nil
	case !e.inUpper():
		return m.openLower(parent, e.name)
	case e.opaque:
		d = emptyDirectory()
	case e.link == "":
		d, err = m.openLower(parent, e.name)
	case e.link[0] == '/':
		d, err = m.openLowerPath(m.root, e.link[1:])
	default:
		d, err = m.openLowerPath(parent, e.link)
	}
	d.upper = *e.children
	return d, err
}

// openLowerPath follows a redirect.
func (m *merger) openLowerPath(parent directory, path string) (directory, error) {
	name, rest, more := strings.Cut(path, "/")
	d, err := m.openLower(parent, name)
	if err != nil || !more {
		return d, err
	}
	defer d.close()
	return m.openLowerPath(d, rest)
}

// openLower opens a subdirectory in the lower layers. An unpacked snapshot has no redirects.
func (m *merger) openLower(parent directory, name string) (d directory, err error) {
	d = emptyDirectory()
	d.lowerPath = join(parent.lowerPath, name)
	hidesBase := false
	if parent.snapshot != noFD {
		d.snapshot, err = openDir(parent.snapshot, name)
		switch {
		case err == nil:
			hidesBase, err = isOpaque(d.snapshot, m.buf)
		case vanished(err):
			hidesBase, err = !errors.Is(err, unix.ENOENT), nil
		}
	}
	if err == nil && !hidesBase && parent.base != noFD {
		d.base, err = openDir(parent.base, name)
		if vanished(err) {
			err = nil
		}
	}
	if err != nil {
		d.close()
		return emptyDirectory(), err
	}
	return d, nil
}
