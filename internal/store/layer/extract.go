package layer

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"
)

// ExtractOptions configures [Extract].
type ExtractOptions struct {
	// Verbatim keeps all names, all symlinks and all of Git's files. Using the result can then run the tenant's commands.
	Verbatim bool
	// MaxBytes limits the data of the files, plus 4 KiB for each name. Their holes may have as many bytes again.
	MaxBytes int64
	// Omitted is called for each path that is left out. That of a directory ends with a slash.
	Omitted Omitted
}

// Target receives the files of [Extract]. See [ToDirectory] and [ToTar].
type Target interface {
	// addFile leaves no trace of the file if its content is ErrDamaged. Any method can return errRefused.
	addFile(e *entry, mode fs.FileMode) error
	addDir(e *entry, mode fs.FileMode) error
	addLink(e *entry, mode fs.FileMode, firstKey string) error
	addSymlink(e *entry) error
	finish() error
}

// errRefused means that a Target cannot have one entry, and can go on with the others.
var errRefused = errors.New(string(Refused))

// Extract writes all files of a mount: the changes over their base layers, also those that the owner could not read.
// It omits what is damaged, and never has the version of a lower layer in its place. For a damaged listing, the
// omission has the path of the directory, although some of its entries may be there.
//
// Unless o.Verbatim is set, it omits what [Export] does, but keeps the harmless part of each .git: see
// extract_git.go. It never writes owners, extended attributes, the bits setuid and setgid, FIFOs or sockets.
//
// Errors: ErrDamaged if the root of c.Changes is, or a tree is not valid; ErrTooLarge; and those of the chunks and of
// the target.
func Extract(ctx context.Context, to Target, c Content, o ExtractOptions) error {
	x := extractor{
		ExtractOptions: o, to: to, tables: extractMemory,
		omittedDir: nowhere, links: map[uint64]string{}, folded: map[string]int{},
	}
	if err := visitAll(ctx, c, x.plan, nil); err != nil {
		return err
	}
	add := func(e *entry) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return x.add(e)
	}
	if err := visitAll(ctx, c, add, o.Omitted); err != nil {
		return err
	}
	if err := x.addSymlinks(); err != nil {
		return err
	}
	return to.finish()
}

// extractor makes two walks: plan checks the size before anything is written, and add writes.
type extractor struct {
	ExtractOptions
	to     Target
	tables memory

	bytes, holes int64
	// omittedDir is the key of the last directory that was omitted with all beneath it.
	omittedDir string
	// links has the first name under which a file with several has been written.
	links map[uint64]string
	// folded has the folded key of each symlink, and counts the entries with that key, including the symlink.
	folded   map[string]int
	symlinks []*entry // to be written last, so that nothing is written through them
}

func (x *extractor) plan(e *entry) error {
	x.bytes += diskBlock
	if !e.repeated {
		x.bytes += e.stored.data
	}
	if x.bytes > x.MaxBytes {
		return fmt.Errorf("%w: they take more than %d bytes", ErrTooLarge, x.MaxBytes)
	}
	isKept := e.is(typeSymlink) || e.isDir() || e.link != 0 // by the extractor or its target
	if !isKept {
		return nil
	}
	if e.is(typeSymlink) && !x.Verbatim {
		x.folded[fold(e.key)] = 0
	}
	const entrySize = 250
	return x.tables.add(2*len(e.key) + len(e.target) + entrySize)
}

func (x *extractor) add(e *entry) error {
	if e.key == "" || inside(e.key, x.omittedDir) {
		return nil
	}
	why, err := x.refusal(e)
	if why != "" {
		x.omit(e, why)
		return nil
	}
	if err == nil {
		err = x.write(e)
	}
	return x.omitAfter(e, err)
}

// omitAfter returns err, unless it affects only e.
func (x *extractor) omitAfter(e *entry, err error) error {
	switch {
	case errors.Is(err, ErrDamaged):
		x.omit(e, Damaged)
	case errors.Is(err, errRefused):
		x.omit(e, Refused)
	default:
		return pathError("extract", e.key, err)
	}
	return nil
}

func (x *extractor) omit(e *entry, why Reason) {
	if e.isDir() {
		x.omittedDir = e.key
	}
	if x.Omitted != nil {
		x.Omitted(e.displayPath(), why)
	}
}

// refusal returns why e is left out, or "". Its parents have passed.
func (x *extractor) refusal(e *entry) (Reason, error) {
	isAtTop := strings.Count(e.key, "\x00") == 1
	looksLikeDrive := isAtTop && hasDrive(e.name())
	isWritten := x.links[e.link] != ""
	switch {
	case e.is(typeFIFO) || e.is(typeSocket):
		return SpecialFile, nil
	case !isWritten && e.size-e.stored.data > x.MaxBytes-x.holes:
		return TooSparse, nil
	case x.Verbatim:
		return "", nil
	case len(e.key) > maxExportedKey:
		return PathTooLong, nil
	case unsafeName(e.name()) || looksLikeDrive:
		return UnsafeName, nil
	case e.is(typeSymlink) && !staysInside(e):
		return UnsafeLink, nil
	}
	return x.gitRefusal(e)
}

func (x *extractor) write(e *entry) error {
	if len(x.folded) > 0 { // folding is slow
		folded := fold(e.key)
		if _, isSymlink := x.folded[folded]; isSymlink {
			x.folded[folded]++
		}
	}
	switch {
	case e.isDir():
		return x.to.addDir(e, x.modeOf(e)|0o700)
	case e.is(typeSymlink):
		x.symlinks = append(x.symlinks, e)
		return nil
	case x.links[e.link] != "":
		return x.to.addLink(e, x.modeOf(e), x.links[e.link])
	}
	if err := x.to.addFile(e, x.modeOf(e)); err != nil {
		return err
	}
	x.holes += e.size - e.stored.data
	if e.link != 0 {
		x.links[e.link] = e.key
	}
	return nil
}

func (x *extractor) modeOf(e *entry) fs.FileMode {
	if x.Verbatim {
		return fs.FileMode(e.mode) & fs.ModePerm
	}
	return fs.FileMode(e.mode)&0o755 | 0o600
}

// addSymlinks omits one if any filesystem could take its name for that of another entry, which could then be unpacked
// through it.
func (x *extractor) addSymlinks() error {
	for _, e := range x.symlinks {
		if x.folded[fold(e.key)] > 1 {
			x.omit(e, UnsafeName)
			continue
		}
		if err := x.omitAfter(e, x.to.addSymlink(e)); err != nil {
			return err
		}
	}
	return nil
}

// modTime returns the mtime of e, within what a tar can have.
func (e *entry) modTime() time.Time {
	const maxSeconds = 1<<33 - 1 // the header's field has 11 octal digits
	return time.Unix(min(max(e.seconds, 0), maxSeconds), e.nanos)
}
