package layer

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

// WriteOptions configures [Write]. Admit, Reserve, Progress and Log may be nil.
type WriteOptions struct {
	// Base and Owner, the mount's user and group, are recorded in the archive.
	Base  grant.Base
	Owner grant.Owner
	// Spool is an empty temporary file, opened with O_RDWR and without O_APPEND, outside Upper's filesystem.
	// It grows to the size of Upper's files, plus that of the files which change meanwhile.
	Spool *os.File
	// Admit is called once, and may block. Before that, Write uses little memory, and has seen a freeze complete.
	Admit func(ctx context.Context) error
	// Reserve is called with the spool's new total size, in steps of at least 1 MiB, before it grows.
	// Its error aborts Write. It must not block, because Upper may be frozen.
	Reserve func(bytes int64) error
	// MaxBytes limits the size of Spool. Holes are not copied, and hard links only once.
	MaxBytes int64
	// MaxPause limits each of the periods in which writes to the mount are blocked.
	MaxPause time.Duration
	// Progress is called after each write to w. total is an estimate, except in the last call.
	Progress func(written, total int64)
	Log      *slog.Logger
}

// Write writes all changes since Base, those of Snapshot included, to w as an OCI image layer. They
// are those of one instant, as after a power cut that lost no completed write. It returns for how
// long writes to the mount were blocked, and does not write to w during that time.
//
// The archive has no devices or sockets, no set-user-ID or set-group-ID files, and of the extended attributes
// only ACLs and those of users. A renamed directory of a lower layer is stored with all its content.
//
// Upper's filesystem must support FIFREEZE, and is read faster if it is mounted with nodev. The
// program must call fsfreeze.Main. Errors: ErrTooLarge, those of package fsfreeze, and those of Admit, Reserve and w.
func Write(ctx context.Context, w io.Writer, s Stack, o WriteOptions) (paused time.Duration, err error) {
	var c capture
	if err := c.take(ctx, s.Upper, o); err != nil {
		return c.paused, err
	}
	m, err := newMerger(s, c.upper, c.used)
	if err != nil {
		return c.paused, err
	}
	defer m.root.close()

	// A dry run finds the total, and fails before anything is written if a limit is exceeded.
	out := &progressWriter{w: w, report: o.Progress, total: 4 * tarBlock}
	err = walkChanges(ctx, m, &c, func(h *tar.Header, _ entry) error {
		out.total += tarBlock + roundUp(h.Size, tarBlock)
		if h.ModTime.Nanosecond() != 0 { // the most common reason for an extended header
			out.total += 2 * tarBlock
		}
		return nil
	})
	if err != nil {
		return c.paused, err
	}
	return c.paused, writeArchive(ctx, out, m, &c, o)
}

func writeArchive(ctx context.Context, out *progressWriter, m *merger, c *capture, o WriteOptions) error {
	buffered := bufio.NewWriterSize(out, bufferSize)
	archive := tar.NewWriter(buffered)
	if err := archive.WriteHeader(manifestHeader(o)); err != nil {
		return err
	}
	err := walkChanges(ctx, m, c, func(h *tar.Header, e entry) error {
		if err := archive.WriteHeader(h); err != nil || h.Size == 0 {
			return err
		}
		if e.inUpper() {
			return copyContent(ctx, archive, c.spool.content(e.node), h.Name, h.Size, m.buf)
		}
		f, err := openFile(e.dir, e.name, new(unix.Stat_t))
		if err != nil {
			return pathError("open", h.Name, err)
		}
		defer f.close()
		if h.Typeflag != typeSparse {
			return copyContent(ctx, archive, f, h.Name, h.Size, m.buf)
		}
		return f.eachRange(e.size, func(offset, length int64) error {
			prefixed := io.MultiReader(bytes.NewReader(rangePrefix(offset, length)), f)
			return copyContent(ctx, archive, prefixed, h.Name, prefixSize+length, m.buf)
		})
	})
	if err != nil {
		return err
	}
	if err := archive.Close(); err != nil {
		return err
	}
	out.total = out.written + int64(buffered.Buffered())
	if err := buffered.Flush(); err != nil {
		return err
	}
	out.reportProgress()
	return nil
}

func copyContent(ctx context.Context, w io.Writer, r io.Reader, path string, size int64, buf []byte) error {
	for left := size; left > 0; left -= int64(len(buf)) {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		chunk := buf[:min(left, int64(len(buf)))]
		if _, err := io.ReadFull(r, chunk); err != nil {
			return fileError("read "+quote(path), err)
		}
		if _, err := w.Write(chunk); err != nil {
			return err
		}
	}
	return nil
}

type progressWriter struct {
	w              io.Writer
	report         func(written, total int64)
	written, total int64
}

func (p *progressWriter) Write(data []byte) (int, error) {
	n, err := p.w.Write(data)
	p.written += int64(n)
	p.reportProgress()
	return n, fileError("write the snapshot", err)
}

func (p *progressWriter) reportProgress() {
	if p.report != nil {
		p.report(p.written, max(p.written, p.total))
	}
}

// changeWalker produces the entries of an archive.
type changeWalker struct {
	merger
	spool   *spool
	visit   func(*tar.Header, entry) error
	links   map[inode]string // the first path of each file with several hard links
	entries int
}

type inode struct{ dev, ino uint64 }

// walkChanges calls visit for each entry of the archive, with the file that has its content.
func walkChanges(ctx context.Context, m *merger, c *capture, visit func(*tar.Header, entry) error) error {
	w := changeWalker{merger: *m, spool: c.spool, visit: visit, links: map[inode]string{}}
	if err := w.emitEntry(".", entry{node: c.upper, dir: noFD}); err != nil {
		return err
	}
	return w.walkDir(ctx, "", m.root, true)
}

// walkDir walks the entries of d. If overBase is set, a fork will merge them with d.base, so only the
// differences are needed. Otherwise they are the whole content.
func (w *changeWalker) walkDir(ctx context.Context, path string, d directory, overBase bool) error {
	listed, below := d.base, emptyDirectory()
	if overBase {
		listed, below.base = noFD, d.base
	}
	names, release, err := w.names(d.upper, d.snapshot, listed)
	if err != nil {
		return pathError("list", path, err)
	}
	defer release()
	for _, name := range names {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		if err := w.walkEntry(ctx, join(path, name), d, below); err != nil {
			return err
		}
	}
	return nil
}

// walkEntry walks one entry of parent. below is what a fork will merge parent with.
func (w *changeWalker) walkEntry(ctx context.Context, path string, parent, below directory) error {
	if err := checkPath(path); err != nil {
		return err
	}
	dir, name := split(path)
	e, err := w.lookup(parent, name)
	if err != nil {
		return pathError("stat", path, err)
	}
	if e.isStored() {
		return w.emitEntry(path, e)
	}
	covered, err := w.lookup(below, name)
	switch {
	case err != nil:
		return pathError("stat", path, err)
	case !e.isDir() && covered.exists():
		return w.emitMarker(join(dir, whiteoutPrefix+name), roleWhiteout)
	case !e.isDir():
		// overlayfs would list a whiteout in a directory that is not merged with another.
		return nil
	}

	d, err := w.open(parent, e)
	if err != nil {
		return pathError("open", path, err)
	}
	defer d.close()
	if err := w.emitEntry(path, e); err != nil {
		return err
	}
	overBase := covered.isDir() && d.base != noFD && d.lowerPath == path
	if covered.isDir() && !overBase {
		if err := w.emitMarker(join(path, opaqueMarker), roleOpaque); err != nil {
			return err
		}
	}
	return w.walkDir(ctx, path, d, overBase)
}

func (w *changeWalker) emitEntry(path string, e entry) (err error) {
	if !e.inUpper() {
		e.xattrs, _, err = readXattrs(e.dir, e.name, w.buf)
		if err != nil {
			return pathError("getxattr", path, err)
		}
	}
	h := e.header()
	h.Name = path
	id := inode{e.dev, e.ino}
	switch first := w.links[id]; {
	case e.isDir():
		h.Typeflag, h.Name = tar.TypeDir, path+"/"
	case first != "":
		h.Typeflag, h.Linkname = tar.TypeLink, first
	case e.isSymlink():
		h.Typeflag, h.Linkname = tar.TypeSymlink, e.link
	case e.isRegular():
		if err := w.describeContent(h, e); err != nil {
			return pathError("read", path, err)
		}
	default:
		h.Typeflag = tar.TypeFifo
	}
	if e.linked && !e.isDir() && h.Typeflag != tar.TypeLink {
		const itemMemory = 64
		if err := w.used.add(itemMemory + len(path)); err != nil {
			return err
		}
		w.links[id] = path
	}
	return w.emit(h, e, roleLiteral)
}

// describeContent sets the type and size of a regular file.
func (w *changeWalker) describeContent(h *tar.Header, e entry) error {
	h.Typeflag, h.Size = tar.TypeReg, e.size
	var stored extent
	if e.inUpper() {
		stored = w.spool.index[e.ino]
	} else if e.mayBeSparse { // or compressed
		f, err := openFile(e.dir, e.name, new(unix.Stat_t))
		if err != nil {
			return err
		}
		defer f.close()
		if err := f.eachRange(e.size, func(_, length int64) error { stored.length += prefixSize + length; return nil }); err != nil {
			return err
		}
		stored.sparse = stored.length != prefixSize+e.size
	}
	if stored.sparse && e.size > 0 { // an empty file may have the inode number of an earlier copy
		h.Typeflag, h.Size, h.PAXRecords[recordSize] = typeSparse, stored.length, strconv.FormatInt(e.size, 10)
	}
	return nil
}

func (w *changeWalker) emitMarker(path, role string) error {
	return w.emit(&tar.Header{Typeflag: tar.TypeReg, Name: path, ModTime: time.Unix(0, 0), PAXRecords: map[string]string{}}, entry{}, role)
}

func (w *changeWalker) emit(h *tar.Header, e entry, role string) error {
	if w.entries++; w.entries > maxEntries {
		return fmt.Errorf("%w: the snapshot would have more than %d files; delete some", ErrTooLarge, maxEntries)
	}
	h.Format = tar.FormatPAX
	if _, name := split(strings.TrimSuffix(h.Name, "/")); impliedRole(name) != role {
		h.PAXRecords[recordRole] = role
	}
	return w.visit(h, e)
}
