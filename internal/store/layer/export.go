package layer

import (
	"archive/tar"
	"bufio"
	"context"
	"io"
	"slices"
	"strings"
	"time"
)

const (
	// ChangesFile is the last member of an exported tar, unless it would be empty. It has what a tar cannot express:
	// a [Change.Line] for each deletion, renamed directory and omission.
	ChangesFile = ".node-mounts-changes.jsonl"
	// MaxHoles is how many bytes of holes one export writes as zeros.
	MaxHoles = 1 << 30
	// maxExportedKey leaves room for the directory to unpack into.
	maxExportedKey = 2048
)

// Export writes the added and modified files of the changes and their base snapshot as a plain tar, and returns the
// number of omissions. It omits what the owner could not read in the mount, and all that could harm a user who unpacks
// it into an empty directory with a naive tool, on any system. Unless withGit is set, that includes every .git, and the
// files that make Git run commands in a directory of another name. It verifies all that it exports before it writes
// anything. After an error, the tar has no end marker.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the chunks and of w.
func Export(ctx context.Context, w io.Writer, c Content, withGit bool) (omissions int, err error) {
	walker, err := newWalker(ctx, c)
	if err != nil {
		return 0, err
	}
	return export(w, walker, withGit)
}

func export(w io.Writer, walker *walker, withGit bool) (omissions int, _ error) {
	out := bufio.NewWriterSize(w, bufferSize)
	x := exporter{
		walker:  walker,
		tar:     tar.NewWriter(out),
		withGit: withGit,
		links:   map[uint64]string{},
		refused: map[string]Reason{},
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

	// links has the first exported name of each file with several hard links.
	links map[uint64]string
	holes int64 // the bytes of holes that are written as zeros
	// refused has the keys of the members that are omitted because of their content.
	refused map[string]Reason
	// folded has the folded key of each symlink, and counts the members with that key, including the symlink.
	folded map[string]int

	symlinks  []*entry // to be written last
	notes     []byte   // the content of ChangesFile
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

func (x *exporter) writeSymlink(e *entry) error {
	if x.folded[fold(e.key)] > 1 {
		return x.omit(e, UnsafeName)
	}
	return x.writeHeader(e, tar.Header{Typeflag: tar.TypeSymlink, Name: pathOf(e.key), Linkname: e.target})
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
	if err := x.writeHeader(&entry{mode: 0o644}, header); err != nil {
		return err
	}
	_, err := x.tar.Write(x.notes)
	return err
}

// pathRefusal returns why neither the tar nor ChangesFile can name a key or anything beneath it, or "".
func (x *exporter) pathRefusal(key string) Reason {
	names := strings.Split(pathOf(key), "/")
	switch {
	case key == "":
		return ""
	case len(key) > maxExportedKey:
		return PathTooLong
	case slices.ContainsFunc(names, unsafeName) || hasDrive(names[0]) || fold(names[0]) == ChangesFile:
		return UnsafeName
	case !x.withGit && inGit(key):
		return GitDirectory
	}
	return ""
}

// refusal returns why e cannot be in a tar, or "".
func (x *exporter) refusal(e *entry) Reason {
	if why := x.pathRefusal(e.key); why != "" {
		return why
	}
	switch {
	case x.refused[e.key] != "":
		return x.refused[e.key]
	case e.is(typeFIFO) || e.is(typeSocket):
		return SpecialFile
	case e.is(typeSymlink) && !staysInside(e):
		return UnsafeLink
	}
	return ""
}

// isMember reports whether an entry belongs in the tar, unless refusal has a reason against it.
func isMember(e *entry, p place) bool {
	if e.key == "" || p.hidden || e.is(typeWhiteout) {
		return false
	}
	return e.isDir() || !e.same
}

// isLinkedFile reports whether an entry is one of several names of a file that is not empty.
func isLinkedFile(e *entry) bool { return e.link != 0 && e.size > 0 }

// plan is the first walk's visit of an entry.
func (x *exporter) plan(e *entry, p place) error {
	if !isMember(e, p) || x.refusal(e) != "" {
		return nil
	}
	why, err := x.contentRefusal(e)
	switch {
	case err != nil:
		return err
	case why != "":
		x.refused[e.key] = why
		return x.tables.add(len(e.key))
	case e.is(typeSymlink):
		const entrySize = 250 // for its place in x.symlinks
		x.folded[fold(e.key)] = 0
		return x.tables.add(2*len(e.key) + len(e.target) + entrySize)
	case x.links[e.link] != "":
		return nil
	}
	x.holes += e.size - e.stored.data
	if !isLinkedFile(e) {
		return nil
	}
	x.links[e.link] = e.key
	return x.tables.add(len(e.key))
}

// contentRefusal returns why the content of e cannot be in the tar, or "". It reads a file to verify it, but only once
// for all its names.
func (x *exporter) contentRefusal(e *entry) (Reason, error) {
	isJudgedByName := e.size == 0 || e.link != 0
	switch {
	case isJudgedByName && !x.withGit && isGitFile(e, nil):
		return GitFile, nil
	case e.size == 0 || x.links[e.link] != "":
		return "", nil
	case e.size-e.stored.data > MaxHoles-x.holes:
		return TooSparse, nil
	}
	start, err := inspect(e)
	if err == nil && !x.withGit && isGitFile(e, start) {
		return GitFile, nil
	}
	return "", pathError("read", e.key, err)
}

// inspect reads all data of a file, and returns what isGitFile needs of it.
func inspect(e *entry) (start []byte, err error) {
	keepStart := needsInspection(e)
	err = e.content(func(offset int64, data []byte) error {
		if keepStart && offset == int64(len(start)) {
			start = append(start, data[:min(len(data), maxInspected-len(start))]...)
		}
		return nil
	})
	return start, err
}

// noteChanges notes what a tar cannot express about e. Users apply these lines to their own directory, so a deletion
// or a rename must be as harmless as a member.
func (x *exporter) noteChanges(e *entry, p place) error {
	for _, c := range x.changes(e, p) {
		if c.Type == Added || c.Type == Modified {
			continue
		}
		why := x.changeRefusal(c, e, p)
		isReportedAsMember := why != "" && isMember(e, p) && x.pathRefusal(e.key) != ""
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
func (x *exporter) changeRefusal(c Change, e *entry, p place) Reason {
	switch {
	case c.Type == Omission:
		return ""
	case c.Type == Deleted || x.pathRefusal(e.key) != "":
		return x.pathRefusal(e.key)
	case !x.withGit && mayHoldGitFiles(e.name()):
		return GitFile
	}
	return x.pathRefusal(p.merged) // the directory that was renamed
}

// inOmittedDirectory reports whether the omission of a directory stands for e too.
func (x *exporter) inOmittedDirectory(e *entry) bool {
	parent, _ := split(e.key)
	return x.pathRefusal(parent) != ""
}

// add is the second walk's visit of an entry.
func (x *exporter) add(e *entry, p place) error {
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
		folded := fold(e.key)
		if _, isSymlink := x.folded[folded]; isSymlink {
			x.folded[folded]++
		}
	}
	return x.writeMember(e)
}

func (x *exporter) writeMember(e *entry) error {
	switch {
	case e.isDir():
		return x.writeHeader(e, tar.Header{Typeflag: tar.TypeDir, Name: pathOf(e.key) + "/", Mode: 0o700})
	case e.is(typeSymlink):
		e.xattrs = nil // they would take memory that plan has not counted
		x.symlinks = append(x.symlinks, e)
		return nil
	case !isLinkedFile(e) || x.links[e.link] == e.key:
		return x.writeFile(e)
	}
	return x.writeHeader(e, tar.Header{Typeflag: tar.TypeLink, Name: pathOf(e.key), Linkname: pathOf(x.links[e.link])})
}

func (x *exporter) omit(e *entry, why Reason) error {
	return x.note(Change{Type: Omission, Path: e.displayPath(), Reason: why})
}

// note adds a change to ChangesFile.
func (x *exporter) note(c Change) error {
	if c.Type == Omission {
		x.omissions++
	}
	line := c.Line()
	x.notes = append(x.notes, line...)
	return x.tables.add(len(line))
}

// writeHeader starts a member, with the harmless permissions of e and without its owners.
func (x *exporter) writeHeader(e *entry, h tar.Header) error {
	const maxSeconds = 1<<33 - 1 // the header's field has 11 octal digits
	h.Format = tar.FormatGNU     // it allows names that are not UTF-8
	h.Mode |= 0o600 | int64(e.mode&0o755)
	h.ModTime = time.Unix(min(max(e.seconds, 0), maxSeconds), 0)
	return x.tar.WriteHeader(&h)
}

func (x *exporter) writeFile(e *entry) error {
	if err := x.writeHeader(e, tar.Header{Typeflag: tar.TypeReg, Name: pathOf(e.key), Size: e.size}); err != nil {
		return err
	}
	if e.size == 0 {
		return nil
	}
	return pathError("export", e.key, writeWithHoles(x.tar, e))
}

// writeWithHoles writes the content of a file, with zeros for its holes.
func writeWithHoles(w io.Writer, e *entry) error {
	var written int64
	err := e.content(func(offset int64, data []byte) error {
		if err := writeZeros(w, offset-written); err != nil {
			return err
		}
		written = offset + int64(len(data))
		_, err := w.Write(data)
		return err
	})
	if err != nil {
		return err
	}
	return writeZeros(w, e.size-written)
}

func writeZeros(w io.Writer, size int64) error {
	zeros := make([]byte, min(size, bufferSize))
	for ; size > 0; size -= bufferSize {
		if _, err := w.Write(zeros[:min(size, bufferSize)]); err != nil {
			return err
		}
	}
	return nil
}
