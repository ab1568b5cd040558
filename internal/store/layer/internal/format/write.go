package format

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

// Writer stores the entries of one layer. Equal layers get equal trees, on any node. Its memory is a node or two
// for each open directory, and some bytes for each file with several names or large extended attributes.
type Writer struct {
	// OnLeave, unless it is nil, is called for each directory after its last entry, and before the next entry is added.
	OnLeave func(key string, s Subtree)

	placement Placement
	sink      pack.Sink
	header    Header
	dirs      Parents[*writtenDir]
	root      *item // once it is complete
	lastKey   string
	// links holds the link number in the tree for each of the caller's, and usedLinks is the set of the former.
	links     *table.Map[uint64, uint32]
	usedLinks *table.Map[uint32, struct{}]
	// sharedXattrs holds the start of the digest of each chunk of extended attributes.
	sharedXattrs *table.Map[[8]byte, struct{}]
}

// writtenDir is a directory whose entries are being added. Its own entry stores their digest, so it is written last.
type writtenDir struct {
	item     *item
	parent   *writtenDir // nil for the root
	list     listWriter
	previous neighbor
	before   Header // the totals without its entries
}

// NewWriter ignores the totals of h.
func NewWriter(to pack.Sink, h Header, tables table.Space) *Writer {
	h.Entries, h.Bytes, h.DiskBytes = 0, 0, 0
	return &Writer{
		sink:         to,
		header:       h,
		links:        table.NewMap[uint64, uint32](tables),
		usedLinks:    table.NewMap[uint32, struct{}](tables),
		sharedXattrs: table.NewMap[[8]byte, struct{}](tables),
	}
}

// Add adds the next entry in the order of keys, starting with the root. A file's data is e.Stored. It skips
// TypeRemoved, and refuses what a reader would.
func (w *Writer) Add(ctx context.Context, e *Entry) error {
	w.placement = Placement{IsReusable: true}
	parent, err := w.dirs.LeaveUntil(e.Key, func(d *writtenDir) error { return w.leave(ctx, d) })
	if err != nil || e.Is(TypeRemoved) {
		return err
	}
	if !w.mayFollow(e, parent) || !valid(e) {
		return fmt.Errorf("store %s: it is out of order, or has a type or an attribute that is not allowed", Quote(e.Key))
	}
	w.lastKey = e.Key
	it := &item{Entry: *e}
	it.Content = nil
	if e.IsDir() {
		it.Stored = Ref{}
	}
	w.header.count(&it.Entry)
	if err := w.numberLink(it); err != nil {
		return err
	}
	if err := w.shareXattrs(ctx, it); err != nil {
		return err
	}
	if !e.IsDir() {
		return parent.add(ctx, it)
	}
	d := &writtenDir{item: it, parent: parent, before: w.header, list: listWriter{sink: w.sink, kind: kindEntries, full: fullNode}}
	if len(w.dirs.keys) > heldLevels { // a path can have 2,000 directories, and each holds its nodes
		d.list.full = minNode
	}
	w.dirs.Push(e.Key, d)
	return nil
}

func (w *Writer) mayFollow(e *Entry, parent *writtenDir) bool {
	if parent == nil {
		return e.Key == "" && e.IsDir() && w.root == nil
	}
	dir, name := Split(e.Key)
	isInOrder := dir == parent.item.Key && e.Key > w.lastKey
	return isInOrder && !IsInvalidName(name) && len(e.Key) <= MaxKey
}

func (d *writtenDir) add(ctx context.Context, it *item) error {
	return d.list.add(ctx, it.Name(), func(node []byte, isFirst bool) []byte {
		if isFirst {
			d.previous = neighbor{}
		}
		return appendItem(node, it, &d.previous)
	})
}

func (w *Writer) leave(ctx context.Context, d *writtenDir) (err error) {
	if isReused := d.item.Stored.Form != FormNone; !isReused {
		if d.item.Stored, err = d.list.finish(ctx); err != nil {
			return err
		}
	}
	if w.OnLeave != nil {
		now, before := &w.header, &d.before
		w.OnLeave(d.item.Key, Subtree{d.item.Stored, now.Entries - before.Entries, now.Bytes - before.Bytes, now.DiskBytes - before.DiskBytes})
	}
	if d.parent == nil {
		w.root = d.item
		return nil
	}
	return d.parent.add(ctx, d.item)
}

// numberLink derives the number of a file with several names from its attributes and content. Unlike an inode number,
// a path or a count, that stays the same after a restore, a rename, and changes of other files.
func (w *Writer) numberLink(it *item) error {
	if it.Link == 0 {
		return nil
	}
	number, isKnown := w.links.Get(it.Link)
	if isKnown != it.Repeated {
		return Damagef("%s is a hard link to nothing, or to two files", Quote(it.Key))
	}
	if !isKnown {
		seed := AppendNumbers(nil, uint64(it.Mode), uint64(it.Seconds), uint64(it.Nanos))
		seed = appendBody(seed, &it.Entry)
		for try, isUsed := 1, true; isUsed || number == 0; try++ {
			sum := sha256.Sum256(seed)
			number = binary.LittleEndian.Uint32(sum[:])
			isUsed = w.usedLinks.Has(number)
			if try == 1 {
				w.placement.Link.FirstTry = number
			}
			w.placement.IsReusable = try <= 2
			seed = append(sum[:], it.Key...) // so that many equal files do not all try the same numbers
		}
		w.links.Set(it.Link, number)
		w.usedLinks.Set(number, struct{}{})
	}
	it.Link = uint64(number)
	w.placement.Link.Number = number
	return nil
}

// shareXattrs moves the extended attributes that do not fit into an inode of ext4 to a chunk of their own. ext4 has one
// block for all files with the same ones, so the tree must not repeat them either.
//
// The attributes in the inode are listed first, but their number is unknown. So the entry keeps as many as could be
// there, or up to twice as much if an earlier chunk contains exactly the rest.
func (w *Writer) shareXattrs(ctx context.Context, it *item) error {
	const inInode = 128
	if it.Repeated {
		return nil
	}
	kept := countFitting(it.Xattrs, inInode)
	if kept == len(it.Xattrs) {
		return nil
	}
	w.placement.IsReusable = false
	chunkAfter := func(kept int) []byte { return AppendXattrs(append([]byte(magic), kindXattrs), it.Xattrs[kept:]) }
	for candidate := range countFitting(it.Xattrs, 2*inInode) + 1 {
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
	it.Xattrs = append([]Xattr(nil), it.Xattrs[:kept]...)
	it.sharedXattrs = Ref{Form: FormChunk, Digest: digest}
	return nil
}

// countFitting returns how many of the first attributes fit into that many bytes of an entry.
func countFitting(xattrs []Xattr, room int) int {
	const lengths = 2
	for i, x := range xattrs {
		room -= lengths + len(x.Name) + len(x.Value)
		if room < 0 {
			return i
		}
	}
	return len(xattrs)
}

// Finish stores the open directories and the root chunk.
func (w *Writer) Finish(ctx context.Context) (Result, error) {
	if err := w.dirs.LeaveAll(func(d *writtenDir) error { return w.leave(ctx, d) }); err != nil {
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
	chunk = AppendString(chunk, string(encoded))
	chunk = appendItem(chunk, root, &neighbor{})
	digest, err := to.Put(ctx, chunk)
	if err != nil {
		return Result{}, err
	}
	return Result{Header: h, Root: digest}, nil
}

// WithGit stores a copy of a tree's root chunk with another Header.Git.
func WithGit(ctx context.Context, to pack.Sink, t Tree, git pack.Digest) (Result, error) {
	h, root, err := readRoot(ctx, &chunkReader{source: t.Chunks}, t.Root)
	if err != nil {
		return Result{}, err
	}
	h.Git = git
	return putRoot(ctx, to, h, root)
}
