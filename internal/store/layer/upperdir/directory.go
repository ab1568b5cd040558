//go:build linux

package upperdir

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/table"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// directory reads a layer from the disk. It skips what vanishes meanwhile.
type directory struct {
	root *beneath.Dir
	// lazy leaves it to the caller to load entries other than directories.
	lazy    bool
	salvage bool // Stack.Salvage
	omitted layer.Omitted
	// slots is Stack.ListingSlots. walk releases the one that it has taken.
	slots   *semaphore.Weighted
	hasSlot bool
	tables  table.Space
	// levels are the open directories of all streams, which must be closed in reverse order.
	levels []*level
	buf    []byte
	// links is by inode number, and skipped reads the index for it.
	links   *table.Dense[linkState]
	skipped *reader
}

const (
	// maxOpenLevels is how many of the innermost levels keep their descriptors. The others are opened again by their
	// paths. A few deep trees could otherwise exhaust the descriptors of the node agent.
	maxOpenLevels = 32
	closedLevel   = -1
	listFlags     = unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOATIME
)

// level is a directory that is being read.
type level struct {
	fd       int // or closedLevel
	key      string
	last     string   // the name that was read last
	names    []string // those that follow it, sorted
	memory   int      // of names
	complete bool     // names holds all the remaining ones
}

func (l *level) close() {
	if l.fd != closedLevel {
		unix.Close(l.fd)
		l.fd = closedLevel
	}
}

func newDirectory(root *beneath.Dir) *directory {
	return &directory{root: root, buf: make([]byte, format.BufferSize)}
}

// newUpper returns the upper directory of s, for one walk.
func newUpper(s Stack) *directory {
	d := newDirectory(s.Upper)
	d.lazy = true
	d.salvage = s.Salvage
	d.slots = s.ListingSlots
	d.tables = s.Tables
	return d
}

// walk passes all entries to visit. The further names of a file carry no attributes, as in a tree: a tenant can create
// many of them for a few bytes each.
func (d *directory) walk(ctx context.Context, visit format.Sink) error {
	var visited int64
	defer func() {
		timing.CountEntries(ctx, visited)
		if d.hasSlot {
			d.slots.Release(1)
		}
	}()
	d.links = table.NewDense[linkState](d.tables)
	return d.open(ctx, "").Each(func(e *format.Entry) error {
		visited++
		if e.Link == 0 {
			return visit(e)
		}
		if d.links.Get(e.Link) != 0 {
			return visit(&format.Entry{Key: e.Key, Mode: format.TypeFile, Link: e.Link, Repeated: true, Inode: e.Inode})
		}
		d.links.Set(e.Link, linkSeen)
		return visit(e)
	})
}

// open returns the entry with that key, if it exists, and all beneath it. The caller closes the stream.
func (d *directory) open(ctx context.Context, key string) *format.Stream {
	parent, name := format.Split(key)
	fd, err := openat(d.root.Fd(), format.PathOf(parent), unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return format.NoEntries(format.PathError("open", parent, ignoreVanished(err)))
	}
	floor := len(d.levels)
	d.levels = append(d.levels, &level{fd: fd, key: parent, names: []string{name}, complete: true})
	return &format.Stream{Read: func() (*format.Entry, error) { return d.next(ctx, floor) }, Release: func() { d.closeLevels(floor) }}
}

// opener returns nil for a layer that the stack lacks.
func (d *directory) opener() format.Opener {
	if d.root == nil {
		return nil
	}
	return d.open
}

func (d *directory) closeLevels(floor int) {
	for _, l := range d.levels[floor:] {
		l.close()
	}
	d.levels = slices.Delete(d.levels, floor, len(d.levels))
}

// next returns the next entry of the stream whose levels start at the index floor, or nil after the last.
func (d *directory) next(ctx context.Context, floor int) (*format.Entry, error) {
	for len(d.levels) > floor {
		innermost := d.levels[len(d.levels)-1]
		e, err := d.advance()
		if err != nil && !vanished(err) && !d.omitsCorrupt(innermost.key, err) {
			return nil, err
		}
		if err := context.Cause(ctx); err != nil {
			return nil, err
		}
		if err == nil && e != nil {
			return e, nil
		}
	}
	return nil, nil
}

// advance takes one step in the innermost level: it reads an entry, closes or reopens the level, or lists more of its
// names. Only the first of these can return an entry.
func (d *directory) advance() (*format.Entry, error) {
	innermost := len(d.levels) - 1
	l := d.levels[innermost]
	switch {
	case l.complete && len(l.names) == 0:
		d.closeLevels(innermost)
		return nil, nil
	case l.fd == closedLevel:
		return nil, d.reopen(l)
	case len(l.names) > 0:
		l.last, l.names = l.names[0], l.names[1:]
		return d.stat(l)
	}
	err := d.list(l)
	return nil, format.PathError("list", l.key, err)
}

// reopen opens a level that a deeper one has displaced. If it was renamed meanwhile, its remaining names have vanished.
func (d *directory) reopen(l *level) error {
	fd, err := openat(d.root.Fd(), format.PathOf(l.key), listFlags)
	if err != nil {
		l.names, l.complete = nil, true
		return format.PathError("open", l.key, err)
	}
	l.fd = fd
	return nil
}

// nameMemory is the memory that a name takes in addition to its bytes.
const nameMemory = 32

// list reads the next names of l. It reads a huge directory several times, for a part of its names each.
func (d *directory) list(l *level) error {
	l.names, l.memory, l.complete = nil, 0, true
	err := d.readNames(l)
	// The names are used even after an error, if that means that the directory has vanished.
	slices.Sort(l.names)
	l.names = slices.Compact(l.names) // a name that is created again meanwhile can be listed twice
	d.limitListings()
	return err
}

// readNames collects the lowest names after l.last that fit into the memory of one directory.
func (d *directory) readNames(l *level) error {
	if _, err := unix.Seek(l.fd, 0, io.SeekStart); err != nil {
		return err
	}
	var end string // the lowest name that has been dropped, unless l.complete is set
	for {
		var n int
		err := beneath.IgnoringEINTR(func() (err error) {
			n, err = unix.Getdents(l.fd, d.buf)
			return err
		})
		if err != nil || n == 0 {
			return err
		}
		_, _, names := unix.ParseDirent(d.buf[:n], -1, nil)
		for _, name := range names {
			isInPart := l.complete || name < end
			if name > l.last && isInPart {
				l.names = append(l.names, name)
				l.memory += nameMemory + len(name)
			}
		}
		if maxMemory := d.maxListing(l.memory); l.memory > maxMemory {
			end = l.dropHighestNames(maxMemory * 3 / 4)
		}
	}
}

// dropHighestNames drops names until the others need at most maxMemory. It returns the lowest dropped one.
func (l *level) dropHighestNames(maxMemory int) (lowest string) {
	slices.Sort(l.names)
	for l.memory > maxMemory {
		last := len(l.names) - 1
		lowest = l.names[last]
		l.names = l.names[:last]
		l.memory -= nameMemory + len(lowest)
	}
	l.complete = false
	return lowest
}

// limitListings drops the names of the outer levels, once all levels together take twice the memory of one
// directory. They are listed again when they are needed.
func (d *directory) limitListings() {
	held := 0
	for _, l := range slices.Backward(d.levels) {
		held += l.memory
		limit := 2 * d.maxListing(held/2)
		if held > limit && l.memory > 0 {
			l.names, l.memory, l.complete = nil, 0, false
		}
	}
}

// maxListing returns how much memory the names of one directory may take. It takes a slot if they need that.
func (d *directory) maxListing(needed int) int {
	const small, large = 1 << 20, 16 << 20
	if d.slots == nil {
		return large
	}
	if !d.hasSlot && needed > small {
		d.hasSlot = d.slots.TryAcquire(1)
	}
	if d.hasSlot {
		return large
	}
	return small
}

// stat returns the entry l.last, or nil if it is omitted. If that is a directory, it becomes the innermost level.
func (d *directory) stat(l *level) (*format.Entry, error) {
	e := &format.Entry{Inode: format.Inode{Dir: l.fd}}
	if l.last != "" {
		e.Key = format.Join(l.key, l.last)
	}
	if len(e.Key) > format.MaxKey {
		d.omitted.Report(e.Key, layer.PathTooLong)
		return nil, nil
	}
	var st unix.Stat_t
	err := beneath.IgnoringEINTR(func() error { return unix.Fstatat(l.fd, l.last, &st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH) })
	if err != nil {
		return nil, format.PathError("stat", e.Key, err)
	}
	fileType := st.Mode & unix.S_IFMT
	switch {
	case fileType == unix.S_IFCHR && st.Rdev == 0:
		return &format.Entry{Key: e.Key, Mode: format.TypeWhiteout}, nil
	case fileType == unix.S_IFCHR || fileType == unix.S_IFBLK:
		d.omitted.Report(e.Key, layer.Device)
		return &format.Entry{Key: e.Key, Mode: format.TypeAbsent}, nil
	}
	e.Mode = st.Mode
	e.UID, e.GID = st.Uid, st.Gid
	e.Seconds, e.Nanos = st.Mtim.Sec, st.Mtim.Nsec
	e.Inode = format.Inode{Dir: l.fd, Number: st.Ino, Ctime: st.Ctim.Nano(), Allocated: st.Blocks * 512}
	if e.IsDir() {
		fd, err := openat(l.fd, l.last, listFlags)
		if err != nil {
			return nil, format.PathError("open", e.Key, err)
		}
		d.levels = append(d.levels, &level{fd: fd, key: e.Key})
		if outer := len(d.levels) - 1 - maxOpenLevels; outer >= 0 {
			d.levels[outer].close()
		}
		// Most directories have none, and asking by the descriptor is several times as fast as by a path in /proc.
		if size, err := unix.Flistxattr(fd, nil); size == 0 && err == nil {
			return e, nil
		}
		if err := d.loadXattrs(e, procPath(fd, ".")); err != nil {
			d.closeLevels(len(d.levels) - 1) // the caller may skip e, and must then skip its entries too
			return nil, err
		}
		return e, nil
	}
	if st.Nlink > 1 {
		e.Link = st.Ino
	}
	if e.Is(unix.S_IFREG) {
		e.Size = st.Size
		e.Content = func(visit format.VisitData) error { return d.readFile(e, visit) }
	}
	if d.salvage {
		return d.readOrOmit(e)
	}
	if d.lazy {
		return e, nil
	}
	return e, d.load(e)
}

// load reads the target and the extended attributes of the latest entry, unless it is a directory or a whiteout.
func (d *directory) load(e *format.Entry) error {
	if !hasOwnRecord(e) {
		return nil
	}
	if err := d.loadXattrs(e, procPath(e.Inode.Dir, e.Name())); err != nil || !e.Is(unix.S_IFLNK) {
		return err
	}
	n, err := unix.Readlinkat(e.Inode.Dir, e.Name(), d.buf)
	if errors.Is(err, unix.EINVAL) { // it is not a symlink any more
		err = unix.ENOENT
	}
	e.Target = string(d.buf[:max(n, 0)])
	return format.PathError("readlink", e.Key, err)
}

func (d *directory) loadXattrs(e *format.Entry, path string) error {
	buf := d.buf[:format.MaxXattrs] // the kernel allocates as much
	n, err := unix.Llistxattr(path, buf)
	e.Inode.LacksOrigin = err == nil && !e.IsDir() && !bytes.Contains(buf[:n], []byte(format.XattrOrigin))
	if n <= 0 || err != nil {
		return format.PathError("listxattr", e.Key, err)
	}
	for name := range strings.SplitSeq(string(buf[:n-1]), "\x00") {
		x := format.Xattr{Name: name}
		if name != format.XattrOrigin {
			n, err := unix.Lgetxattr(path, name, buf)
			if errors.Is(err, unix.ENODATA) {
				continue // it was removed meanwhile
			}
			if err != nil {
				return format.PathError("getxattr", e.Key, err)
			}
			x.Value = string(buf[:n])
		}
		if e.AllowsXattr(x) {
			e.Xattrs = append(e.Xattrs, x)
		}
	}
	return nil
}

// readFile visits the data of e. A file that has been replaced or truncated has vanished.
func (d *directory) readFile(e *format.Entry, visit format.VisitData) error {
	fd, err := openat(e.Inode.Dir, e.Name(), readFlags)
	if errors.Is(err, unix.ENXIO) || errors.Is(err, unix.EACCES) { // it is a socket or a device by now
		err = unix.ENOENT
	}
	if err != nil {
		return format.PathError("open", e.Key, err)
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return format.PathError("stat", e.Key, err)
	}
	if st.Ino != e.Inode.Number || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return format.PathError("stat", e.Key, unix.ENOENT)
	}
	return readData(fd, e.Key, 0, e.Size, d.buf, visit)
}

// readData visits a file from offset to limit, except for its holes. ext4 counts preallocated ranges as holes.
func readData(fd int, key string, offset, limit int64, buf []byte, visit format.VisitData) error {
	for offset < limit {
		start, end, err := nextData(fd, offset)
		if errors.Is(err, unix.ENXIO) {
			return nil // only a hole follows
		}
		if err != nil {
			return format.PathError("seek in", key, err)
		}
		if err := readRange(fd, key, start, min(end, limit), buf, visit); err != nil {
			return err
		}
		offset = end
	}
	return nil
}

// nextData returns the first range at or after offset that is not a hole.
func nextData(fd int, offset int64) (start, end int64, err error) {
	start, err = unix.Seek(fd, offset, unix.SEEK_DATA)
	if err != nil {
		return 0, 0, err
	}
	end, err = unix.Seek(fd, start, unix.SEEK_HOLE)
	return start, end, err
}

func readRange(fd int, key string, offset, end int64, buf []byte, visit format.VisitData) error {
	for n := 0; offset < end; offset += int64(n) {
		err := beneath.IgnoringEINTR(func() (err error) {
			n, err = unix.Pread(fd, buf[:min(end-offset, int64(len(buf)))], offset)
			return err
		})
		if err != nil {
			return format.PathError("read", key, err)
		}
		if n == 0 { // the file was truncated, which counts as vanished
			return format.PathError("read", key, unix.ENOENT)
		}
		if err := visit(offset, buf[:n]); err != nil {
			return err
		}
	}
	return nil
}

// readFlags do not block if the tenant has swapped in a FIFO.
const readFlags = unix.O_RDONLY | unix.O_NONBLOCK | unix.O_NOATIME

// openat opens path inside dir, or dir itself for "", without following any symlink.
func openat(dir int, path string, flags uint64) (fd int, err error) {
	how := unix.OpenHow{Flags: flags | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS}
	err = beneath.IgnoringEINTR(func() error {
		fd, err = unix.Openat2(dir, cmp.Or(path, "."), &how)
		return err
	})
	return fd, err
}

// procPath names an entry of dir for the calls that take no descriptor.
func procPath(dir int, name string) string { return "/proc/self/fd/" + strconv.Itoa(dir) + "/" + name }

// vanished reports whether err means that an entry was removed or replaced after it was listed.
func vanished(err error) bool {
	errno, _ := errors.AsType[unix.Errno](err)
	return errno == unix.ENOENT || errno == unix.ENOTDIR || errno == unix.ELOOP
}

func ignoreVanished(err error) error {
	if vanished(err) {
		return nil
	}
	return err
}
