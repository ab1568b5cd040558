package view

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// ErrNotStored is returned for a path that only a base outside the store, such as an image, could contain.
var ErrNotStored = errors.New("the base is not in the store")

// The layers of a view, from top to bottom.
const (
	changesLevel = iota
	pinnedLevel
	snapshotLevel
	baseLevel
	levels
)

// View is the files that a mount of some layers shows, with the permissions of its owner. It reads only the chunks that
// a call needs, and follows no symlinks. A view and its nodes are for one goroutine, and for one request: their total
// work is limited to a multiple of the size of the layers.
//
// All calls can fail with ErrDamaged, which names the path, with ErrTooLarge, and with the errors of the chunks.
type View struct {
	trees [levels]*format.Reader // nil for a layer that is absent
	roots [levels]pack.Digest
	base  grant.Base
	owner grant.Owner

	tables    format.Budget
	stepsLeft int64
	// moves holds the renamed directories of each layer, or nil until they are needed. See movesIn.
	moves [baseLevel]map[string]string
}

// Open returns the view of all layers of c.
func Open(ctx context.Context, c layer.Content) (*View, error) {
	changes, err := format.Open(ctx, c.Changes)
	if err != nil {
		return nil, err
	}
	v, err := OpenLower(ctx, c, changes.Header.Base)
	if err != nil {
		return nil, err
	}
	v.add(changesLevel, changes, c.Changes.Root)
	return v, nil
}

// OpenLower returns the view of a mount of that base before its first change. It ignores c.Changes.
func OpenLower(ctx context.Context, c layer.Content, base grant.Base) (*View, error) {
	v := newView(base)
	trees := [levels]*layer.Tree{pinnedLevel: c.Pinned, snapshotLevel: c.Snapshot, baseLevel: c.Base}
	for level := baseLevel; level > changesLevel; level-- {
		if trees[level] == nil {
			continue
		}
		tree, err := format.OpenLower(ctx, *trees[level])
		if err != nil {
			return nil, err
		}
		v.add(level, tree, trees[level].Root)
	}
	return v, nil
}

func newView(base grant.Base) *View {
	const minSteps = 1 << 16
	return &View{base: base, tables: format.ExportBudget / 2, stepsLeft: minSteps} // a comparison has two views
}

// add puts a layer on top of the others.
func (v *View) add(level int, tree *format.Reader, root pack.Digest) {
	const stepsPerEntry, maxSteps = 32, 1 << 28
	v.trees[level] = tree
	v.roots[level] = root
	v.owner = tree.Header.Owner
	v.stepsLeft = min(v.stepsLeft+stepsPerEntry*tree.Header.Entries, maxSteps)
}

// Base returns the view of the base alone, without the layers above it.
func (v *View) Base() *View {
	base := newView(v.base)
	if v.trees[baseLevel] != nil {
		base.add(baseLevel, v.trees[baseLevel], v.roots[baseLevel])
	}
	base.owner = v.owner
	return base
}

// IsBase reports whether v has no layers above its base.
func (v *View) IsBase() bool {
	return v.trees[changesLevel] == nil && v.trees[pinnedLevel] == nil && v.trees[snapshotLevel] == nil
}

// LacksBase reports whether the base contains files that are not in the store. That is so for an image, and for a Git
// base that has not been stored.
func (v *View) LacksBase() bool { return v.trees[baseLevel] == nil && v.base.Kind != grant.KindEmpty }

// step counts an entry that was read. A few chunks can describe a tree without end, by sharing directories or by
// redirects.
func (v *View) step() error {
	v.stepsLeft--
	if v.stepsLeft < 0 {
		return fmt.Errorf("%w: their directories repeat themselves, or were renamed too often", layer.ErrTooLarge)
	}
	return nil
}

// dirPart is the directory of one layer that contributes to a directory of a view.
type dirPart struct {
	exists bool
	key    string     // in that layer
	list   format.Ref // zero if it is empty, or in a base that is not stored
	// damage is set if the layer may have such a directory, but has lost it.
	damage error
}

func (p dirPart) listing() format.Listing {
	return format.ListingOf(&format.Entry{Key: p.key, Stored: p.list})
}

// parts is a directory of a view.
type parts [levels]dirPart

func (v *View) rootParts() (root parts) {
	for level, tree := range v.trees {
		if tree != nil {
			root[level] = dirPart{exists: true, list: tree.Root.Stored}
		}
	}
	if v.LacksBase() {
		root[baseLevel].exists = true
	}
	return root
}

// find returns the topmost entry with that name in the layers from top down, or nil. After an error, level is the layer
// that has failed.
func (v *View) find(ctx context.Context, dir parts, top int, name string) (_ *format.Entry, level int, _ error) {
	for level = top; level < levels; level++ {
		if dir[level].damage != nil {
			return nil, level, dir[level].damage
		}
		if dir[level].list.Form == format.FormNone {
			continue
		}
		e, err := v.trees[level].FindIn(ctx, dir[level].listing(), name)
		if e != nil || err != nil {
			return e, level, err
		}
	}
	return nil, level, nil
}

// enter returns the parts of dir, which is an entry of that layer in parent.
func (v *View) enter(ctx context.Context, parent parts, level int, dir *format.Entry) (parts, error) {
	merged, err := v.continuedBy(ctx, parent, level, dir)
	merged[level] = dirPart{exists: true, key: dir.Key, list: dir.Stored}
	return merged, err
}

// continuedBy returns the directory of the layers beneath level that dir continues. A redirect leads only to those
// layers, so redirects cannot form a loop.
func (v *View) continuedBy(ctx context.Context, parent parts, level int, dir *format.Entry) (at parts, err error) {
	redirect, isAbsolute := strings.CutPrefix(dir.Xattr(format.XattrRedirect), "/")
	isNew := dir.Covers == format.CoversNothing || dir.Covers == format.CoversFile
	switch {
	case level == baseLevel || dir.Xattr(format.XattrOpaque) != "":
		return parts{}, nil
	case redirect == "":
		at, err = v.descend(ctx, parent, level+1, dir.Name())
		if isNew && v.LacksBase() { // only the entry knows what that base contains in its place
			at[baseLevel] = dirPart{}
		}
		return at, err
	case isAbsolute:
		at = v.rootParts()
	default:
		at = parent
	}
	for name := range strings.SplitSeq(redirect, "/") {
		at, err = v.descend(ctx, at, level+1, name)
		if err != nil {
			return parts{}, err
		}
	}
	return at, nil
}

// descend returns the subdirectory with that name in the layers from top down. It keeps damage in the result, because
// the layers above may contain all that a caller needs.
func (v *View) descend(ctx context.Context, parent parts, top int, name string) (sub parts, _ error) {
	if err := v.step(); err != nil {
		return sub, err
	}
	e, level, err := v.find(ctx, parent, top, name)
	switch {
	case errors.Is(err, layer.ErrDamaged):
		sub[level].damage = err
		return sub, nil
	case err != nil:
		return sub, err
	case e == nil:
		return v.unstoredChild(parent, name), nil
	case !e.IsDir():
		return sub, nil
	}
	return v.enter(ctx, parent, level, e)
}

// unstoredChild returns the subdirectory that a base outside the store may contain.
func (v *View) unstoredChild(parent parts, name string) (sub parts) {
	if v.LacksBase() && parent[baseLevel].exists {
		sub[baseLevel] = dirPart{exists: true, key: format.Join(parent[baseLevel].key, name)}
	}
	return sub
}

// Root returns the top directory.
func (v *View) Root() *Node {
	for level, tree := range v.trees {
		if tree != nil {
			root := *tree.Root
			n := v.describe("", level, &root)
			n.parts = v.rootParts()
			return n
		}
	}
	return &Node{Mode: fs.ModeDir | 0o755, view: v, parts: v.rootParts(), isReadable: true}
}

// Lookup returns the node at a path. That of the root is "" or ".".
//
// Errors: fs.ErrNotExist, also for a path beneath a symlink or beneath a directory that the owner cannot read; and
// ErrNotStored.
func (v *View) Lookup(ctx context.Context, path string) (*Node, error) {
	n := v.Root()
	for name := range strings.SplitSeq(path, "/") {
		if name == "" || name == "." {
			continue
		}
		if err := n.CheckDirectory(); err != nil {
			return nil, err
		}
		if format.IsInvalidName(name) || len(path) >= format.MaxKey {
			return nil, unavailable(path, `is too long, or contains ".." or a NUL`)
		}
		child, err := n.childOrWhiteout(ctx, name)
		switch {
		case err != nil:
			return nil, err
		case child == nil && n.IsPartial():
			return nil, fmt.Errorf("%s is not among the changes, and %w: mount it to read the files of %s", format.Quote(format.KeyOf(path)), ErrNotStored, v.base)
		case child == nil || child.isWhiteout():
			return nil, unavailable(path, "does not exist")
		}
		n = child
	}
	return n, nil
}

// unavailableError is fs.ErrNotExist, with the reason why a path cannot be read.
type unavailableError string

func (e unavailableError) Error() string { return string(e) }
func (unavailableError) Unwrap() error   { return fs.ErrNotExist }

func unavailable(path, why string) error {
	return unavailableError(format.Quote(format.KeyOf(path)) + " " + why)
}
