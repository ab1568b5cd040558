package view

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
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

// Compare returns a comparison of two views with the same base layers. One of them may be a [View.Base].
func Compare(ctx context.Context, from, to *View) (_ *Comparison, err error) {
	const maxSparseBytes = 4 << 30
	areCheckpoints := from.trees[changesLevel] != nil && to.trees[changesLevel] != nil
	if hasSameBase := from.roots[baseLevel] == to.roots[baseLevel] && from.base.SameContent(to.base); !hasSameBase {
		return nil, ErrOtherBase
	}
	for level := changesLevel + 1; level < baseLevel; level++ {
		isInBoth := from.trees[level] != nil && to.trees[level] != nil
		mustMatch := areCheckpoints || isInBoth
		if mustMatch && from.roots[level] != to.roots[level] {
			return nil, ErrOtherBase
		}
	}
	c := &Comparison{from: from, to: to, sparseBytesLeft: maxSparseBytes}
	if areCheckpoints {
		c.linksDiffer, err = linksDiffer(ctx, from.trees[changesLevel], to.trees[changesLevel])
	}
	return c, err
}

// linksDiffer reports whether the same link number may name files with other content in two trees. A further name stores
// only that number, so its directory would then have the same digest in both although the file has changed.
//
// The writer derives the number from the content, but it has only 32 bits, and a tenant can make two collide. The first
// names of such files are in directories that differ, so this reads no others.
func linksDiffer(ctx context.Context, from, to *format.Reader) (bool, error) {
	files := linkedFiles{}
	a := from.Scan(ctx, "")
	b := to.Scan(ctx, "")
	for a.Peek() != nil || b.Peek() != nil {
		x, y := popPair(a, b)
		if !files.add(x) || !files.add(y) {
			return true, nil
		}
		if x == nil || y == nil {
			continue
		}
		if x.IsDir() && y.IsDir() && x.Stored == y.Stored {
			a.Skip(x.Key)
			b.Skip(y.Key)
		}
	}
	return false, errors.Join(a.Err, b.Err)
}

// linkedFiles holds a digest of the mode and the content for each link number.
type linkedFiles map[uint64]pack.Digest

// add notes the first name of a file with several, and ignores nil and any other entry. It returns false if a number
// is ambiguous, or if damage or their count makes it impossible to know.
func (f linkedFiles) add(e *format.Entry) (isUnambiguous bool) {
	const maxLinks = 100_000
	if e == nil || e.Link == 0 || e.Repeated {
		return e == nil || !e.Is(format.TypeLost)
	}
	file := e.ContentDigest()
	if known, isKnown := f[e.Link]; isKnown {
		return known == file
	}
	f[e.Link] = file
	return len(f) <= maxLinks
}

// popPair consumes the lowest key of two streams. The result is nil for one that does not contain it.
func popPair(a, b *format.Stream) (x, y *format.Entry) {
	x = a.Peek()
	y = b.Peek()
	switch {
	case x == nil:
		return nil, b.Pop()
	case y == nil || x.Key < y.Key:
		return a.Pop(), nil
	case y.Key < x.Key:
		return nil, b.Pop()
	}
	return a.Pop(), b.Pop()
}

// Identical reports whether two directories are certain to contain the same entries at every depth. It reads nothing.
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
	mayHideChange := c.linksDiffer && after.parts[changesLevel].list.Form != format.FormNone
	return !mayHideChange && CanPair(before, after)
}

// CanPair reports whether the entries of two directories can be compared. They cannot if they continue different
// directories of a base that is not stored.
func CanPair(before, after *Node) bool {
	return !after.view.LacksBase() || before.parts[baseLevel] == after.parts[baseLevel]
}

// Entries visits the names of two directories that CanPair, sorted, with the node that each contains for them, or nil.
// One of the directories may be nil. Entries that only a base outside the store contains are equal in both, and not
// visited. The caller checks IsReadable.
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

// inferChild returns what n inherits from a base that is not stored, or nil. other is the entry of that name in the other
// view, which knows what it covers. n may be nil.
func (n *Node) inferChild(other *Node, inBase covered) *Node {
	if n == nil || !n.IsPartial() || inBase.covers == format.CoversNothing {
		return nil
	}
	mayBeDir := inBase.covers == format.CoversUnknown && other.IsDir()
	if inBase.covers == format.CoversDir || mayBeDir {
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

// Counterpart returns the same directory in the other view, at whatever path, or nil. It also returns nil if the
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
	parentKey, _ := format.Split(format.KeyOf(dir.Path))
	if dir.view != c.to || dir.IsStored() || parentKey == "" {
		return true, nil
	}
	parent, _, err := c.to.walkTo(ctx, format.PathOf(parentKey))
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
	dir, _, err := v.walkTo(ctx, format.PathOf(key))
	if dir == nil || dir.lineage() != l {
		return nil, err
	}
	return dir, nil
}

// afterMoves returns the key that a directory has once it or its nearest parent among moves has been renamed.
func afterMoves(key string, moves map[string]string) string {
	for dir := key; dir != ""; dir, _ = format.Split(dir) {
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
	var dirs format.Parents[string]
	err := v.trees[level].Scan(ctx, "").Each(func(e *format.Entry) error {
		if !e.IsDir() {
			return v.step()
		}
		lower := e.MergesWith(dirs.Of(e.Key))
		dirs.Push(e.Key, lower)
		if lower == format.Nowhere || e.Xattr(format.XattrRedirect) == "" {
			return v.step()
		}
		moves[lower] = e.Key
		return v.tables.Add(len(lower) + len(e.Key))
	})
	if err != nil {
		return nil, err
	}
	v.moves[level] = moves
	return moves, nil
}

// walkTo returns the directory at a path, or nil. It assumes that a base outside the store contains all directories.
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
