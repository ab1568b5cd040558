package layer

import (
	"context"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// linkTable finds the first names of a tree's files with several. It holds only where they are, because their targets
// and extended attributes can be large.
type linkTable struct {
	// leafOf has an index of leaves for each link, or ambiguous. It is nil until the first link is resolved.
	leafOf map[uint32]int32
	leaves []pack.Digest
	// cached has the first names in the leaves that were read last.
	cached      map[uint32]*item
	cachedBytes int
}

// ambiguous marks a link that two files have.
const ambiguous = -1

// linked returns a stream like that of scan, in which every name of a file has its attributes and content.
func (r *treeReader) linked(ctx context.Context, key string, tables *memory) *stream {
	return r.scan(ctx, key).mapped(func(e *entry) (*entry, error) {
		if e.link == 0 {
			return e, nil
		}
		return r.resolve(ctx, e, tables)
	})
}

// resolve returns the entry for a name of a file that has several.
func (r *treeReader) resolve(ctx context.Context, e *entry, tables *memory) (*entry, error) {
	if r.links.leafOf == nil {
		if err := r.findFirstNames(ctx, tables); err != nil {
			return nil, err
		}
	}
	leaf, isKnown := r.links.leafOf[uint32(e.link)]
	if !isKnown || leaf == ambiguous {
		return loseEntry(e, damaged("it is a hard link to nothing, or to two files"))
	}
	if !e.repeated {
		return e, nil
	}
	first, err := r.firstName(ctx, uint32(e.link), r.links.leaves[leaf])
	if err != nil {
		return loseEntry(e, err)
	}
	it := *first
	it.key = e.key
	it.repeated = true
	it.covers, it.same = e.covers, e.same
	it.xattrs = slices.Clone(it.xattrs)
	return r.complete(ctx, &it)
}

// findFirstNames fills the table from all of the tree that is intact.
func (r *treeReader) findFirstNames(ctx context.Context, tables *memory) error {
	t := linkTable{leafOf: map[uint32]int32{}, cached: map[uint32]*item{}}
	s := scanner{tree: r}
	for {
		e, err := s.next(ctx, "")
		if err != nil {
			return err
		}
		if e == nil {
			r.links = t
			return nil
		}
		if e.link == 0 || e.repeated {
			continue
		}
		bytes := numberItem
		if len(t.leaves) == 0 || t.leaves[len(t.leaves)-1] != s.leaf {
			t.leaves = append(t.leaves, s.leaf)
			bytes += len(s.leaf)
		}
		if err := tables.take(bytes); err != nil {
			return err
		}
		leaf := int32(len(t.leaves) - 1)
		if _, isKnown := t.leafOf[uint32(e.link)]; isKnown {
			leaf = ambiguous
		}
		t.leafOf[uint32(e.link)] = leaf
	}
}

// firstName returns the first name of a link, which is in that leaf. Its key is not the real one.
func (r *treeReader) firstName(ctx context.Context, link uint32, leaf pack.Digest) (*item, error) {
	const maxCached, itemSize = 2 << 20, 320
	t := &r.links
	if first := t.cached[link]; first != nil {
		return first, nil
	}
	if t.cachedBytes > maxCached {
		clear(t.cached)
		t.cachedBytes = 0
	}
	l := leafReader{node: &node{id: leaf}}
	if err := r.chunks.load(ctx, l.node, kindEntries); err != nil {
		return nil, err
	}
	t.cachedBytes += len(l.rest)
	for len(l.rest) > 0 { // the neighbors of one link's first name are often needed next
		it := l.next("")
		index, isKnown := t.leafOf[uint32(it.link)]
		isInThisLeaf := isKnown && index != ambiguous && t.leaves[index] == leaf
		isFirstName := isInThisLeaf && !it.repeated
		if isFirstName && l.err == nil && t.cached[uint32(it.link)] == nil {
			t.cached[uint32(it.link)] = it
			t.cachedBytes += itemSize
		}
	}
	return t.cached[link], nil // findFirstNames has read it from the same bytes
}
