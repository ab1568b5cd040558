//go:build linux

package layer

import (
	"bytes"
	"context"
	"errors"

	"golang.org/x/sys/unix"
)

// annotate returns a sink that records in each entry what it covers in the lower layers of s, and passes it to next.
// A reader of the tree does not have those layers.
func annotate(ctx context.Context, s Stack, next sink) sink {
	snapshot := newDirectory(s.Snapshot)
	base := newDirectory(s.Base)
	var openSnapshot opener
	if s.Snapshot != nil {
		openSnapshot = snapshot.open
	}
	var dirs parents[position]
	return func(e *entry) error {
		parent := dirs.of(e.key)
		if e.key == "" {
			dirs.push(e.key, position{})
			return next(e)
		}
		if e.is(typeRemoved) {
			return next(e)
		}
		covered, err := openSnapshot.lookup(ctx, join(parent.snapshot, e.name()))
		if err != nil {
			return err
		}
		if covered != nil {
			e.covers, e.same = snapshot.compare(e, covered)
		} else {
			base.annotateFromBase(ctx, e, join(parent.base, e.name()))
		}
		if e.isDir() {
			at, err := parent.enter(ctx, openSnapshot, e, covered)
			if err != nil {
				return err
			}
			dirs.push(e.key, at)
		}
		return next(resolveAbsent(e))
	}
}

// annotateFromBase records in e how it differs from the entry with this key in d, which is the base.
func (d *directory) annotateFromBase(ctx context.Context, e *entry, key string) {
	if key == nowhere {
		return
	}
	if d.root == nil || len(key) > maxKey {
		e.covers = coversUnknown
		return
	}
	covered, err := opener(d.open).lookup(ctx, key)
	if err != nil { // a base that has failed must not cost the tenant's work
		e.covers, e.same = coversUnknown, false
		return
	}
	e.covers, e.same = d.compare(e, covered)
}

// compare compares e with an entry of d, which may be nil.
func (d *directory) compare(e, lower *entry) (_ coverage, same bool) {
	switch {
	case lower == nil || lower.is(typeWhiteout):
		return coversNothing, false
	case lower.isDir():
		return coversDir, e.mode == lower.mode
	}
	if e.mode != lower.mode || e.size != lower.size || e.target != lower.target {
		return coversFile, false
	}
	if e.size == 0 {
		return coversFile, true
	}
	return coversFile, e.hasContent() && d.sameContent(e, lower.key)
}

// sameContent reports whether e has the content of the file with this key in d. It reads no holes, which may be
// terabytes. The files are equal if the lower one has all the data of e, and no more bytes that are not zero. After an
// error they count as different.
func (d *directory) sameContent(e *entry, key string) bool {
	fd, err := openat(d.root.Fd(), pathOf(key), readFlags)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	nonzero := 0
	err = e.content(func(offset int64, data []byte) error {
		nonzero += len(data) - bytes.Count(data, []byte{0})
		return readRange(fd, key, offset, offset+int64(len(data)), d.buf, func(at int64, lower []byte) error {
			if !bytes.HasPrefix(data[at-offset:], lower) {
				return errors.New("the files differ")
			}
			return nil
		})
	})
	if err != nil {
		return false
	}
	err = readData(fd, key, e.size, d.buf, func(_ int64, data []byte) error {
		nonzero -= len(data) - bytes.Count(data, []byte{0})
		return nil
	})
	return err == nil && nonzero == 0
}
