package layer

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

// ReadHeader returns the header of a tree. It reads only the root chunk.
//
// Errors: ErrDamaged, and those of the chunks.
func ReadHeader(ctx context.Context, t Tree) (Header, error) {
	h, _, err := readRoot(ctx, &chunkReader{source: t.Chunks}, t.Root)
	return h, err
}

// CheckRoot returns ErrDamaged if nothing of a tree can be restored, because its root chunk or the top of the root
// directory's listing is damaged. Its other errors are those of the chunks.
func CheckRoot(ctx context.Context, t Tree) error {
	r, err := openTree(ctx, t)
	if err != nil || r.root.stored.form == formNone {
		return err
	}
	err = r.chunks.load(ctx, &node{id: r.root.stored.digest}, kindEntries)
	return pathError("read", "", err)
}

func readRoot(ctx context.Context, chunks *chunkReader, digest pack.Digest) (h Header, root *item, _ error) {
	d, err := chunks.get(ctx, digest, kindRoot)
	if err != nil {
		return h, nil, fmt.Errorf("read the root of the tree: %w", err)
	}
	if found := d.byte(); found != version {
		d.fail("the tree has the version %d, and this release reads only version %d", found, version)
	}
	encoded := d.string(maxHeader)
	if err := json.Unmarshal([]byte(encoded), &h); err != nil {
		d.fail("the header of the tree is not valid")
	}
	if min(h.Entries, h.Bytes, h.DiskBytes) < 0 || max(h.Entries, h.Bytes, h.DiskBytes) > maxTotal {
		d.fail("the totals of the tree are not valid")
	}
	name := d.string(maxName)
	root = d.item("", &neighbor{})
	if name != "" || !root.isDir() || len(d.rest) > 0 {
		d.fail("the root of the tree is not a directory")
	}
	if d.err != nil {
		return Header{}, nil, d.err
	}
	return h, root, nil
}

// treeReader reads a hostile tree. It and its streams are for one goroutine.
type treeReader struct {
	chunks chunkReader
	header Header
	root   *entry
	// found has the directories that led to the last result of find. The next key often shares them.
	found parents[listing]
	links linkTable
	data  []byte // the buffer for file data
}

func openTree(ctx context.Context, t Tree) (*treeReader, error) {
	r := &treeReader{chunks: chunkReader{source: t.Chunks}}
	h, root, err := readRoot(ctx, &r.chunks, t.Root)
	if err != nil {
		return nil, err
	}
	r.header = h
	if err := r.loadXattrs(ctx, root); err != nil {
		return nil, pathError("read", "", err)
	}
	r.root = &root.entry
	return r, nil
}

// loadXattrs adds the shared extended attributes of it to the others.
func (r *treeReader) loadXattrs(ctx context.Context, it *item) error {
	if it.sharedXattrs.form == formNone {
		return nil
	}
	d, err := r.chunks.get(ctx, it.sharedXattrs.digest, kindXattrs)
	if err != nil {
		return err
	}
	it.xattrs = slices.Concat(it.xattrs, d.xattrs())
	if len(d.rest) > 0 || !valid(&it.entry) {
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
	name := l.string(maxName)
	l.checkKey(name)
	if invalidName(name) {
		l.fail("a name in the tree is not valid")
	}
	return l.item(join(dir, name), &l.previous)
}

// listing is a position in the entries of one directory.
type listing struct {
	key    string
	top    pack.Digest
	from   string      // the lowest name that has not been passed
	leaf   *leafReader // nil until it is needed; it may be dropped at any time
	isDone bool
}

func listingOf(dir *entry) listing {
	return listing{key: dir.key, top: dir.stored.digest, isDone: dir.stored.form == formNone}
}

func (l *listing) leaveLeaf() {
	l.from = l.leaf.high
	l.isDone = l.from == ""
	l.leaf = nil
}

// nextIn returns the next entry of a directory, or nil after the last. It returns damage as an entry of typeLost.
func (r *treeReader) nextIn(ctx context.Context, l *listing) (*entry, error) {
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
		if len(it.key) > maxKey {
			l.leaf.fail("a path in the tree is too long")
		}
		if l.leaf.err != nil {
			return l.loseLeaf(l.leaf.err)
		}
		if it.name() >= l.from {
			l.from = nextName(it.name())
			return r.complete(ctx, it)
		}
	}
	return nil, nil
}

// loseLeaf returns an entry that represents the rest of the current leaf, if err is damage.
func (l *listing) loseLeaf(err error) (*entry, error) {
	if !errors.Is(err, ErrDamaged) {
		return nil, pathError("read", l.key, err)
	}
	lost := &entry{key: join(l.key, l.from), mode: typeLost, covers: coversUnknown, loss: &loss{end: l.leaf.high, err: err}}
	l.leaveLeaf()
	return lost, nil
}

// loseEntry returns an entry that represents e, if err is damage.
func loseEntry(e *entry, err error) (*entry, error) {
	if !errors.Is(err, ErrDamaged) {
		return nil, pathError("read", e.key, err)
	}
	return &entry{key: e.key, mode: typeLost, covers: e.covers, loss: &loss{end: nextName(e.name()), isOneEntry: true, err: err}}, nil
}

// complete returns an entry with all its extended attributes and its content.
func (r *treeReader) complete(ctx context.Context, it *item) (*entry, error) {
	e := &it.entry
	if err := r.loadXattrs(ctx, it); err != nil {
		return loseEntry(e, err)
	}
	if e.size == 0 {
		return e, nil
	}
	e.content = func(visit visitData) error { return r.readContent(ctx, e, visit) }
	return e, nil
}

// find returns the entry with that key, or nil. It has typeLost if the tree may have had it.
func (r *treeReader) find(ctx context.Context, key string) (*entry, error) {
	if key == "" {
		root := *r.root
		root.xattrs = slices.Clone(root.xattrs)
		return &root, nil
	}
	if len(r.found.keys) == 0 {
		r.found.push("", listingOf(r.root))
	}
	for {
		dir := r.found.of(key)
		dir.from, _, _ = strings.Cut(key[len(dir.key)+1:], "\x00")
		step := join(dir.key, dir.from)
		e, err := r.nextIn(ctx, &dir)
		switch {
		case e == nil || e.key != step:
			return nil, err
		case e.is(typeLost):
			return loseEntry(&entry{key: key, covers: coversUnknown}, e.loss.err)
		case step == key:
			return e, nil
		case !e.isDir():
			return nil, nil
		}
		r.found.push(step, listingOf(e))
	}
}

// scanner reads an entry and all beneath it.
type scanner struct {
	tree    *treeReader
	dirs    []listing
	started bool
	totals  Header
	leaf    pack.Digest // has the latest entry, unless that is the first or is lost
}

// scan returns the entry with that key, if it exists, and all beneath it. It returns damage as entries of typeLost, and
// continues after them. The further names of a file have only their link: see linked.
func (r *treeReader) scan(ctx context.Context, key string) *stream {
	s := &scanner{tree: r}
	return &stream{bypass: s.bypass, read: func() (*entry, error) { return s.next(ctx, key) }}
}

// entries is scan for a whole tree that must be intact.
func (r *treeReader) entries(ctx context.Context) *stream { return r.scan(ctx, "").intact() }

func (s *scanner) next(ctx context.Context, start string) (e *entry, err error) {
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
	if s.totals.exceeds(&s.tree.header) {
		key, _ := e.reportedKey()
		return nil, damaged("at %s, the tree is larger than its header says", quote(key))
	}
	if e.isDir() {
		s.dirs = append(s.dirs, listingOf(e))
		if outer := len(s.dirs) - 1 - heldLevels; outer >= 0 {
			s.dirs[outer].leaf = nil
		}
	}
	return e, nil
}

func (s *scanner) advance(ctx context.Context) (*entry, error) {
	for len(s.dirs) > 0 {
		dir := &s.dirs[len(s.dirs)-1]
		e, err := s.tree.nextIn(ctx, dir)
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
