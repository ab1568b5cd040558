package layer

import (
	"bytes"
	"context"
	"errors"
	"strings"

	"golang.org/x/sys/unix"
)

// opener returns a layer's entries from the one with that key on, or none if it has no such entry.
type opener func(ctx context.Context, key string) *stream

// lookup returns the entry without its content, or nil. open may be nil.
func (open opener) lookup(ctx context.Context, key string) (*entry, error) {
	if open == nil || key == nowhere {
		return nil, nil
	}
	s := open(ctx, key)
	defer s.close()
	e := s.peek()
	return e, s.err
}

// position is the directories of the lower layers that one of the upper layer is merged with, by the rules of
// ovl_lookup in the kernel. The zero value is that of the root.
type position struct{ snapshot, base string }

// step returns the position of a subdirectory of the lower layers. e is the snapshot's entry of that name, or nil.
func (p position) step(name string, e *entry) position {
	switch {
	case e == nil:
		return position{nowhere, join(p.base, name)}
	case e.isDir():
		return position{e.key, e.mergesWith(p.base)}
	}
	return position{nowhere, nowhere}
}

// enter returns the position of dir, whose parent has the position p. covered is the snapshot's entry in its place.
func (p position) enter(ctx context.Context, snapshot opener, dir, covered *entry) (position, error) {
	redirect, absolute := strings.CutPrefix(dir.xattr(xattrRedirect), "/")
	switch {
	case dir.key == "":
		return p, nil
	case dir.xattr(xattrOpaque) != "":
		return position{nowhere, nowhere}, nil
	case redirect == "":
		return p.step(dir.name(), covered), nil
	case absolute:
		p = position{}
	}
	for name := range strings.SplitSeq(redirect, "/") {
		e, err := snapshot.lookup(ctx, join(p.snapshot, name))
		if err != nil {
			return p, err
		}
		p = p.step(name, e)
	}
	return p, nil
}

// annotate returns a sink that records in each entry what it covers in the lower layers of s, and passes it to next.
// A reader of the archive does not have those layers.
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

// resolveAbsent leaves out a whiteout that hides nothing, which overlayfs would list in a directory that is not merged.
func resolveAbsent(e *entry) *entry {
	if e.is(typeAbsent) {
		e.mode = typeWhiteout
		if e.covers == coversNothing {
			e.mode = typeRemoved
		}
	}
	return e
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
