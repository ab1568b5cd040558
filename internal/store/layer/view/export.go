package view

import (
	"archive/tar"
	"bufio"
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

const (
	// ChangesFile is the last member of an exported tar, unless it would be empty. It lists what a tar cannot express:
	// a [Change.Line] for each deletion, renamed directory and omission.
	ChangesFile = ".node-mounts-changes.jsonl"
	// MaxHoles is how many bytes of holes one export writes as zeros.
	MaxHoles = 1 << 30
	// maxExportedKey leaves room for the directory to unpack into.
	maxExportedKey = 2048
)

// Export writes the added and modified files of all layers of c above its base as a plain tar, and returns the
// number of omissions. It omits what the owner could not read in the mount, and all that could harm a user who unpacks
// it into an empty directory with a naive tool, on any system. Unless withGit is set, that includes every .git, and the
// files that make Git run commands in a directory of another name. It verifies all that it exports before it writes
// anything. After an error, the tar has no end marker.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the chunks and of w.
func Export(ctx context.Context, w io.Writer, c layer.Content, withGit bool) (omissions int, err error) {
	walker, err := newWalker(ctx, c)
	if err != nil {
		return 0, err
	}
	return export(w, walker, withGit)
}

func export(w io.Writer, walker *walker, withGit bool) (omissions int, _ error) {
	out := bufio.NewWriterSize(w, format.BufferSize)
	x := exporter{
		walker:  walker,
		tar:     tar.NewWriter(out),
		withGit: withGit,
		links:   map[uint64]string{},
		refused: map[string]layer.Reason{},
		folded:  map[string]int{},
	}
	if err := x.survey(x.plan); err != nil {
		return 0, err
	}
	if err := x.walk(x.add); err != nil {
		return 0, err
	}
	if err := x.writeSymlinks(); err != nil {
		return 0, err
	}
	if err := x.writeChangesFile(); err != nil {
		return 0, err
	}
	if err := x.tar.Close(); err != nil {
		return 0, err
	}
	if err := out.Flush(); err != nil {
		return 0, err
	}
	return x.omissions, nil
}

// exporter writes a tar in two walks: plan fills the tables, and add writes the members.
type exporter struct {
	*walker
	tar     *tar.Writer
	withGit bool

	// links holds the first exported name of each file with several hard links.
	links map[uint64]string
	holes int64 // the bytes of holes that are written as zeros
	// refused holds the keys of the members that are omitted because of their content.
	refused map[string]layer.Reason
	// folded holds the folded key of each symlink, and counts the members with that key, including the symlink.
	folded map[string]int

	symlinks  []*format.Entry // to be written last
	notes     []byte          // the content of ChangesFile
	omissions int
}

// writeSymlinks is called after all other members, so that none of them is unpacked through a symlink. Nor is another
// symlink, because one is omitted if any filesystem could take its name for that of another member.
func (x *exporter) writeSymlinks() error {
	for _, e := range x.symlinks {
		if err := x.writeSymlink(e); err != nil {
			return err
		}
	}
	return nil
}

func (x *exporter) writeSymlink(e *format.Entry) error {
	if x.folded[fold(e.Key)] > 1 {
		return x.omit(e, layer.UnsafeName)
	}
	return x.writeHeader(e, tar.Header{Typeflag: tar.TypeSymlink, Name: format.PathOf(e.Key), Linkname: e.Target})
}

func (x *exporter) writeChangesFile() error {
	if x.hasLongPaths {
		if err := x.note(longPathsOmission()); err != nil {
			return err
		}
	}
	if len(x.notes) == 0 {
		return nil
	}
	header := tar.Header{Typeflag: tar.TypeReg, Name: ChangesFile, Size: int64(len(x.notes))}
	if err := x.writeHeader(&format.Entry{Mode: 0o644}, header); err != nil {
		return err
	}
	_, err := x.tar.Write(x.notes)
	return err
}

// pathRefusal returns why neither the tar nor ChangesFile can name a key or anything beneath it, or "".
func (x *exporter) pathRefusal(key string) layer.Reason {
	names := strings.Split(format.PathOf(key), "/")
	switch {
	case key == "":
		return ""
	case len(key) > maxExportedKey:
		return layer.PathTooLong
	case slices.ContainsFunc(names, unsafeName) || hasDrive(names[0]) || fold(names[0]) == ChangesFile:
		return layer.UnsafeName
	case !x.withGit && inGit(key):
		return layer.GitDirectory
	}
	return ""
}

// refusal returns why e cannot be in a tar, or "".
func (x *exporter) refusal(e *format.Entry) layer.Reason {
	if why := x.pathRefusal(e.Key); why != "" {
		return why
	}
	switch {
	case x.refused[e.Key] != "":
		return x.refused[e.Key]
	case e.Is(format.TypeFIFO) || e.Is(format.TypeSocket):
		return layer.SpecialFile
	case e.Is(format.TypeSymlink) && !staysInside(e):
		return layer.UnsafeLink
	}
	return ""
}

// isMember reports whether an entry belongs in the tar, unless refusal has a reason against it.
func isMember(e *format.Entry, p place) bool {
	if e.Key == "" || p.hidden || e.Is(format.TypeWhiteout) {
		return false
	}
	return e.IsDir() || !e.Same
}

// isLinkedFile reports whether an entry is one of several names of a file that is not empty.
func isLinkedFile(e *format.Entry) bool { return e.Link != 0 && e.Size > 0 }

// plan is the first walk's visit of an entry.
func (x *exporter) plan(e *format.Entry, p place) error {
	if !isMember(e, p) || x.refusal(e) != "" {
		return nil
	}
	why, err := x.contentRefusal(e)
	switch {
	case err != nil:
		return err
	case why != "":
		x.refused[e.Key] = why
		return x.tables.Add(len(e.Key))
	case e.Is(format.TypeSymlink):
		const entrySize = 250 // for its place in x.symlinks
		x.folded[fold(e.Key)] = 0
		return x.tables.Add(2*len(e.Key) + len(e.Target) + entrySize)
	case x.links[e.Link] != "":
		return nil
	}
	x.holes += e.Size - e.Stored.Data
	if !isLinkedFile(e) {
		return nil
	}
	x.links[e.Link] = e.Key
	return x.tables.Add(len(e.Key))
}

// contentRefusal returns why the content of e cannot be in the tar, or "". It reads a file to verify it, but only once
// for all its names.
func (x *exporter) contentRefusal(e *format.Entry) (layer.Reason, error) {
	isJudgedByName := e.Size == 0 || e.Link != 0
	switch {
	case isJudgedByName && !x.withGit && isGitFile(e, nil):
		return layer.GitFile, nil
	case e.Size == 0 || x.links[e.Link] != "":
		return "", nil
	case e.Size-e.Stored.Data > MaxHoles-x.holes:
		return layer.TooSparse, nil
	}
	start, err := inspect(e)
	if err == nil && !x.withGit && isGitFile(e, start) {
		return layer.GitFile, nil
	}
	return "", format.PathError("read", e.Key, err)
}

// inspect reads all data of a file, and returns what isGitFile needs of it.
func inspect(e *format.Entry) (start []byte, err error) {
	keepStart := needsInspection(e)
	err = e.Content(func(offset int64, data []byte) error {
		if keepStart && offset == int64(len(start)) {
			start = append(start, data[:min(len(data), maxInspected-len(start))]...)
		}
		return nil
	})
	return start, err
}

// noteChanges notes what a tar cannot express about e. Users apply these lines to their own directory, so a deletion
// or a rename must be as harmless as a member.
func (x *exporter) noteChanges(e *format.Entry, p place) error {
	for _, c := range x.changes(e, p) {
		if c.Type == Added || c.Type == Modified {
			continue
		}
		why := x.changeRefusal(c, e, p)
		isReportedAsMember := why != "" && isMember(e, p) && x.pathRefusal(e.Key) != ""
		if isReportedAsMember || x.inOmittedDirectory(e) {
			continue
		}
		if why != "" {
			c = Change{Type: Omission, Path: c.Path, Reason: why}
		}
		if err := x.note(c); err != nil {
			return err
		}
	}
	return nil
}

// changeRefusal returns why a change of e cannot be in ChangesFile, or "".
func (x *exporter) changeRefusal(c Change, e *format.Entry, p place) layer.Reason {
	switch {
	case c.Type == Omission:
		return ""
	case c.Type == Deleted || x.pathRefusal(e.Key) != "":
		return x.pathRefusal(e.Key)
	case !x.withGit && mayHoldGitFiles(e.Name()):
		return layer.GitFile
	}
	return x.pathRefusal(p.merged) // the directory that was renamed
}

// inOmittedDirectory reports whether the omission of a directory stands for e too.
func (x *exporter) inOmittedDirectory(e *format.Entry) bool {
	parent, _ := format.Split(e.Key)
	return x.pathRefusal(parent) != ""
}

// add is the second walk's visit of an entry.
func (x *exporter) add(e *format.Entry, p place) error {
	if err := x.noteChanges(e, p); err != nil {
		return err
	}
	if !isMember(e, p) {
		return nil
	}
	if why := x.refusal(e); why != "" {
		if x.inOmittedDirectory(e) {
			return nil
		}
		return x.omit(e, why)
	}
	if len(x.folded) > 0 { // folding is slow
		folded := fold(e.Key)
		if _, isSymlink := x.folded[folded]; isSymlink {
			x.folded[folded]++
		}
	}
	return x.writeMember(e)
}

func (x *exporter) writeMember(e *format.Entry) error {
	switch {
	case e.IsDir():
		return x.writeHeader(e, tar.Header{Typeflag: tar.TypeDir, Name: format.PathOf(e.Key) + "/", Mode: 0o700})
	case e.Is(format.TypeSymlink):
		e.Xattrs = nil // they would take memory that plan has not counted
		x.symlinks = append(x.symlinks, e)
		return nil
	case !isLinkedFile(e) || x.links[e.Link] == e.Key:
		return x.writeFile(e)
	}
	return x.writeHeader(e, tar.Header{Typeflag: tar.TypeLink, Name: format.PathOf(e.Key), Linkname: format.PathOf(x.links[e.Link])})
}

func (x *exporter) omit(e *format.Entry, why layer.Reason) error {
	return x.note(Change{Type: Omission, Path: e.DisplayPath(), Reason: why})
}

// note adds a change to ChangesFile.
func (x *exporter) note(c Change) error {
	if c.Type == Omission {
		x.omissions++
	}
	line := c.Line()
	x.notes = append(x.notes, line...)
	return x.tables.Add(len(line))
}

// writeHeader starts a member, with the harmless permissions of e and without its owners.
func (x *exporter) writeHeader(e *format.Entry, h tar.Header) error {
	const maxSeconds = 1<<33 - 1 // the header's field has 11 octal digits
	h.Format = tar.FormatGNU     // it allows names that are not UTF-8
	h.Mode |= 0o600 | int64(e.Mode&0o755)
	h.ModTime = time.Unix(min(max(e.Seconds, 0), maxSeconds), 0)
	return x.tar.WriteHeader(&h)
}

func (x *exporter) writeFile(e *format.Entry) error {
	if err := x.writeHeader(e, tar.Header{Typeflag: tar.TypeReg, Name: format.PathOf(e.Key), Size: e.Size}); err != nil {
		return err
	}
	if e.Size == 0 {
		return nil
	}
	return format.PathError("export", e.Key, format.WriteWithHoles(x.tar, e))
}
