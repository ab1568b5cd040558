//go:build linux

package layer

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// lowerLayers records in entries what they cover in the lower layers of a stack. A reader of the tree does not have
// those layers.
type lowerLayers struct {
	snapshot, base *directory
	openSnapshot   opener // nil if there is no snapshot
	dirs           parents[position]
}

func newLowerLayers(s Stack) *lowerLayers {
	l := &lowerLayers{snapshot: newDirectory(s.Snapshot), base: newDirectory(s.Base)}
	if s.Snapshot != nil {
		l.openSnapshot = l.snapshot.open
	}
	return l
}

// annotate sets the coverage of the next entry in the order of keys. If only the content can tell whether e is the same
// as a lower file, it returns that file, which the caller must close.
func (l *lowerLayers) annotate(ctx context.Context, e *entry) (file *lowerFile, _ error) {
	parent := l.dirs.of(e.key)
	if e.key == "" {
		l.dirs.push(e.key, position{})
		return nil, nil
	}
	isKnown := e.change == unchanged && e.covers != coversUnknown
	if isKnown && !e.isDir() {
		return nil, nil
	}
	covered, err := l.openSnapshot.lookup(ctx, join(parent.snapshot, e.name()))
	if err != nil {
		return nil, err
	}
	switch {
	case isKnown:
	case covered != nil:
		file = l.snapshot.compare(e, covered)
	default:
		file = l.compareWithBase(ctx, e, join(parent.base, e.name()))
	}
	if !e.isDir() {
		return file, nil
	}
	at, err := parent.enter(ctx, l.openSnapshot, e, covered)
	if e.covers == coversNothing && e.xattr(xattrRedirect) == "" { // its entries need not be looked up
		at = position{nowhere, nowhere}
	}
	l.dirs.push(e.key, at)
	return nil, err
}

// compareWithBase compares e with the base's entry that has this key.
func (l *lowerLayers) compareWithBase(ctx context.Context, e *entry, key string) *lowerFile {
	if key == nowhere {
		return l.base.compare(e, nil)
	}
	if l.base.root == nil || len(key) > maxKey {
		e.covers, e.same = coversUnknown, false
		return nil
	}
	covered, err := opener(l.base.open).lookup(ctx, key)
	if err != nil { // a base that has failed must not cost the tenant's work
		e.covers, e.same = coversUnknown, false
		return nil
	}
	return l.base.compare(e, covered)
}

// compare compares e with an entry of d, which may be nil. Its result is that of lowerLayers.annotate.
func (d *directory) compare(e, lower *entry) *lowerFile {
	// A file that has moved with its directory still covers the same one, because the directory has got a redirect.
	wasSame := e.change == moved && e.same
	hasSameContent := e.size == 0 || wasSame
	switch {
	case lower == nil || lower.is(typeWhiteout):
		e.covers, e.same = coversNothing, false
		return nil
	case lower.isDir():
		e.covers, e.same = coversDir, e.mode == lower.mode
		return nil
	}
	isAlike := e.mode == lower.mode && e.size == lower.size && e.target == lower.target
	e.covers, e.same = coversFile, isAlike && hasSameContent && !e.repeated
	if !isAlike || !e.needsReading() {
		return nil
	}
	fd, err := openat(d.root.Fd(), pathOf(lower.key), readFlags)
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
func (f *lowerFile) compare(x extent) {
	if f == nil || f.differs {
		return
	}
	f.differs = !f.isZeroUntil(x.offset) || !f.has(x)
	f.end = x.end()
}

// isEqual reports whether the files are equal, once all chunks have been compared.
func (f *lowerFile) isEqual(size int64) bool {
	return f != nil && !f.differs && f.isZeroUntil(size)
}

func (f *lowerFile) has(x extent) bool {
	sum := sha256.New()
	err := readRange(f.fd, "", x.offset, x.end(), f.buf, func(_ int64, data []byte) error {
		sum.Write(data)
		return nil
	})
	return err == nil && pack.Digest(sum.Sum(nil)) == x.digest
}

// isZeroUntil reports whether the file has only zeros and holes from f.end to end.
func (f *lowerFile) isZeroUntil(end int64) bool {
	err := readData(f.fd, "", f.end, end, f.buf, func(_ int64, data []byte) error {
		if bytes.Count(data, []byte{0}) < len(data) {
			return errors.New("the files differ")
		}
		return nil
	})
	return err == nil
}
