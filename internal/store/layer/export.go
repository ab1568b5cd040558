package layer

import (
	"archive/tar"
	"bufio"
	"context"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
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

// Export writes the added and modified files of a chain as a plain tar, and returns the number of omissions. It omits
// what [Diff] does, and all that could harm a user who unpacks it into an empty directory with a naive tool, on any
// system. Unless withGit is set, that includes every .git, and the files that make Git run commands in a directory of
// another name. It verifies the digests first. After an error, the tar has no end marker.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the files and of w.
func Export(ctx context.Context, w io.Writer, chain []File, withGit bool) (omissions int, err error) {
	out := bufio.NewWriterSize(w, bufferSize)
	x := exporter{
		walker:   newWalker(ctx, chain),
		tar:      tar.NewWriter(out),
		withGit:  withGit,
		links:    map[uint64]string{},
		sparse:   map[string]bool{},
		gitFiles: map[string]bool{},
		folded:   map[string]int{},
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

	// links has the first exported name of each file with several hard links. The content is written under that
	// name, because the name that has it in the chain may be omitted.
	links  map[uint64]string
	holes  int64           // the bytes of holes that are written as zeros
	sparse map[string]bool // the keys of the files whose holes would exceed MaxHoles
	// gitFiles has the keys of the members that are omitted because of isGitFile.
	gitFiles map[string]bool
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
	case x.gitFiles[e.key]:
		return GitFile
	case e.is(unix.S_IFIFO) || e.is(unix.S_IFSOCK):
		return SpecialFile
	case e.is(unix.S_IFLNK) && !staysInside(e):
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
func (x *exporter) plan(e *entry, p place) (err error) {
	exported := isMember(e, p) && x.refusal(e) == ""
	var start []byte
	var holes int64
	mayBeWritten := exported || e.link != 0 // under another of its names
	if e.hasContent() && mayBeWritten {
		start, holes, err = inspect(e)
		if err != nil {
			return err
		}
	}
	if exported && !x.withGit && isGitFile(e, start) {
		exported = false
		x.gitFiles[e.key] = true
		if err := x.used.add(len(e.key)); err != nil {
			return err
		}
	}
	if err := x.planHoles(e, holes); err != nil {
		return err
	}
	switch {
	case !exported:
		return nil
	case e.is(unix.S_IFLNK):
		const entrySize = 200 // for its place in x.symlinks
		x.folded[fold(e.key)] = 0
		return x.used.add(2*len(e.key) + len(e.target) + entrySize)
	case isLinkedFile(e) && x.links[e.link] == "":
		x.links[e.link] = e.key
		return x.used.add(len(e.key))
	}
	return nil
}

// planHoles counts the holes of a file toward MaxHoles, or marks the file as too sparse.
func (x *exporter) planHoles(e *entry, holes int64) error {
	if holes <= MaxHoles-x.holes {
		x.holes += holes
		return nil
	}
	x.sparse[e.key] = true
	return x.used.add(len(e.key))
}

// inspect reads a file's content, which is possible only once in a walk. It returns what isGitFile needs of it, and
// the size of its holes.
func inspect(e *entry) (start []byte, holes int64, err error) {
	keepStart := needsInspection(e)
	holes = e.size
	err = e.content(func(offset int64, data []byte) error {
		holes -= int64(len(data))
		if keepStart && offset == int64(len(start)) {
			start = append(start, data[:min(len(data), maxInspected-len(start))]...)
		}
		return nil
	})
	return start, holes, err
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
	if err := x.writeLinkedContent(e); err != nil {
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

// writeLinkedContent writes the content of a file with several names under the first exported one, if e has it.
func (x *exporter) writeLinkedContent(e *entry) error {
	first := x.links[e.link]
	if first == "" || !e.hasContent() {
		return nil
	}
	if x.sparse[e.key] {
		delete(x.links, e.link) // so that writeMember omits all its names
		return nil
	}
	return x.writeFile(e, first)
}

func (x *exporter) writeMember(e *entry) error {
	switch {
	case e.isDir():
		return x.writeHeader(e, tar.Header{Typeflag: tar.TypeDir, Name: pathOf(e.key) + "/", Mode: 0o700})
	case e.is(unix.S_IFLNK):
		x.symlinks = append(x.symlinks, e)
		return nil
	case x.sparse[e.key]:
		return x.omit(e, TooSparse)
	case !isLinkedFile(e):
		return x.writeFile(e, e.key)
	}
	first := x.links[e.link]
	if first == "" {
		return x.omit(e, TooSparse)
	}
	if first == e.key {
		return nil // writeLinkedContent has written it
	}
	return x.writeHeader(e, tar.Header{Typeflag: tar.TypeLink, Name: pathOf(e.key), Linkname: pathOf(first)})
}

func (x *exporter) omit(e *entry, why Reason) error {
	return x.note(Change{Type: Omission, Path: displayPath(e.key, e.isDir()), Reason: why})
}

// note adds a change to ChangesFile.
func (x *exporter) note(c Change) error {
	if c.Type == Omission {
		x.omissions++
	}
	line := c.Line()
	x.notes = append(x.notes, line...)
	return x.used.add(len(line))
}

// writeHeader starts a member, with the harmless permissions of e and without its owners.
func (x *exporter) writeHeader(e *entry, h tar.Header) error {
	const maxSeconds = 1<<33 - 1 // the header's field has 11 octal digits
	h.Format = tar.FormatGNU     // it allows names that are not UTF-8
	h.Mode |= 0o600 | int64(e.mode&0o755)
	h.ModTime = time.Unix(min(max(e.seconds, 0), maxSeconds), 0)
	return x.tar.WriteHeader(&h)
}

func (x *exporter) writeFile(e *entry, key string) error {
	if err := x.writeHeader(e, tar.Header{Typeflag: tar.TypeReg, Name: pathOf(key), Size: e.size}); err != nil {
		return err
	}
	if e.size == 0 {
		return nil
	}
	return writeWithHoles(x.tar, e)
}

// writeWithHoles writes the content of a file, with zeros for its holes.
func writeWithHoles(w io.Writer, e *entry) error {
	var written, holes int64
	fillHole := func(end int64) error {
		holes += end - written
		if holes > MaxHoles {
			return fmt.Errorf("%w: %s has more than %d bytes of holes", ErrTooLarge, quote(e.key), MaxHoles)
		}
		return writeZeros(w, end-written)
	}
	err := e.content(func(offset int64, data []byte) error {
		if err := fillHole(offset); err != nil {
			return err
		}
		written = offset + int64(len(data))
		_, err := w.Write(data)
		return err
	})
	if err != nil {
		return err
	}
	return fillHole(e.size)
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

// ExportFile writes the content of one regular file of a chain. It verifies the digests first, and follows no symlinks.
//
// Errors: fs.ErrNotExist if the chain has no such file that its owner could read, as for one that only the lower
// layers have; ErrTooLarge if its holes exceed MaxHoles; ErrDamaged; and those of the files and of w.
func ExportFile(ctx context.Context, w io.Writer, chain []File, path string) error {
	walker := newWalker(ctx, chain)
	key := keyOf(path)
	var file *entry
	err := walker.walk(func(e *entry, p place) error {
		if e.key == key && !p.hidden && e.is(unix.S_IFREG) {
			file = e
		}
		return nil
	})
	if err != nil {
		return err
	}
	if file == nil {
		return fmt.Errorf("the changes have no readable file %s: %w", quote(key), fs.ErrNotExist)
	}
	isComplete := file.size == 0
	err = walker.entries(func(e *entry) error {
		isFirstName := file.repeated && e.link == file.link // which has the content
		isSameFile := e.key == key || isFirstName
		hasItsContent := isSameFile && e.hasContent() && e.size == file.size
		if isComplete || !hasItsContent {
			return nil
		}
		isComplete = true
		return writeWithHoles(w, e)
	})
	if err != nil || isComplete {
		return err
	}
	return damaged("%s is a hard link to nothing", quote(key))
}
