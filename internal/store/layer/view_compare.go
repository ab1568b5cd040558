package layer

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// ErrOtherBase is returned by [Compare].
var ErrOtherBase = errors.New("the checkpoints cannot be compared, because their base layers differ")

// Comparison pairs the nodes of two views. Package diff makes changes of them.
type Comparison struct {
	from, to *View
	// linksDiffer is set if a link number names other content in each checkpoint.
	linksDiffer bool
	// sparseBytesLeft limits the data that SameContent reads.
	sparseBytesLeft int64
}

// Compare returns a comparison of two views with the same base layers. One that has no changes may lack the snapshot.
func Compare(ctx context.Context, from, to *View) (_ *Comparison, err error) {
	const maxSparseBytes = 4 << 30
	areCheckpoints := from.trees[changesLevel] != nil && to.trees[changesLevel] != nil
	bothHaveSnapshots := from.trees[snapshotLevel] != nil && to.trees[snapshotLevel] != nil
	needsSameSnapshot := areCheckpoints || bothHaveSnapshots
	hasSameBase := from.roots[baseLevel] == to.roots[baseLevel] && from.base.SameContent(to.base)
	hasOtherSnapshot := needsSameSnapshot && from.roots[snapshotLevel] != to.roots[snapshotLevel]
	if !hasSameBase || hasOtherSnapshot {
		return nil, ErrOtherBase
	}
	c := &Comparison{from: from, to: to, sparseBytesLeft: maxSparseBytes}
	if areCheckpoints {
		c.linksDiffer, err = linksDiffer(ctx, from.trees[changesLevel], to.trees[changesLevel])
	}
	return c, err
}

// linksDiffer reports whether the same link number may name files with other content in two trees. A further name has
// only that number, so its directory would then have the same digest in both although the file has changed.
//
// The writer derives the number from the content, but it has only 32 bits, and a tenant can make two collide. The first
// names of such files are in directories that differ, so this reads no others.
func linksDiffer(ctx context.Context, from, to *treeReader) (bool, error) {
	files := linkedFiles{}
	a := from.scan(ctx, "")
	b := to.scan(ctx, "")
	for a.peek() != nil || b.peek() != nil {
		x, y := popPair(a, b)
		if !files.add(x) || !files.add(y) {
			return true, nil
		}
		if x == nil || y == nil {
			continue
		}
		if x.isDir() && y.isDir() && x.stored == y.stored {
			a.skip(x.key)
			b.skip(y.key)
		}
	}
	return false, errors.Join(a.err, b.err)
}

// linkedFiles has a digest of the mode and the content for each link number.
type linkedFiles map[uint64]pack.Digest

// add notes the first name of a file with several, and ignores nil and any other entry. It returns false if a number
// is ambiguous, or if damage or their count makes it impossible to know.
func (f linkedFiles) add(e *entry) (isUnambiguous bool) {
	const maxLinks = 100_000
	if e == nil || e.link == 0 || e.repeated {
		return e == nil || !e.is(typeLost)
	}
	file := pack.Sum(appendBody(appendNumbers(nil, uint64(e.mode)), e))
	if known, isKnown := f[e.link]; isKnown {
		return known == file
	}
	f[e.link] = file
	return len(f) <= maxLinks
}

// popPair consumes the lowest key of two streams. The result is nil for one that does not have it.
func popPair(a, b *stream) (x, y *entry) {
	x = a.peek()
	y = b.peek()
	switch {
	case x == nil:
		return nil, b.pop()
	case y == nil || x.key < y.key:
		return a.pop(), nil
	case y.key < x.key:
		return nil, b.pop()
	}
	return a.pop(), b.pop()
}

// Identical reports whether two directories are certain to have the same entries at every depth. It reads nothing.
func (c *Comparison) Identical(before, after *Node) bool {
	for level := range levels {
		a, b := before.parts[level], after.parts[level]
		isDamaged := a.damage != nil || b.damage != nil
		areInBaseLayer := level != changesLevel && a.exists && b.exists
		isOtherDir := areInBaseLayer && a.key != b.key
		if isDamaged || isOtherDir || a.list != b.list {
			return false
		}
	}
	mayHideChange := c.linksDiffer && after.parts[changesLevel].list.form != formNone
	return !mayHideChange && CanPair(before, after)
}

// CanPair reports whether the entries of two directories can be compared. They cannot if they continue different
// directories of a base that is not stored.
func CanPair(before, after *Node) bool {
	return !after.view.LacksBase() || before.parts[baseLevel] == after.parts[baseLevel]
}

// Entries visits the names of two directories that CanPair, sorted, with the node that each has for them, or nil. One
// of the directories may be nil. Entries that only a base outside the store has are equal in both, and not visited.
// The caller checks IsReadable.
func (c *Comparison) Entries(ctx context.Context, before, after *Node, visit func(name string, before, after *Node) error) error {
	a := newCursor(before)
	b := newCursor(after)
	for {
		nextBefore, err := a.peek(ctx)
		if err != nil {
			return err
		}
		nextAfter, err := b.peek(ctx)
		name := earlierName(nextBefore, nextAfter)
		if err != nil || name == "" {
			return err
		}
		x, y, err := takePair(ctx, a, b, name)
		if err != nil {
			return err
		}
		if x.IsDir() || y.IsDir() {
			a.releaseIfDeep()
			b.releaseIfDeep()
		}
		if x == nil && y == nil {
			continue
		}
		if err := visit(name, x, y); err != nil {
			return err
		}
	}
}

func takePair(ctx context.Context, a, b *cursor, name string) (x, y *Node, _ error) {
	x, beneathX, err := a.take(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	y, beneathY, err := b.take(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	if x == nil {
		x = a.dir.inferChild(y, beneathY)
	} else if y == nil {
		y = b.dir.inferChild(x, beneathX)
	}
	if x.isWhiteout() {
		x = nil
	}
	if y.isWhiteout() {
		y = nil
	}
	return x, y, nil
}

// inferChild returns what n has from a base that is not stored, or nil. other is the entry of that name in the other
// view, which knows what it covers. n may be nil.
func (n *Node) inferChild(other *Node, inBase covered) *Node {
	if n == nil || !n.IsPartial() || inBase.covers == coversNothing {
		return nil
	}
	mayBeDir := inBase.covers == coversUnknown && other.IsDir()
	if inBase.covers == coversDir || mayBeDir {
		dir := n.unstoredDir(other.Name())
		if inBase.same {
			dir.Mode, dir.entry = other.Mode, other.entry
		}
		return dir
	}
	file := Node{view: n.view, isReadable: true}
	if inBase.same {
		file = *other
	}
	file.Path = path.Join(n.Path, other.Name())
	return &file
}

func (n *Node) unstoredDir(name string) *Node {
	merged := n.view.unstoredChild(n.parts, name)
	return &Node{Path: path.Join(n.Path, name), Mode: fs.ModeDir, view: n.view, parts: merged, isReadable: true}
}

// lineage identifies a directory across renames: it is the lowest directory of the base layers that it continues. The
// zero value means none.
type lineage struct {
	level int
	key   string
}

func (n *Node) lineage() lineage {
	for level := baseLevel; level > changesLevel; level-- {
		if n.parts[level].exists {
			return lineage{level, n.parts[level].key}
		}
	}
	return lineage{}
}

// SameDirectory reports whether both nodes continue the same directory of a base layer. They may be nil.
func SameDirectory(before, after *Node) bool {
	areDirs := before.IsDir() && after.IsDir()
	return areDirs && before.lineage() != lineage{} && before.lineage() == after.lineage()
}

// Counterpart returns the SameDirectory in the other view, wherever that has it, or nil. It also returns nil if the
// owner cannot read one of the two paths in one of the views. The counterpart of a counterpart is dir.
func (c *Comparison) Counterpart(ctx context.Context, dir *Node) (*Node, error) {
	if dir.lineage() == (lineage{}) {
		return nil, nil
	}
	own, other := c.from, c.to
	if dir.view == c.to {
		own, other = c.to, c.from
	}
	found, err := other.locate(ctx, dir.lineage())
	if found == nil {
		return nil, err
	}
	self, err := own.locate(ctx, dir.lineage())
	if self == nil || self.Path != dir.Path {
		return nil, err
	}
	if _, isHidden, err := own.walkTo(ctx, found.Path); isHidden || err != nil {
		return nil, err
	}
	if _, isHidden, err := other.walkTo(ctx, dir.Path); isHidden || err != nil {
		return nil, err
	}
	if isVisited, err := c.isVisited(ctx, found); !isVisited {
		return nil, err
	}
	return found, nil
}

// isVisited reports whether Entries gives a directory of the later view that is elsewhere in the earlier one. If it is
// not stored, only the whiteout in the counterpart of its parent shows that it exists.
func (c *Comparison) isVisited(ctx context.Context, dir *Node) (bool, error) {
	parentKey, _ := split(keyOf(dir.Path))
	if dir.view != c.to || dir.IsStored() || parentKey == "" {
		return true, nil
	}
	parent, _, err := c.to.walkTo(ctx, pathOf(parentKey))
	if err != nil {
		return false, err
	}
	earlier, err := c.Counterpart(ctx, parent)
	if earlier == nil {
		return false, err
	}
	return c.isVisited(ctx, parent)
}

// locate returns the readable directory with that lineage, or nil.
func (v *View) locate(ctx context.Context, l lineage) (*Node, error) {
	key := l.key
	for level := l.level - 1; level >= changesLevel; level-- {
		moves, err := v.movesIn(ctx, level)
		if err != nil {
			return nil, err
		}
		key = afterMoves(key, moves)
	}
	dir, _, err := v.walkTo(ctx, pathOf(key))
	if dir == nil || dir.lineage() != l {
		return nil, err
	}
	return dir, nil
}

// afterMoves returns the key that a directory has once it or its nearest parent among moves has been renamed.
func afterMoves(key string, moves map[string]string) string {
	for dir := key; dir != ""; dir, _ = split(dir) {
		if moved, isMoved := moves[dir]; isMoved {
			return moved + key[len(dir):]
		}
	}
	return key
}

// movesIn returns the key of each renamed directory of a layer, by the key that it has in the layers beneath. The first
// call reads all directories of that layer.
func (v *View) movesIn(ctx context.Context, level int) (map[string]string, error) {
	if v.moves[level] != nil || v.trees[level] == nil {
		return v.moves[level], nil
	}
	moves := map[string]string{}
	var dirs parents[string]
	err := v.trees[level].scan(ctx, "").each(func(e *entry) error {
		if !e.isDir() {
			return v.step()
		}
		lower := e.mergesWith(dirs.of(e.key))
		dirs.push(e.key, lower)
		if lower == nowhere || e.xattr(xattrRedirect) == "" {
			return v.step()
		}
		moves[lower] = e.key
		return v.tables.add(len(lower) + len(e.key))
	})
	if err != nil {
		return nil, err
	}
	v.moves[level] = moves
	return moves, nil
}

// walkTo returns the directory at a path, or nil. It assumes that a base outside the store has all directories.
// isHidden is set if it ends at one that the owner cannot read.
func (v *View) walkTo(ctx context.Context, path string) (dir *Node, isHidden bool, _ error) {
	dir = v.Root()
	for name := range strings.SplitSeq(path, "/") {
		child, err := dir.childOrWhiteout(ctx, name)
		if err != nil {
			return nil, false, err
		}
		if child == nil && dir.IsPartial() {
			child = dir.unstoredDir(name)
		}
		if !child.IsDir() {
			return nil, false, nil
		}
		if !child.isReadable {
			return nil, true, nil
		}
		dir = child
	}
	return dir, false, nil
}
