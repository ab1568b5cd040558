package layer

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// treeWriter stores the entries of one layer. Equal layers get equal trees, on any node. Its memory is a node or two
// for each open directory, and some bytes for each file with several names or large extended attributes.
type treeWriter struct {
	sink    pack.Sink
	header  Header
	dirs    parents[*writtenDir]
	root    *item // once it is complete
	lastKey string
	// links has the link number in the tree for each of the caller's, and usedLinks is the set of the former.
	links     *table.Map[uint64, uint32]
	usedLinks *table.Map[uint32, struct{}]
	// sharedXattrs has the start of the digest of each chunk of extended attributes.
	sharedXattrs *table.Map[[8]byte, struct{}]
}

// writtenDir is a directory whose entries are being added. Its own entry has their digest, so it is written last.
type writtenDir struct {
	item     *item
	parent   *writtenDir // nil for the root
	list     listWriter
	previous neighbor
}

// newTreeWriter ignores the totals of h.
func newTreeWriter(to pack.Sink, h Header, tables table.Space) *treeWriter {
	h.Entries, h.Bytes, h.DiskBytes = 0, 0, 0
	return &treeWriter{
		sink:         to,
		header:       h,
		links:        table.NewMap[uint64, uint32](tables),
		usedLinks:    table.NewMap[uint32, struct{}](tables),
		sharedXattrs: table.NewMap[[8]byte, struct{}](tables),
	}
}

// add adds the next entry in the order of keys, starting with the root. A file's data is e.stored. It skips
// typeRemoved, and refuses what a reader would.
func (w *treeWriter) add(ctx context.Context, e *entry) error {
	if e.is(typeRemoved) {
		return nil
	}
	parent, err := w.dirs.leaveUntil(e.key, func(d *writtenDir) error { return w.leave(ctx, d) })
	if err != nil {
		return err
	}
	if !w.mayFollow(e, parent) || !valid(e) {
		return fmt.Errorf("store %s: it is out of order, or has a type or an attribute that is not allowed", quote(e.key))
	}
	w.lastKey = e.key
	it := &item{entry: *e}
	it.content = nil
	if e.isDir() {
		it.stored = stored{}
	}
	w.header.count(&it.entry)
	if err := w.numberLink(it); err != nil {
		return err
	}
	if err := w.shareXattrs(ctx, it); err != nil {
		return err
	}
	if !e.isDir() {
		return parent.add(ctx, it)
	}
	d := &writtenDir{item: it, parent: parent, list: listWriter{sink: w.sink, kind: kindEntries, full: fullNode}}
	if len(w.dirs.keys) > heldLevels { // a path can have 2,000 directories, and each holds its nodes
		d.list.full = minNode
	}
	w.dirs.push(e.key, d)
	return nil
}

func (w *treeWriter) mayFollow(e *entry, parent *writtenDir) bool {
	if parent == nil {
		return e.key == "" && e.isDir() && w.root == nil
	}
	dir, name := split(e.key)
	isInOrder := dir == parent.item.key && e.key > w.lastKey
	return isInOrder && !invalidName(name) && len(e.key) <= maxKey
}

func (d *writtenDir) add(ctx context.Context, it *item) error {
	return d.list.add(ctx, it.name(), func(node []byte, isFirst bool) []byte {
		if isFirst {
			d.previous = neighbor{}
		}
		return appendItem(node, it, &d.previous)
	})
}

func (w *treeWriter) leave(ctx context.Context, d *writtenDir) (err error) {
	d.item.stored, err = d.list.finish(ctx)
	if err != nil {
		return err
	}
	if d.parent == nil {
		w.root = d.item
		return nil
	}
	return d.parent.add(ctx, d.item)
}

// numberLink derives the number of a file with several names from its attributes and content. Unlike an inode number,
// a path or a count, that stays the same after a restore, a rename, and changes of other files.
func (w *treeWriter) numberLink(it *item) error {
	if it.link == 0 {
		return nil
	}
	number, isKnown := w.links.Get(it.link)
	if isKnown != it.repeated {
		return damaged("%s is a hard link to nothing, or to two files", quote(it.key))
	}
	if !isKnown {
		seed := appendNumbers(nil, uint64(it.mode), uint64(it.seconds), uint64(it.nanos))
		seed = appendBody(seed, &it.entry)
		for isUsed := true; isUsed || number == 0; {
			sum := sha256.Sum256(seed)
			number = binary.LittleEndian.Uint32(sum[:])
			isUsed = w.usedLinks.Has(number)
			seed = append(sum[:], it.key...) // so that many equal files do not all try the same numbers
		}
		w.links.Set(it.link, number)
		w.usedLinks.Set(number, struct{}{})
	}
	it.link = uint64(number)
	return nil
}

// shareXattrs moves the extended attributes that do not fit into an inode of ext4 to a chunk of their own. ext4 has one
// block for all files with the same ones, so the tree must not repeat them either.
//
// The attributes in the inode are listed first, but their number is unknown. So the entry keeps as many as could be
// there, or up to twice as much if an earlier chunk has exactly the rest.
func (w *treeWriter) shareXattrs(ctx context.Context, it *item) error {
	const inInode = 128
	if it.repeated {
		return nil
	}
	kept := countFitting(it.xattrs, inInode)
	if kept == len(it.xattrs) {
		return nil
	}
	chunkAfter := func(kept int) []byte { return appendXattrs(append([]byte(magic), kindXattrs), it.xattrs[kept:]) }
	for candidate := range countFitting(it.xattrs, 2*inInode) + 1 {
		digest := pack.Sum(chunkAfter(candidate))
		if w.sharedXattrs.Has([8]byte(digest[:])) {
			kept = candidate
			break
		}
	}
	digest, err := w.sink.Put(ctx, chunkAfter(kept))
	if err != nil {
		return err
	}
	w.sharedXattrs.Set([8]byte(digest[:]), struct{}{})
	it.xattrs = append([]xattr(nil), it.xattrs[:kept]...)
	it.sharedXattrs = stored{form: formChunk, digest: digest}
	return nil
}

// countFitting returns how many of the first attributes fit into that many bytes of an entry.
func countFitting(xattrs []xattr, room int) int {
	const lengths = 2
	for i, x := range xattrs {
		room -= lengths + len(x.name) + len(x.value)
		if room < 0 {
			return i
		}
	}
	return len(xattrs)
}

// finish stores the open directories and the root chunk.
func (w *treeWriter) finish(ctx context.Context) (Result, error) {
	if err := w.dirs.leaveAll(func(d *writtenDir) error { return w.leave(ctx, d) }); err != nil {
		return Result{}, err
	}
	if w.root == nil {
		return Result{}, errors.New("store a tree: it has no root")
	}
	return putRoot(ctx, w.sink, w.header, w.root)
}

func putRoot(ctx context.Context, to pack.Sink, h Header, root *item) (Result, error) {
	encoded, _ := json.Marshal(h) // cannot fail for this type
	if len(encoded) > maxHeader {
		return Result{}, fmt.Errorf("store a tree: the name of its base has more than %d bytes", maxHeader)
	}
	chunk := append([]byte(magic), kindRoot, version)
	chunk = appendString(chunk, string(encoded))
	chunk = appendItem(chunk, root, &neighbor{})
	digest, err := to.Put(ctx, chunk)
	if err != nil {
		return Result{}, err
	}
	return Result{Header: h, Root: digest}, nil
}

// WithGit stores a root chunk that is like that of t, but has git as its Header.Git. All other chunks stay where they
// are.
//
// Errors: ErrDamaged, and those of the chunks and of to.
func WithGit(ctx context.Context, to pack.Sink, t Tree, git pack.Digest) (Result, error) {
	h, root, err := readRoot(ctx, &chunkReader{source: t.Chunks}, t.Root)
	if err != nil {
		return Result{}, err
	}
	h.Git = git
	return putRoot(ctx, to, h, root)
}
