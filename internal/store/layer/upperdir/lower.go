//go:build linux

package upperdir

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// lowerLayers records in entries what they cover in the lower layers of a stack. A reader of the tree does not have
// those layers.
type lowerLayers struct {
	pinned, snapshot, base *directory
	dirs                   format.Parents[position]
	links                  *table.Dense[linkedFile] // by inode number
}

// linkedFile is a file with hard links whose first name was not skipped.
type linkedFile struct {
	isKnown bool
	// pinnedLink is the link of the file in Stack.Pinned that it is the same as, or 0.
	pinnedLink uint64
}

func newLowerLayers(s Stack) *lowerLayers {
	return &lowerLayers{
		pinned: newDirectory(s.Pinned), snapshot: newDirectory(s.Snapshot), base: newDirectory(s.Base),
		links: table.NewDense[linkedFile](s.Tables),
	}
}

// annotate sets the coverage of the next entry in the order of keys. If only the content can tell whether e is the same
// as a lower file, it returns that file, which the caller must close.
func (l *lowerLayers) annotate(ctx context.Context, e *format.Entry) (file *lowerFile, err error) {
	parent := l.dirs.Of(e.Key)
	if e.Key == "" {
		l.dirs.Push(e.Key, position{})
		return nil, nil
	}
	if isKnown := e.Change >= format.Unchanged && e.Covers != format.CoversUnknown; !isKnown {
		file, err = l.compare(ctx, parent, e)
	}
	if err != nil || !e.IsDir() {
		return file, err
	}
	at := nowhere()
	if isMerged := e.Covers != format.CoversNothing || e.Xattr(format.XattrRedirect) != ""; isMerged {
		at, err = l.enter(ctx, parent, e)
	}
	l.dirs.Push(e.Key, at)
	return nil, err
}

// annotateLink follows the comparison of e's content. A further hard link is the same as what it covers if the first
// name is, and if both cover one file of a fork's pinned checkpoint, as after a copy-up of all its names.
func (l *lowerLayers) annotateLink(ctx context.Context, e *format.Entry) error {
	if e.Link == 0 {
		return nil
	}
	first := l.links.Get(e.Link)
	switch {
	case !e.Repeated:
		l.links.Set(e.Link, linkedFile{isKnown: true})
	case !first.isKnown: // no name of the file has changed then
		return nil
	default:
		e.Same = first.pinnedLink != 0
	}
	if !e.Same {
		return nil
	}
	covered, err := l.pinned.opener().Lookup(ctx, format.Join(l.dirs.Of(e.Key).pinned, e.Name()))
	switch {
	case e.Repeated:
		e.Same = covered != nil && covered.Link == first.pinnedLink
	case covered != nil:
		l.links.Set(e.Link, linkedFile{isKnown: true, pinnedLink: covered.Link})
	}
	return err
}

// compare compares e with the entry of the topmost layer that contains its name.
func (l *lowerLayers) compare(ctx context.Context, parent position, e *format.Entry) (*lowerFile, error) {
	covered, err := l.pinned.opener().Lookup(ctx, format.Join(parent.pinned, e.Name()))
	if err != nil {
		return nil, err
	}
	if covered != nil {
		return l.pinned.compare(e, covered), nil
	}
	covered, err = l.snapshot.opener().Lookup(ctx, format.Join(parent.Snapshot, e.Name()))
	if err != nil {
		return nil, err
	}
	if covered != nil {
		return l.snapshot.compare(e, covered), nil
	}
	return l.compareWithBase(ctx, e, format.Join(parent.Base, e.Name())), nil
}

// compareWithBase compares e with the base's entry at this key.
func (l *lowerLayers) compareWithBase(ctx context.Context, e *format.Entry, key string) *lowerFile {
	if key == format.Nowhere {
		return l.base.compare(e, nil)
	}
	if l.base.root == nil || len(key) > format.MaxKey {
		e.Covers, e.Same = format.CoversUnknown, false
		return nil
	}
	covered, err := l.base.opener().Lookup(ctx, key)
	if err != nil { // a base that has failed must not cost the tenant's work
		e.Covers, e.Same = format.CoversUnknown, false
		return nil
	}
	return l.base.compare(e, covered)
}

// compare compares e with an entry of d, which may be nil. Its result is that of lowerLayers.annotate.
func (d *directory) compare(e, lower *format.Entry) *lowerFile {
	// A file that has moved with its directory still covers the same one, because the directory has got a redirect.
	wasSame := e.Change == format.Moved && e.Same
	hasSameContent := e.Size == 0 || wasSame
	switch {
	case lower == nil || lower.Is(format.TypeWhiteout):
		e.Covers, e.Same = format.CoversNothing, false
		return nil
	case lower.IsDir():
		e.Covers, e.Same = format.CoversDir, e.Mode == lower.Mode
		return nil
	}
	isAlike := e.Mode == lower.Mode && e.Size == lower.Size && e.Target == lower.Target
	e.Covers, e.Same = format.CoversFile, isAlike && hasSameContent && !e.Repeated
	if !isAlike || !needsReading(e) {
		return nil
	}
	fd, err := openat(d.root.Fd(), format.PathOf(lower.Key), readFlags)
	if err != nil {
		return nil
	}
	return &lowerFile{fd: fd, buf: d.buf}
}

// lowerFile compares a file of a lower layer with the chunks of one in the upper layer, which may have changed since
// they were captured. It reads no holes, which may be terabytes. A nil lowerFile differs from every file.
type lowerFile struct {
	fd  int
	buf []byte
	end int64 // of what has been compared
	// differs is also set by an error.
	differs bool
}

func (f *lowerFile) close() {
	if f != nil {
		unix.Close(f.fd)
	}
}

// compare compares the next chunk, and the hole before it.
func (f *lowerFile) compare(x format.Extent) {
	if f == nil || f.differs {
		return
	}
	f.differs = !f.isZeroUntil(x.Offset) || !f.has(x)
	f.end = x.End()
}

// isEqual reports whether the files are equal, once all chunks have been compared.
func (f *lowerFile) isEqual(size int64) bool {
	return f != nil && !f.differs && f.isZeroUntil(size)
}

func (f *lowerFile) has(x format.Extent) bool {
	sum := sha256.New()
	err := readRange(f.fd, "", x.Offset, x.End(), f.buf, func(_ int64, data []byte) error {
		sum.Write(data)
		return nil
	})
	return err == nil && pack.Digest(sum.Sum(nil)) == x.Digest
}

// isZeroUntil reports whether the file contains only zeros and holes from f.end to end.
func (f *lowerFile) isZeroUntil(end int64) bool {
	err := readData(f.fd, "", f.end, end, f.buf, func(_ int64, data []byte) error {
		if bytes.Count(data, []byte{0}) < len(data) {
			return errors.New("the files differ")
		}
		return nil
	})
	return err == nil
}
