package layer

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Walk calls visit with the digest of every chunk of a tree, starting with the root. It reads no file data.
//
// visit reports whether it sees the digest for the first time. If not, Walk skips the chunks beneath it, so the walks
// of several trees with one set read what they share once. It then does not report damage there again. Walk continues
// after damage, and returns ErrDamaged at the end. After any other error, the set is incomplete and must be discarded.
func Walk(ctx context.Context, t Tree, visit func(pack.Digest) (isNew bool)) error {
	if !visit(t.Root) {
		return nil
	}
	w := chunkWalker{chunks: chunkReader{source: t.Chunks}, visit: visit}
	h, root, err := readRoot(ctx, &w.chunks, t.Root)
	if err != nil {
		return err
	}
	// diskUsage counts more than this for whatever needs a reference.
	const minUsage = 32
	w.referencesLeft = h.DiskBytes / minUsage
	for _, r := range appendReferences(nil, root) {
		if err := w.follow(ctx, r, 0); err != nil {
			return err
		}
	}
	return w.damage
}

// reference is a digest in a chunk. kind is that of a node, and 0 for a chunk that refers to no others.
type reference struct {
	digest pack.Digest
	kind   byte
}

func appendReferences(references []reference, it *item) []reference {
	if it.sharedXattrs.form != formNone {
		references = append(references, reference{digest: it.sharedXattrs.digest})
	}
	switch {
	case it.stored.form == formNone:
		return references
	case it.stored.form == formChunk:
		return append(references, reference{digest: it.stored.digest})
	case it.isDir():
		return append(references, reference{it.stored.digest, kindEntries})
	}
	return append(references, reference{it.stored.digest, kindExtents})
}

type chunkWalker struct {
	chunks         chunkReader
	visit          func(pack.Digest) bool
	referencesLeft int64
	held           int   // references in memory
	damage         error // the first
}

// follow visits a chunk and all beneath it. depth is the number of nodes that lead to it.
func (w *chunkWalker) follow(ctx context.Context, r reference, depth int) error {
	const maxDepth = (maxKey/2 + 2) * (maxLevel + 1)
	const maxHeld = 100_000
	w.referencesLeft--
	if w.referencesLeft < 0 || depth > maxDepth {
		return damaged("the tree is larger than its header says, or too deep")
	}
	if !w.visit(r.digest) || r.kind == 0 {
		return nil
	}
	for next := 0; ; {
		references, err := w.read(ctx, r)
		if err != nil || next >= len(references) {
			return err
		}
		batch := references[next:]
		if w.held > maxHeld { // on a very deep path, the node is read again for each of its children
			batch = []reference{batch[0]}
		}
		next += len(batch)
		isLast := next == len(references)
		if err := w.followAll(ctx, batch, depth+1); err != nil || isLast {
			return err
		}
	}
}

func (w *chunkWalker) followAll(ctx context.Context, references []reference, depth int) error {
	w.held += len(references)
	defer func() { w.held -= len(references) }()
	for _, r := range references {
		if err := w.follow(ctx, r, depth); err != nil {
			return err
		}
	}
	return nil
}

// read returns the references in a node. It notes damage, and returns those that precede it.
func (w *chunkWalker) read(ctx context.Context, r reference) (references []reference, _ error) {
	l := leafReader{node: &node{id: r.digest}}
	err := w.chunks.load(ctx, l.node, r.kind)
	var x extent
	for err == nil && len(l.rest) > 0 {
		intact := len(references)
		switch {
		case l.level > 0:
			_, child := l.child(r.kind)
			references = append(references, reference{child, r.kind})
		case r.kind == kindExtents:
			x = l.extent(x.end())
			references = append(references, reference{digest: x.digest})
		default:
			references = appendReferences(references, l.next(""))
		}
		if l.err != nil {
			references, err = references[:intact], l.err
		}
	}
	if err == nil {
		return references, nil
	}
	err = fmt.Errorf("read a node of the tree: %w", err)
	if !errors.Is(err, ErrDamaged) {
		return nil, err
	}
	if w.damage == nil {
		w.damage = err
	}
	return references, nil
}

// DamagedPaths reports the paths that [Restore] would, if the chunks for which isBad is true were damaged too. The path
// of a directory ends with a slash, and means that some or all of its entries are lost. That of the root is "./". It
// reads no file data.
//
// Errors: ErrTooLarge, and those of the chunks other than ErrDamaged.
func DamagedPaths(ctx context.Context, t Tree, isBad func(pack.Digest) bool, report func(path string)) error {
	t.Chunks = withoutChunks{t.Chunks, isBad}
	r, err := openTree(ctx, t)
	if err == nil {
		err = r.reportDamage(ctx, isBad, report)
	}
	if errors.Is(err, ErrDamaged) {
		report(displayPath("", true))
		return nil
	}
	return err
}

func (r *treeReader) reportDamage(ctx context.Context, isBad func(pack.Digest) bool, report func(path string)) error {
	tables := mergeMemory
	intactLinks := map[uint32]bool{}
	return r.scan(ctx, "").each(func(e *entry) (err error) {
		switch {
		case e.is(typeLost):
			err = ErrDamaged
		case e.repeated && !intactLinks[uint32(e.link)]:
			err = ErrDamaged
		case e.hasContent():
			err = r.extents(ctx, e, func(x extent) error {
				if isBad(x.digest) {
					return ErrDamaged
				}
				return nil
			})
		}
		if errors.Is(err, ErrDamaged) {
			report(e.displayPath())
			return nil
		}
		if err != nil || e.link == 0 || e.repeated {
			return pathError("read", e.key, err)
		}
		intactLinks[uint32(e.link)] = true
		return tables.take(numberItem)
	})
}

// withoutChunks is a source in which more chunks are damaged.
type withoutChunks struct {
	source pack.Source
	isBad  func(pack.Digest) bool
}

func (s withoutChunks) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	if s.isBad(d) {
		return nil, ErrDamaged
	}
	return s.source.Get(ctx, d, buf)
}
