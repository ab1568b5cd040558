package format

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

const (
	maxHeader = 32 << 10
	// heldLevels is how many of the innermost directories keep their node in memory. The others read it again.
	heldLevels = 32
)

// ReadHeader decodes the header in the root chunk.
func ReadHeader(ctx context.Context, t Tree) (Header, error) {
	h, _, err := readRoot(ctx, &chunkReader{source: t.Chunks}, t.Root)
	return h, err
}

// CheckRoot reads the root chunk and the top node of the root directory's listing.
func CheckRoot(ctx context.Context, t Tree) error {
	r, err := Open(ctx, t)
	if err != nil || r.Root.Stored.Form == FormNone {
		return err
	}
	err = r.chunks.load(ctx, &node{id: r.Root.Stored.Digest}, kindEntries)
	return PathError("read", "", err)
}

func readRoot(ctx context.Context, chunks *chunkReader, digest pack.Digest) (h Header, root *item, _ error) {
	d, err := chunks.get(ctx, digest, kindRoot)
	if err != nil {
		return h, nil, fmt.Errorf("read the root of the tree: %w", err)
	}
	switch found := d.byte(); {
	case found > version:
		return h, nil, fmt.Errorf("the tree has the version %d: %w", found, pack.ErrNewer)
	case found != version:
		d.fail("the tree has the version %d", found)
	}
	encoded := d.string(maxHeader)
	if err := json.Unmarshal([]byte(encoded), &h); err != nil {
		d.fail("the header of the tree is not valid")
	}
	if min(h.Entries, h.Bytes, h.DiskBytes) < 0 || max(h.Entries, h.Bytes, h.DiskBytes) > MaxTotal {
		d.fail("the totals of the tree are not valid")
	}
	name := d.string(MaxName)
	root = d.item("", &neighbor{})
	if name != "" || !root.IsDir() || len(d.rest) > 0 {
		d.fail("the root of the tree is not a directory")
	}
	if d.err != nil {
		return Header{}, nil, d.err
	}
	return h, root, nil
}

// Reader reads a hostile tree. It and its streams are for one goroutine.
type Reader struct {
	chunks chunkReader
	Header Header
	Root   *Entry
	// found holds the directories that led to the last result of find. The next key often shares them.
	found Parents[Listing]
	links linkTable
	data  []byte // the buffer for file data
}

// Open reads the root of a tree. Errors: ErrDamaged, and those of the chunks.
func Open(ctx context.Context, t Tree) (*Reader, error) {
	r := &Reader{chunks: chunkReader{source: t.Chunks}}
	h, root, err := readRoot(ctx, &r.chunks, t.Root)
	if err != nil {
		return nil, err
	}
	r.Header = h
	if err := r.loadXattrs(ctx, root); err != nil {
		return nil, PathError("read", "", err)
	}
	r.Root = &root.Entry
	return r, nil
}

// loadXattrs adds the shared extended attributes of it to the others.
func (r *Reader) loadXattrs(ctx context.Context, it *item) error {
	if it.sharedXattrs.Form == FormNone {
		return nil
	}
	d, err := r.chunks.get(ctx, it.sharedXattrs.Digest, kindXattrs)
	if err != nil {
		return err
	}
	it.Xattrs = slices.Concat(it.Xattrs, d.xattrs())
	if len(d.rest) > 0 || !valid(&it.Entry) {
		d.fail("it has an attribute that is not allowed")
	}
	return d.err
}

// leafReader reads the entries in one node of a directory.
type leafReader struct {
	*node
	previous neighbor
}

// next returns the next entry, which is valid unless l.err is set.
func (l *leafReader) next(dir string) *item {
	name := l.string(MaxName)
	l.checkKey(name)
	if IsInvalidName(name) {
		l.fail("a name in the tree is not valid")
	}
	return l.item(Join(dir, name), &l.previous)
}

// Listing is a position in the entries of one directory.
type Listing struct {
	key    string
	top    pack.Digest
	from   string      // the lowest name that has not been passed
	leaf   *leafReader // nil until it is needed; it may be dropped at any time
	isDone bool
}

// ListingOf returns the position before the first entry of a directory.
func ListingOf(dir *Entry) Listing {
	return Listing{key: dir.Key, top: dir.Stored.Digest, isDone: dir.Stored.Form == FormNone}
}

// IsDone reports whether the listing is known to contain no further entry.
func (l *Listing) IsDone() bool { return l.isDone }

// Release frees the chunk that the listing holds. If unread is not nil, it is the entry that was returned last, and is
// returned again.
func (l *Listing) Release(unread *Entry) {
	if unread != nil {
		l.from = unread.Name()
	}
	l.leaf = nil
}

func (l *Listing) leaveLeaf() {
	l.from = l.leaf.high
	l.isDone = l.from == ""
	l.leaf = nil
}

// NextIn returns the next entry of a directory, or nil after the last. It returns damage as an entry of TypeLost.
func (r *Reader) NextIn(ctx context.Context, l *Listing) (*Entry, error) {
	// One chunk can hold thousands of entries, for each of which the caller may work without reading another chunk.
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	for !l.isDone {
		if l.leaf == nil {
			n, err := r.chunks.findLeaf(ctx, l.top, kindEntries, l.from)
			l.leaf = &leafReader{node: n}
			if err != nil {
				return l.loseLeaf(err)
			}
		}
		if len(l.leaf.rest) == 0 {
			l.leaveLeaf()
			continue
		}
		it := l.leaf.next(l.key)
		if len(it.Key) > MaxKey {
			l.leaf.fail("a path in the tree is too long")
		}
		if l.leaf.err != nil {
			return l.loseLeaf(l.leaf.err)
		}
		if it.Name() >= l.from {
			l.from = nextName(it.Name())
			return r.complete(ctx, it)
		}
	}
	return nil, nil
}

// loseLeaf returns an entry that represents the rest of the current leaf, if err is damage.
func (l *Listing) loseLeaf(err error) (*Entry, error) {
	if !errors.Is(err, ErrDamaged) {
		return nil, PathError("read", l.key, err)
	}
	lost := &Entry{Key: Join(l.key, l.from), Mode: TypeLost, Covers: CoversUnknown, Loss: &Loss{End: l.leaf.high, Err: err}}
	l.leaveLeaf()
	return lost, nil
}

// loseEntry returns an entry that represents e, if err is damage.
func loseEntry(e *Entry, err error) (*Entry, error) {
	if !errors.Is(err, ErrDamaged) {
		return nil, PathError("read", e.Key, err)
	}
	return &Entry{Key: e.Key, Mode: TypeLost, Covers: e.Covers, Loss: &Loss{End: nextName(e.Name()), IsOneEntry: true, Err: err}}, nil
}

// complete returns an entry with all its extended attributes and its content.
func (r *Reader) complete(ctx context.Context, it *item) (*Entry, error) {
	e := &it.Entry
	if err := r.loadXattrs(ctx, it); err != nil {
		return loseEntry(e, err)
	}
	if e.Size == 0 {
		return e, nil
	}
	e.Content = func(visit VisitData) error { return r.ReadContent(ctx, e, visit) }
	return e, nil
}

// find returns the entry with that key, or nil. Its type is TypeLost if a damaged chunk may have contained it.
func (r *Reader) find(ctx context.Context, key string) (*Entry, error) {
	if key == "" {
		root := *r.Root
		root.Xattrs = slices.Clone(root.Xattrs)
		return &root, nil
	}
	if len(r.found.keys) == 0 {
		r.found.Push("", ListingOf(r.Root))
	}
	for {
		dir := r.found.Of(key)
		dir.from, _, _ = strings.Cut(key[len(dir.key)+1:], "\x00")
		step := Join(dir.key, dir.from)
		e, err := r.NextIn(ctx, &dir)
		switch {
		case e == nil || e.Key != step:
			return nil, err
		case e.Is(TypeLost):
			return loseEntry(&Entry{Key: key, Covers: CoversUnknown}, e.Loss.Err)
		case step == key:
			return e, nil
		case !e.IsDir():
			return nil, nil
		}
		r.found.Push(step, ListingOf(e))
	}
}

// scanner reads an entry and all beneath it.
type scanner struct {
	tree    *Reader
	dirs    []Listing
	started bool
	totals  Header
	leaf    pack.Digest // contains the latest entry, unless that is the first or is lost
}

// Scan returns the entry with that key, if it exists, and all beneath it. It returns damage as entries of TypeLost, and
// continues after them. The further names of a file carry only their link: see linked.
func (r *Reader) Scan(ctx context.Context, key string) *Stream {
	s := &scanner{tree: r}
	return &Stream{bypass: s.bypass, Read: func() (*Entry, error) { return s.next(ctx, key) }}
}

// Entries returns all entries of the tree, and ends with ErrDamaged at the first that is lost.
func (r *Reader) Entries(ctx context.Context) *Stream { return r.Scan(ctx, "").intact() }

func (s *scanner) next(ctx context.Context, start string) (e *Entry, err error) {
	if s.started {
		e, err = s.advance(ctx)
	} else {
		s.started = true
		e, err = s.tree.find(ctx, start)
	}
	if e == nil {
		return nil, err
	}
	s.totals.count(e)
	if s.totals.exceeds(&s.tree.Header) {
		key, _ := e.ReportedKey()
		return nil, Damagef("at %s, the tree is larger than its header says", Quote(key))
	}
	if e.IsDir() {
		s.dirs = append(s.dirs, ListingOf(e))
		if outer := len(s.dirs) - 1 - heldLevels; outer >= 0 {
			s.dirs[outer].leaf = nil
		}
	}
	return e, nil
}

func (s *scanner) advance(ctx context.Context) (*Entry, error) {
	for len(s.dirs) > 0 {
		dir := &s.dirs[len(s.dirs)-1]
		e, err := s.tree.NextIn(ctx, dir)
		if dir.leaf != nil {
			s.leaf = dir.leaf.id
		}
		if e != nil || err != nil {
			return e, err
		}
		s.leaveDir()
	}
	return nil, nil
}

func (s *scanner) leaveDir() { s.dirs = slices.Delete(s.dirs, len(s.dirs)-1, len(s.dirs)) }

func (s *scanner) bypass(dir string) {
	if len(s.dirs) > 0 && s.dirs[len(s.dirs)-1].key == dir {
		s.leaveDir()
	}
}

// FindIn returns the entry of a directory with that name, or nil. Unlike find, it reads no chunk of a neighbor.
func (r *Reader) FindIn(ctx context.Context, dir Listing, name string) (*Entry, error) {
	n, err := r.chunks.findLeaf(ctx, dir.top, kindEntries, name)
	if err != nil {
		return nil, err
	}
	leaf := leafReader{node: n}
	for len(leaf.rest) > 0 && leaf.lastKey < name {
		it := leaf.next(dir.key)
		if leaf.err == nil && it.Name() == name {
			return &it.Entry, r.loadXattrs(ctx, it)
		}
	}
	return nil, leaf.err
}
