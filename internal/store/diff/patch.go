package diff

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/worktree"
)

// The reasons for the omissions that only a patch has.
const (
	EmptyDirectory layer.Reason = "a patch cannot have an empty directory"
	Permissions    layer.Reason = "a patch has no permissions but whether a file is executable"
	TooLarge       layer.Reason = "it has more than 100 MiB"
	Obstructed     layer.Reason = "something that the patch does not delete is in its place"
	Converted      layer.Reason = "Git converts its content, as for a filter such as Git LFS"
	Gitlink        layer.Reason = "it is a submodule or another Git repository"
)

const (
	maxFileBytes = 100 << 20
	// maxPatchBytes limits both versions of all files. A patch has at most twice as much, and Git refuses one of 1 GiB.
	maxPatchBytes = 500 << 20
	// maxTableBytes limits the memory for symlinks and omissions.
	maxTableBytes = 12 << 20
)

// Patch writes a patch with which `git apply` turns the files of from into those of to, each as Git would store it. It
// verifies all content before it writes anything. Its last lines list the omissions, each as "# " and a
// [view.Change.Line].
//
// Whoever applies it may have push credentials. So with any filter it omits what [view.Export] does by default: Git's
// own files, unsafe names, and symlinks that may lead outside.
func Patch(ctx context.Context, w io.Writer, from, to *view.View, f Filter) (Summary, error) {
	// The first walk finds the symlinks, and fails if the second would.
	symlinks := map[string]int{}
	indexes := &worktree.Indexes{}
	rehearsal := &patcher{walker: walker{indexes: indexes}, symlinks: symlinks, kept: map[string]bool{}}
	rehearsal.accept = rehearsal.measure
	if _, err := rehearsal.walk(ctx, from, to, f); err != nil {
		return Summary{}, err
	}

	out := bufio.NewWriter(w)
	p := &patcher{walker: walker{indexes: indexes}, symlinks: symlinks, kept: map[string]bool{}, out: out}
	p.accept = p.write
	summary, err := p.walk(ctx, from, to, f)
	if err != nil {
		return Summary{}, err
	}
	if err := p.finish(ctx); err != nil {
		return Summary{}, err
	}
	summary.Omissions, summary.Missing = p.omissions, p.missing
	return summary, out.Flush()
}

// patcher is one walk, which decides what a patch can have.
type patcher struct {
	// accept is called for each file or symlink whose change the patch can have.
	accept func(context.Context, edit) error
	out    *bufio.Writer // nil in the first walk
	walker walker

	// kept has the paths that remain because their change was omitted. A directory that leads to one is there with a
	// trailing slash.
	kept map[string]bool
	// symlinks has the folded path of each symlink that the patch creates. It counts the files and symlinks that the
	// patch writes at or beneath that path.
	symlinks map[string]int
	delayed  []edit // the symlinks, until all else is written

	notes                    []byte // the lines of the omissions
	lastNoted                string // the path in the last of them
	omissions                int
	missing                  Paths
	contentBytes, tableBytes int64
}

// edit is a change of a file or a symlink.
type edit struct {
	pair
	changesOnlyMode bool
	// oldBlob and newBlob are set unless changesOnlyMode is.
	oldBlob, newBlob worktree.Blob
}

func (p *patcher) walk(ctx context.Context, from, to *view.View, f Filter) (Summary, error) {
	p.walker.comparesBlobs = true
	p.walker.emit = func(c change) error { return p.add(ctx, c) }
	err := p.walker.run(ctx, from, to, f)
	return p.walker.summary(), err
}

func (p *patcher) add(ctx context.Context, c change) error {
	if c.Type == view.Omission {
		return p.omit(c.pair, c.Change)
	}
	if c.isDir() {
		return p.addDir(ctx, c)
	}
	e := edit{pair: c.pair}
	if c.hasBoth() {
		isSame, err := p.walker.views.SameContent(ctx, c.before, c.after)
		if isSame && err == nil {
			isSame, err = p.walker.hasSameBlob(ctx, c.pair)
		}
		if err != nil {
			return err
		}
		e.changesOnlyMode = isSame
	}
	why, err := p.refusal(ctx, e)
	if why == "" && err == nil && !e.changesOnlyMode {
		why, err = p.readBlobs(ctx, &e)
	}
	if err != nil {
		return err
	}
	if why != "" {
		return p.omit(c.pair, view.Change{Path: c.Path, Reason: why})
	}
	return p.accept(ctx, e)
}

// readBlobs verifies both versions of a file. It returns a reason if Git would store content that is unknown.
func (p *patcher) readBlobs(ctx context.Context, e *edit) (_ layer.Reason, err error) {
	e.newBlob, err = p.walker.trees.to.Blob(ctx, e.after)
	if err == nil {
		e.oldBlob, err = p.walker.trees.from.Blob(ctx, e.before)
	}
	if errors.Is(err, worktree.ErrConverted) {
		return Converted, nil
	}
	return "", err
}

// addDir notes a change of a directory that does not follow from those of its files.
func (p *patcher) addDir(ctx context.Context, c change) error {
	if c.hasBoth() {
		return p.note(view.Change{Path: c.Path, Reason: Permissions})
	}
	dir := c.nodes()[0]
	if dir.IsPartial() { // the walker reports that
		return nil
	}
	errHasEntry := errors.New("the directory has an entry")
	err := dir.List(ctx, func(*view.Node) error { return errHasEntry })
	if errors.Is(err, errHasEntry) {
		return nil
	}
	if err != nil {
		return err
	}
	return p.note(view.Change{Path: c.Path, Reason: EmptyDirectory})
}

// refusal returns why the patch cannot have an edit, or "".
func (p *patcher) refusal(ctx context.Context, e edit) (layer.Reason, error) {
	if why := view.PathRefusal(e.path); why != "" {
		return why, nil
	}
	isSpecial := func(n *view.Node) bool { return n.Mode&(fs.ModeNamedPipe|fs.ModeSocket) != 0 }
	isHuge := func(n *view.Node) bool { return n.Size > maxFileBytes }
	switch {
	case e.any(isUnstored):
		return NotStored, nil
	case e.any(isSpecial):
		return layer.SpecialFile, nil
	case e.changesOnlyMode && gitMode(e.before) == gitMode(e.after):
		return Permissions, nil
	case !e.changesOnlyMode && e.any(isHuge):
		return TooLarge, nil
	case e.after == nil:
		return "", nil
	case p.isObstructed(e.path):
		return Obstructed, nil
	}
	// A file that is omitted after its inspection counts too. Otherwise each of its hard links would be read for free.
	if e.after.IsJudgedByContent() {
		if err := p.countContent(e.after); err != nil {
			return "", err
		}
	}
	return e.after.Refusal(ctx)
}

// countContent counts a file that is read.
func (p *patcher) countContent(n *view.Node) error {
	p.contentBytes += n.Size + int64(len(n.Target))
	if p.contentBytes > maxPatchBytes {
		return fmt.Errorf("%w for a patch: at %.100q, their files have more than %d MiB", layer.ErrTooLarge, n.Path, maxPatchBytes>>20)
	}
	return nil
}

// isObstructed reports whether something remains at a path, beneath it, or in the place of one of its directories. Git
// would refuse the whole patch then. The walk has passed those deletions, because it deletes before it adds.
func (p *patcher) isObstructed(path string) bool {
	for prefix := range prefixes(path) {
		if p.kept[prefix] {
			return true
		}
	}
	return p.kept[path+"/"]
}

// prefixes yields a path, and then those of its directories.
func prefixes(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for end := len(path); end > 0 && yield(path[:end]); {
			end = strings.LastIndexByte(path[:end], '/')
		}
	}
}

// omit notes that the patch leaves a path as it is.
func (p *patcher) omit(at pair, c view.Change) error {
	if err := p.keep(at); err != nil {
		return err
	}
	isInGit := c.Reason == layer.GitDirectory
	if isInGit { // one line covers the thousands of files in a repository
		for prefix := range prefixes(at.path) {
			if prefix != at.path && view.PathRefusal(prefix) == layer.GitDirectory {
				c.Path = prefix + "/"
			}
		}
	}
	if isInGit && c.Path == p.lastNoted {
		return nil
	}
	return p.note(c)
}

// keep records a deletion that the patch does not have.
func (p *patcher) keep(at pair) error {
	if at.after != nil {
		return nil
	}
	for prefix := range prefixes(at.path) {
		if prefix != at.path {
			prefix += "/"
		}
		if p.kept[prefix] {
			return nil
		}
		p.kept[prefix] = true
		if err := p.takeMemory(len(prefix)); err != nil {
			return err
		}
	}
	return nil
}

func (p *patcher) note(c view.Change) error {
	c.Type = view.Omission
	line := c.Line()
	p.omissions++
	if c.Reason != EmptyDirectory && c.Reason != Permissions && c.Reason != layer.SpecialFile && c.Reason != layer.GitDirectory {
		p.missing.add(c.Path)
	}
	p.lastNoted = c.Path
	p.notes = append(p.notes, "# "...)
	p.notes = append(p.notes, line...)
	return p.takeMemory(len(line))
}

// takeMemory counts an item of a table that has this many bytes.
func (p *patcher) takeMemory(bytes int) error {
	const item = 56
	p.tableBytes += int64(item + bytes)
	if p.tableBytes > maxTableBytes {
		return fmt.Errorf("%w for a patch: they have too many symlinks or omissions", layer.ErrTooLarge)
	}
	return nil
}

func isSymlink(n *view.Node) bool { return n != nil && n.Mode.Type() == fs.ModeSymlink }

// measure is the first walk's accept.
func (p *patcher) measure(_ context.Context, e edit) error {
	const headerBytes, pathsInHeader, nodeBytes = 128, 8, 700
	p.contentBytes += int64(headerBytes + pathsInHeader*len(e.path))
	if e.changesOnlyMode {
		return nil
	}
	for _, n := range e.nodes() {
		if err := p.countContent(n); err != nil {
			return err
		}
	}
	if !isSymlink(e.after) {
		return nil
	}
	p.symlinks[view.FoldPath(e.path)] = 0
	return p.takeMemory(len(e.nodes()) * (nodeBytes + 2*len(e.path) + len(e.after.Target))) // for its place in delayed
}

// write is the second walk's accept.
func (p *patcher) write(ctx context.Context, e edit) error {
	if e.after != nil && len(p.symlinks) > 0 { // folding is slow
		for prefix := range prefixes(view.FoldPath(e.path)) {
			if _, exists := p.symlinks[prefix]; exists {
				p.symlinks[prefix]++
			}
		}
	}
	if isSymlink(e.after) {
		p.delayed = append(p.delayed, e)
		return nil
	}
	return writeEdit(ctx, p.out, e)
}

// finish writes the symlinks and the omissions. It omits a symlink if any filesystem could take its name for that of
// another file or directory of the patch, which could then be written through it.
func (p *patcher) finish(ctx context.Context) (err error) {
	for _, e := range p.delayed {
		if p.symlinks[view.FoldPath(e.path)] > 1 {
			err = p.note(view.Change{Path: e.path, Reason: layer.UnsafeName})
		} else {
			err = writeEdit(ctx, p.out, e)
		}
		if err != nil {
			return err
		}
	}
	_, err = p.out.Write(p.notes)
	return err
}
