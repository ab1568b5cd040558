package view

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Node is a file, a directory or a symlink of a [View].
type Node struct {
	// Path is relative to the mount, and "" for the root. The tenant chooses it, and it need not be UTF-8.
	Path    string
	Mode    fs.FileMode
	Size    int64 // of a regular file
	ModTime time.Time
	Target  string // of a symlink

	view *View
	// entry is the topmost one at this path, and level its layer. It is nil for a node of a base that is not stored.
	entry      *format.Entry
	level      int
	parts      parts // of a directory
	isReadable bool
}

// ExportFile writes the content of one regular file of c. See [View.Lookup] and [Node.Read].
func ExportFile(ctx context.Context, w io.Writer, c layer.Content, path string) error {
	v, err := Open(ctx, c)
	if err != nil {
		return err
	}
	file, err := v.Lookup(ctx, path)
	if err != nil {
		return err
	}
	return file.Read(ctx, w)
}

// describe returns a node without its parts. It changes e to what the mount shows.
func (v *View) describe(path string, level int, e *format.Entry) *Node {
	const setUID, setGID = 0o4000, 0o2000
	switch { // see upperdir.RestoreOptions.SetID
	case level <= pinnedLevel:
	case e.IsDir():
		e.Mode &^= setUID
	default:
		e.Mode &^= setUID | setGID
	}
	if level != changesLevel {
		e.Xattrs = slices.Clone(e.Xattrs)
		format.NewOwnerMap(v.trees[level].Header, v.owner).Apply(e)
	}
	n := &Node{Path: path, Mode: fileMode(e.Mode), Size: e.Size, ModTime: modTime(e), Target: e.Target, view: v, entry: e, level: level}
	n.isReadable = format.IsReadable(e, v.owner)
	e.Xattrs = nil // a walk holds the nodes of all open directories
	return n
}

func fileMode(stMode uint32) fs.FileMode {
	mode := fs.FileMode(stMode) & fs.ModePerm
	switch stMode & format.TypeMask {
	case format.TypeDir:
		mode |= fs.ModeDir
	case format.TypeSymlink:
		mode |= fs.ModeSymlink
	case format.TypeFIFO:
		mode |= fs.ModeNamedPipe
	case format.TypeSocket:
		mode |= fs.ModeSocket
	}
	for i, flag := range [...]fs.FileMode{fs.ModeSticky, fs.ModeSetgid, fs.ModeSetuid} {
		if stMode&(0o1000<<i) != 0 {
			mode |= flag
		}
	}
	return mode
}

// newChild returns the node for an entry of n in that layer.
func (n *Node) newChild(ctx context.Context, level int, e *format.Entry) (_ *Node, err error) {
	v := n.view
	childPath := path.Join(n.Path, e.Name())
	var merged parts
	switch {
	case e.IsDir():
		merged, err = v.enter(ctx, n.parts, level, e)
	case e.Repeated:
		e, err = v.trees[level].Resolve(ctx, e, &v.tables)
	}
	if err == nil && e.Is(format.TypeLost) {
		err = e.Loss.Err
	}
	if err != nil {
		return nil, format.PathError("read", format.KeyOf(childPath), err)
	}
	child := v.describe(childPath, level, e)
	child.parts = merged
	return child, nil
}

func (n *Node) childOrWhiteout(ctx context.Context, name string) (*Node, error) {
	e, level, err := n.view.find(ctx, n.parts, changesLevel, name)
	if e == nil || err != nil {
		return nil, format.PathError("read", format.KeyOf(path.Join(n.Path, name)), err)
	}
	return n.newChild(ctx, level, e)
}

// Child returns the stored entry of a directory with that name. It returns nil if there is none, or if the owner
// cannot read the directory.
func (n *Node) Child(ctx context.Context, name string) (*Node, error) {
	if !n.isReadable {
		return nil, nil
	}
	child, err := n.childOrWhiteout(ctx, name)
	if child.isWhiteout() {
		return nil, nil
	}
	return child, err
}

func (n *Node) isWhiteout() bool {
	return n != nil && n.entry != nil && n.entry.Is(format.TypeWhiteout)
}

// Name returns the last element of the path.
func (n *Node) Name() string { return path.Base(n.Path) }

// IsDir reports whether n is a directory. It may be nil.
func (n *Node) IsDir() bool { return n != nil && n.Mode.IsDir() }

// IsReadable reports whether the owner of the mount may read the file, or list and enter the directory.
func (n *Node) IsReadable() bool { return n.isReadable }

// IsStored is false for a node of a base that is not in the store. Only a [Comparison] gives such nodes, and knows no
// more of them than whether they are directories.
func (n *Node) IsStored() bool { return n.entry != nil }

// IsPartial reports whether a directory may contain more entries in a base that is not in the store.
func (n *Node) IsPartial() bool { return n.view.LacksBase() && n.parts[baseLevel].exists }

// Digest is equal for stored files with the same permissions and content.
func (n *Node) Digest() pack.Digest { return n.entry.ContentDigest() }

// check returns fs.ErrNotExist unless n has that type, and the owner can read it.
func (n *Node) check(fileType fs.FileMode, name string) error {
	switch {
	case n.Mode.Type() == fs.ModeSymlink:
		return unavailable(n.Path, fmt.Sprintf("is a symlink to %.200q, which is not followed", n.Target))
	case n.Mode.Type() != fileType:
		return unavailable(n.Path, "is not a "+name)
	case !n.isReadable:
		return unavailable(n.Path, "is not readable by the owner of the mount")
	}
	return nil
}

// CheckDirectory returns fs.ErrNotExist unless n is a directory that the owner can read.
func (n *Node) CheckDirectory() error { return n.check(fs.ModeDir, "directory") }

// List visits the stored entries of a directory, sorted by name. See IsPartial.
//
// Errors: fs.ErrNotExist unless n is a directory that the owner can read, and those of visit.
func (n *Node) List(ctx context.Context, visit func(*Node) error) error {
	if err := n.CheckDirectory(); err != nil {
		return err
	}
	entries := newCursor(n)
	for {
		name, err := entries.peek(ctx)
		if name == "" {
			return err
		}
		child, _, err := entries.take(ctx, name)
		if err == nil && !child.isWhiteout() {
			err = visit(child)
		}
		if err != nil {
			return err
		}
	}
}

// Read verifies all content of a regular file, and then writes it. Errors: those of [Node.Stream].
func (n *Node) Read(ctx context.Context, w io.Writer) error {
	if err := n.Stream(ctx, io.Discard); err != nil {
		return err
	}
	return n.Stream(ctx, w)
}

// Stream writes the content of a regular file, with zeros for its holes.
//
// Errors: fs.ErrNotExist unless n is a regular file that the owner can read; ErrTooLarge if its holes exceed MaxHoles;
// ErrNotStored; and those of w.
func (n *Node) Stream(ctx context.Context, w io.Writer) error {
	if err := n.check(0, "regular file"); err != nil {
		return err
	}
	key := format.KeyOf(n.Path)
	switch {
	case !n.IsStored():
		return format.PathError("read", key, ErrNotStored)
	case n.Size-n.entry.Stored.Data > MaxHoles:
		return fmt.Errorf("%w: %s has more than %d bytes of holes", layer.ErrTooLarge, format.Quote(key), MaxHoles)
	}
	return format.PathError("read", key, format.WriteWithHoles(w, n.withContent(ctx)))
}

// withContent returns a copy of the entry, with the key that it has in the view.
func (n *Node) withContent(ctx context.Context) *format.Entry {
	e := *n.entry
	e.Key = format.KeyOf(n.Path)
	e.Content = func(visit format.VisitData) error { return n.view.trees[n.level].ReadContent(ctx, n.entry, visit) }
	return &e
}

// Refusal returns why [Export] would leave out a stored file or symlink with this path and content, or "". It does not
// judge the path itself: see PathRefusal.
func (n *Node) Refusal(ctx context.Context) (layer.Reason, error) {
	e := n.withContent(ctx)
	e.Link = 0 // the caller gives each name its own content
	switch {
	case e.Is(format.TypeFIFO) || e.Is(format.TypeSocket):
		return layer.SpecialFile, nil
	case e.Is(format.TypeSymlink) && !staysInside(e):
		return layer.UnsafeLink, nil
	case e.Is(format.TypeSymlink) && mayMean(e.Name(), ".gitmodules"): // Git refuses to create it
		return layer.GitFile, nil
	}
	var start []byte
	if needsInspection(e) {
		var err error
		if start, err = inspect(e); err != nil {
			return "", format.PathError("read", e.Key, err)
		}
	}
	if isGitFile(e, start) {
		return layer.GitFile, nil
	}
	return "", nil
}

// IsJudgedByContent reports whether the Refusal of a regular file depends on its content.
func (n *Node) IsJudgedByContent() bool { return needsInspection(n.entry) }

// PathRefusal returns why [Export] would neither add nor delete a path, or "".
func PathRefusal(path string) layer.Reason { return new(exporter).pathRefusal(format.KeyOf(path)) }

// FoldPath returns the same for paths that some filesystem may take for one.
func FoldPath(path string) string { return format.PathOf(fold(format.KeyOf(path))) }

// cursor merges the listings of a directory's parts.
type cursor struct {
	dir   *Node // nil for a directory that does not exist
	lists [levels]format.Listing
	heads [levels]*format.Entry // the next entry of each list, or nil if that has not been read
}

func newCursor(dir *Node) *cursor {
	c := &cursor{dir: dir}
	if dir == nil {
		return c
	}
	for level, p := range dir.parts {
		c.lists[level] = p.listing()
	}
	return c
}

// peek returns the next name, or "" at the end and after an error.
func (c *cursor) peek(ctx context.Context) (next string, _ error) {
	if c.dir == nil {
		return "", nil
	}
	for level := range levels {
		if err := c.load(ctx, level); err != nil {
			return "", format.PathError("list", format.KeyOf(c.dir.Path), err)
		}
		if head := c.heads[level]; head != nil {
			next = earlierName(next, head.Name())
		}
	}
	return next, nil
}

// earlierName returns the name that sorts first. "" means none.
func earlierName(a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return min(a, b)
}

func (c *cursor) load(ctx context.Context, level int) error {
	v := c.dir.view
	if damage := c.dir.parts[level].damage; damage != nil {
		return damage
	}
	if c.heads[level] != nil || c.lists[level].IsDone() {
		return nil
	}
	e, err := v.trees[level].NextIn(ctx, &c.lists[level])
	if e == nil {
		return err
	}
	if e.Is(format.TypeLost) {
		return e.Loss.Err
	}
	c.heads[level] = e
	return v.step()
}

// covered is what the entries of one name have recorded about the base, when they were saved.
type covered struct {
	covers format.Coverage
	same   bool
}

// take returns the node with that name, which may be a whiteout, or nil if peek has returned a later name.
func (c *cursor) take(ctx context.Context, name string) (_ *Node, inBase covered, _ error) {
	var top *format.Entry
	var topLevel int
	inBase.same = true
	for level, e := range c.heads {
		if e == nil || e.Name() != name {
			continue
		}
		if top == nil {
			top, topLevel = e, level
		}
		inBase = covered{e.Covers, e.Same && inBase.same}
		c.heads[level] = nil
	}
	if top == nil {
		return nil, covered{}, nil
	}
	n, err := c.dir.newChild(ctx, topLevel, top)
	return n, inBase, err
}

// releaseIfDeep frees the chunks of a deep directory, before its caller enters a subdirectory. peek reads them again.
func (c *cursor) releaseIfDeep() {
	const heldDepth = 16
	if c.dir == nil || strings.Count(c.dir.Path, "/") < heldDepth {
		return
	}
	for level, head := range c.heads {
		c.lists[level].Release(head)
		c.heads[level] = nil
	}
}
