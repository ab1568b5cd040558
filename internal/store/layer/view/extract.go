package view

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// ExtractOptions configures [Extract].
type ExtractOptions struct {
	// Verbatim keeps all names, all symlinks and all of Git's files. Using the result can then run the tenant's commands.
	Verbatim bool
	// MaxBytes limits the data of the files, plus 4 KiB for each name. Their holes may have as many bytes again.
	MaxBytes int64
	// Omitted is called for each path that is left out. That of a directory ends with a slash.
	Omitted layer.Omitted
}

// Target receives the files of [Extract]. See [ToDirectory] and [ToTar].
type Target interface {
	// addFile leaves no trace of the file if its content is ErrDamaged. Any method can return errRefused.
	addFile(e *format.Entry, mode fs.FileMode) error
	addDir(e *format.Entry, mode fs.FileMode) error
	addLink(e *format.Entry, mode fs.FileMode, firstKey string) error
	addSymlink(e *format.Entry) error
	finish() error
}

// errRefused means that a Target cannot hold one entry, and can go on with the others.
var errRefused = errors.New(string(layer.Refused))

// Extract writes all files of a mount: the changes over their base layers, also those that the owner could not read.
// It omits what is damaged, and never writes the version of a lower layer in its place. For a damaged listing, the
// omission names the path of the directory, although some of its entries may be there.
//
// Unless o.Verbatim is set, it omits what [Export] does, so that the result contains no Git repository.
// It never writes owners, extended attributes, the bits setuid and setgid, FIFOs or sockets.
//
// Errors: ErrDamaged if the root of c.Changes is, or a tree is not valid; ErrTooLarge; and those of the chunks and of
// the target.
func Extract(ctx context.Context, to Target, c layer.Content, o ExtractOptions) error {
	x := extractor{
		ExtractOptions: o, to: to, tables: format.ExtractBudget,
		omittedDir: format.Nowhere, links: map[uint64]string{}, folded: map[string]int{},
	}
	if err := format.VisitAll(ctx, c, x.plan, nil); err != nil {
		return err
	}
	add := func(e *format.Entry) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return x.add(e)
	}
	if err := format.VisitAll(ctx, c, add, o.Omitted); err != nil {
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
	tables format.Budget

	bytes, holes int64
	// omittedDir is the key of the last directory that was omitted with all beneath it.
	omittedDir string
	// links has the first name under which a file with several has been written.
	links map[uint64]string
	// folded holds the folded key of each symlink, and counts the entries with that key, including the symlink.
	folded   map[string]int
	symlinks []*format.Entry // to be written last, so that nothing is written through them
}

func (x *extractor) plan(e *format.Entry) error {
	x.bytes += format.DiskBlock
	if !e.Repeated {
		x.bytes += e.Stored.Data
	}
	if x.bytes > x.MaxBytes {
		return fmt.Errorf("%w: they take more than %d bytes", layer.ErrTooLarge, x.MaxBytes)
	}
	isKept := e.Is(format.TypeSymlink) || e.IsDir() || e.Link != 0 // by the extractor or its target
	if !isKept {
		return nil
	}
	if e.Is(format.TypeSymlink) && !x.Verbatim {
		x.folded[fold(e.Key)] = 0
	}
	const entrySize = 250
	return x.tables.Add(2*len(e.Key) + len(e.Target) + entrySize)
}

func (x *extractor) add(e *format.Entry) error {
	if e.Key == "" || format.IsInside(e.Key, x.omittedDir) {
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
func (x *extractor) omitAfter(e *format.Entry, err error) error {
	switch {
	case errors.Is(err, layer.ErrDamaged):
		x.omit(e, layer.Damaged)
	case errors.Is(err, errRefused):
		x.omit(e, layer.Refused)
	default:
		return format.PathError("extract", e.Key, err)
	}
	return nil
}

func (x *extractor) omit(e *format.Entry, why layer.Reason) {
	if e.IsDir() {
		x.omittedDir = e.Key
	}
	if x.Omitted != nil {
		x.Omitted(e.DisplayPath(), why)
	}
}

// refusal returns why e is left out, or "". Its parents have passed.
func (x *extractor) refusal(e *format.Entry) (layer.Reason, error) {
	isAtTop := strings.Count(e.Key, "\x00") == 1
	looksLikeDrive := isAtTop && hasDrive(e.Name())
	isWritten := x.links[e.Link] != ""
	switch {
	case e.Is(format.TypeFIFO) || e.Is(format.TypeSocket):
		return layer.SpecialFile, nil
	case !isWritten && e.Size-e.Stored.Data > x.MaxBytes-x.holes:
		return layer.TooSparse, nil
	case x.Verbatim:
		return "", nil
	case len(e.Key) > maxExportedKey:
		return layer.PathTooLong, nil
	case unsafeName(e.Name()) || looksLikeDrive:
		return layer.UnsafeName, nil
	case e.Is(format.TypeSymlink) && !staysInside(e):
		return layer.UnsafeLink, nil
	case inGit(e.Name()):
		return layer.GitDirectory, nil
	}
	return gitFileRefusal(e)
}

// gitFileRefusal returns a reason if Git could take e for a part of a repository.
func gitFileRefusal(e *format.Entry) (_ layer.Reason, err error) {
	var start []byte
	if e.Size > 0 && e.Link == 0 && needsInspection(e) {
		if start, err = inspect(e); err != nil {
			return "", err
		}
	}
	if isGitFile(e, start) {
		return layer.GitFile, nil
	}
	return "", nil
}

func (x *extractor) write(e *format.Entry) error {
	if len(x.folded) > 0 { // folding is slow
		folded := fold(e.Key)
		if _, isSymlink := x.folded[folded]; isSymlink {
			x.folded[folded]++
		}
	}
	switch {
	case e.IsDir():
		return x.to.addDir(e, x.modeOf(e)|0o700)
	case e.Is(format.TypeSymlink):
		x.symlinks = append(x.symlinks, e)
		return nil
	case x.links[e.Link] != "":
		return x.to.addLink(e, x.modeOf(e), x.links[e.Link])
	}
	if err := x.to.addFile(e, x.modeOf(e)); err != nil {
		return err
	}
	x.holes += e.Size - e.Stored.Data
	if e.Link != 0 {
		x.links[e.Link] = e.Key
	}
	return nil
}

func (x *extractor) modeOf(e *format.Entry) fs.FileMode {
	if x.Verbatim {
		return fs.FileMode(e.Mode) & fs.ModePerm
	}
	return fs.FileMode(e.Mode)&0o755 | 0o600
}

// addSymlinks omits one if any filesystem could take its name for that of another entry, which could then be unpacked
// through it.
func (x *extractor) addSymlinks() error {
	for _, e := range x.symlinks {
		if x.folded[fold(e.Key)] > 1 {
			x.omit(e, layer.UnsafeName)
			continue
		}
		if err := x.omitAfter(e, x.to.addSymlink(e)); err != nil {
			return err
		}
	}
	return nil
}

// modTime returns the mtime of e, within what a tar can express.
func modTime(e *format.Entry) time.Time {
	const maxSeconds = 1<<33 - 1 // the header's field has 11 octal digits
	return time.Unix(min(max(e.Seconds, 0), maxSeconds), e.Nanos)
}
