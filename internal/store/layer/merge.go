package layer

import (
	"context"
	"fmt"
	"io"
)

// Merge writes one full archive, which needs only the base, from a chain and the snapshot that was its lower layer.
// snapshot is nil if there was none, and omitted may be nil. After an error, the caller discards what was written.
//
// Errors: ErrDamaged, those of the files and of w, and with a snapshot ErrTooLarge.
func Merge(ctx context.Context, w io.Writer, snapshot *File, chain []File, omitted Omitted) (Result, error) {
	entries, h, _ := openChain(ctx, chain)
	if entries.err != nil {
		return Result{}, entries.err
	}
	h.Parent = ""
	if snapshot == nil {
		return writeArchive(ctx, w, h, func(int64) error { return nil }, entries.each)
	}
	lower := storedLayer{file: *snapshot, dirs: map[string]int64{"": 0}, contents: map[uint64]int64{}}
	if err := lower.findRedirects(entries); err != nil {
		return Result{}, err
	}
	if err := lower.findOffsets(ctx, h); err != nil {
		return Result{}, err
	}
	limitSize := func(written int64) error {
		if written > 2*(snapshot.Size+totalSize(chain))+64<<20 { // only many redirects to one directory get here
			return damaged("its redirects repeat the snapshot")
		}
		return nil
	}
	entries, _, _ = openChain(ctx, chain)
	return writeArchive(ctx, w, h, limitSize, func(out sink) error {
		return flatten(ctx, entries.each, lower.open, omitted, func(e *entry) error { return out(resolveAbsent(e)) })
	})
}

// storedLayer gives random access to the places of a full archive that flatten needs.
type storedLayer struct {
	file     File
	ids      ownerMap
	dirs     map[string]int64 // the offsets of records by key; 0 if there is none
	contents map[uint64]int64 // the offsets of content by link
	used     memory
}

// findRedirects notes the keys that the redirects of upper lead to and through.
func (l *storedLayer) findRedirects(upper *stream) error {
	var dirs parents[string]
	return upper.each(func(e *entry) error {
		if !e.isDir() {
			return nil
		}
		parent := dirs.of(e.key)
		key := e.mergesWith(parent)
		dirs.push(e.key, key)
		if e.xattr(xattrRedirect) == "" || key == nowhere {
			return nil
		}
		return l.addWithParents(key)
	})
}

// addWithParents adds a key and its parents to l.dirs, which always has the root.
func (l *storedLayer) addWithParents(key string) error {
	for {
		if _, known := l.dirs[key]; known {
			return nil
		}
		l.dirs[key] = 0
		if err := l.used.add(len(key)); err != nil {
			return err
		}
		key, _ = split(key)
	}
}

// findOffsets fills in the offsets of l.dirs and l.contents, and verifies the digest. upper is the header of the layer
// above.
func (l *storedLayer) findOffsets(ctx context.Context, upper Header) error {
	r := newVerifier(ctx, l.file, l.file.Size)
	h, err := r.header()
	if err != nil {
		return err
	}
	if h.Parent != "" || !h.Base.SameContent(upper.Base) {
		return damaged("the snapshot is not full, or has another base than %s", upper.Base)
	}
	l.ids = ownerMap{from: h.Owner, to: upper.Owner}
	for {
		r.skipContent()
		offset := r.offset()
		e, err := r.entry()
		if err != nil || e == nil {
			return err
		}
		if _, needed := l.dirs[e.key]; needed {
			l.dirs[e.key] = offset
		}
		if e.link != 0 && e.hasContent() {
			l.contents[e.link] = r.offset()
			if err := l.used.add(0); err != nil {
				return err
			}
		}
	}
}

func (l *storedLayer) open(ctx context.Context, key string) *stream {
	if l.dirs[key] == 0 {
		return noEntries(nil)
	}
	r := newReader(ctx, l.file).seek(l.dirs[key])
	r.last, _ = split(key)
	r.lastIsDir = true
	r.started = key != ""
	return &stream{read: func() (*entry, error) {
		e, err := r.entry()
		if e != nil && e.repeated { // the upper layer may have hidden or moved the name that has the content
			offset := l.contents[e.link] // the link will get another number
			e.content = func(visit visitData) error {
				if offset == 0 {
					return damaged("%s is a hard link to nothing", quote(e.key))
				}
				return newReader(ctx, l.file).seek(offset).content(e.size, visit)
			}
		}
		l.ids.apply(e)
		return e, err
	}}
}

// flatten passes on the one layer that has the effect of upper over snapshot. The coverage of both is relative to
// the layers below them, and that of the result to the base.
func flatten(ctx context.Context, upper func(sink) error, snapshot opener, omitted Omitted, next sink) error {
	f := flattener{snapshot: snapshot, omitted: omitted, next: next, links: map[linkID]uint64{}}
	defer func() {
		_ = f.dirs.leaveAll(func(d flatDir) error { // those that an error has left open
			d.close()
			return nil
		})
	}()
	if err := upper(func(e *entry) error { return f.add(ctx, e) }); err != nil {
		return err
	}
	return f.dirs.leaveAll(f.leave)
}

type flattener struct {
	snapshot opener
	omitted  Omitted
	next     sink
	dirs     parents[flatDir]
	links    map[linkID]uint64
	used     memory
}

// linkID identifies a file with several hard links. Each layer numbers its own.
type linkID struct {
	link uint64
	from origin
}

// origin is the layer that an entry comes from.
type origin int

const (
	fromUpper origin = iota
	fromSnapshot
)

// flatDir is a directory of the upper layer.
type flatDir struct {
	key string
	at  position
	// lower has its entries in the snapshot. It is the parent's stream, unless the directory has opened its own.
	lower  *stream
	opened bool
}

func (d flatDir) close() {
	if d.opened {
		d.lower.close()
	}
}

func (f *flattener) leave(d flatDir) error {
	defer d.close()
	return f.copyBefore(d, nowhere)
}

// copyBefore passes on the snapshot's entries beneath d whose keys are before end.
func (f *flattener) copyBefore(d flatDir, end string) error {
	for d.lower.peek() != nil && inside(d.lower.head.key, d.at.snapshot) && d.lower.head.key < end {
		e := d.lower.pop()
		key := d.key + e.key[len(d.at.snapshot):]
		if len(key) > maxKey {
			f.omitted.report(key, PathTooLong)
			d.lower.skip(e.key)
			continue
		}
		e.key = key
		if err := f.emit(e, fromSnapshot); err != nil {
			return err
		}
	}
	return d.lower.err
}

// takeCovered passes on the snapshot's entries that precede e, and returns the one that e covers, or nil.
func (f *flattener) takeCovered(parent flatDir, e *entry) (*entry, error) {
	if e.key == "" {
		return nil, nil
	}
	key := join(parent.at.snapshot, e.name())
	if err := f.copyBefore(parent, key); err != nil {
		return nil, err
	}
	if !parent.lower.nextIs(key) {
		return nil, nil
	}
	return parent.lower.pop(), nil
}

// add passes on an entry of the upper layer, after the snapshot's entries that precede it.
func (f *flattener) add(ctx context.Context, e *entry) error {
	parent, err := f.dirs.leaveUntil(e.key, f.leave)
	if err != nil {
		return err
	}
	covered, err := f.takeCovered(parent, e)
	if err != nil {
		return err
	}
	if covered != nil {
		e.covers = covered.covers
		e.same = e.same && covered.same
	}
	d := flatDir{key: e.key, at: position{nowhere, nowhere}, lower: parent.lower}
	if e.isDir() {
		d.at, err = parent.at.enter(ctx, f.snapshot, e, covered)
		if err != nil {
			return err
		}
	}
	continuesCovered := covered != nil && d.at.snapshot == covered.key
	if covered != nil && !continuesCovered {
		parent.lower.skip(covered.key)
	}
	if d.at.snapshot != nowhere && !continuesCovered { // the root, or a renamed directory
		d.lower = f.snapshot(ctx, d.at.snapshot)
		d.opened = true
		d.lower.pop() // the directory itself
	}
	switch {
	case e.isDir():
		f.dirs.push(e.key, d)
		if err := redirect(e, parent.at.base, d.at.base); err != nil {
			return err
		}
	case e.is(typeWhiteout):
		e.mode = typeAbsent // it may have hidden only an entry of the snapshot
	}
	return f.emit(e, fromUpper)
}

// redirect makes overlayfs merge dir with the base's directory key, if it merges dir's parent with parent.
func redirect(dir *entry, parent, key string) error {
	const maxRedirect = 2048 // an inode of ext4 has room for 4 KiB of attributes
	dir.xattrs = dir.xattrsWithout(xattrOpaque, xattrRedirect)
	keyParent, name := split(key)
	switch {
	case key == dir.mergesWith(parent): // it needs neither attribute
	case key == nowhere:
		dir.xattrs = append(dir.xattrs, xattr{xattrOpaque, "y"})
	case keyParent == parent:
		dir.xattrs = append(dir.xattrs, xattr{xattrRedirect, name})
	case len(key) > maxRedirect:
		return fmt.Errorf("%w: %s was moved from a path of more than %d bytes", ErrTooLarge, quote(dir.key), maxRedirect)
	default:
		dir.xattrs = append(dir.xattrs, xattr{xattrRedirect, "/" + pathOf(key)})
	}
	return nil
}

// emit numbers the hard links again, because the first name of a file may be another one by now.
func (f *flattener) emit(e *entry, from origin) error {
	if e.link != 0 {
		id := linkID{e.link, from}
		e.repeated = f.links[id] != 0
		if !e.repeated {
			if err := f.used.add(0); err != nil {
				return err
			}
			f.links[id] = uint64(len(f.links)) + 1
		}
		e.link = f.links[id]
	}
	if e.hasContent() && e.content == nil { // a repeated name of a hostile upper layer, without a first one
		return damaged("%s is a hard link to nothing", quote(e.key))
	}
	return f.next(e)
}
