package layer

import (
	"context"
	"fmt"
)

// flatten passes on the one layer that has the effect of upper over snapshot. The coverage of both is relative to
// the layers below them, and that of the result to the base.
func flatten(ctx context.Context, upper func(sink) error, snapshot opener, omitted Omitted, next sink) error {
	tables := mergeMemory
	f := flattener{snapshot: snapshot, omitted: omitted, next: next, tables: &tables}
	return f.run(ctx, upper)
}

func (f *flattener) run(ctx context.Context, upper func(sink) error) error {
	f.links = map[linkID]uint64{}
	defer func() {
		_ = f.dirs.leaveAll(func(d flatDir) error { // those that an error has left open
			d.close()
			return nil
		})
	}()
	if err := upper(func(e *entry) error { return f.add(ctx, e) }); err != nil {
		return err
	}
	return f.dirs.leaveAll(f.leave)
}

type flattener struct {
	snapshot opener
	omitted  Omitted
	next     sink
	dirs     parents[flatDir]
	links    map[linkID]uint64
	tables   *memory
}

// linkItem is the memory of an item of flattener.links.
const linkItem = 2 * numberItem

// linkID identifies a file with several hard links. Each layer numbers its own.
type linkID struct {
	link uint64
	from origin
}

// origin is the layer that an entry comes from.
type origin int

const (
	fromUpper origin = iota
	fromSnapshot
)

// flatDir is a directory of the upper layer.
type flatDir struct {
	key string
	at  position
	// lower has its entries in the snapshot. It is the parent's stream, unless the directory has opened its own.
	lower  *stream
	opened bool
}

func (d flatDir) close() {
	if d.opened {
		d.lower.close()
	}
}

func (f *flattener) leave(d flatDir) error {
	defer d.close()
	return f.copyBefore(d, nowhere)
}

// copyBefore passes on the snapshot's entries beneath d whose keys are before end.
func (f *flattener) copyBefore(d flatDir, end string) error {
	for d.lower.peek() != nil && inside(d.lower.head.key, d.at.snapshot) && d.lower.head.key < end {
		e := d.lower.pop()
		key := d.key + e.key[len(d.at.snapshot):]
		if len(key) > maxKey && !e.is(typeLost) {
			f.omitted.report(key, PathTooLong)
			d.lower.skip(e.key)
			continue
		}
		e.key = key
		if err := f.emit(e, fromSnapshot); err != nil {
			return err
		}
	}
	return d.lower.err
}

// takeCovered passes on the snapshot's entries that precede e, and returns the one that e covers, or nil.
func (f *flattener) takeCovered(parent flatDir, e *entry) (*entry, error) {
	if e.key == "" {
		return nil, nil
	}
	key := join(parent.at.snapshot, e.name())
	if err := f.copyBefore(parent, key); err != nil {
		return nil, err
	}
	if !parent.lower.nextIs(key) {
		return nil, nil
	}
	lost := parent.lower.head.loss
	switch {
	case lost == nil:
		return parent.lower.pop(), nil
	case lost.isOneEntry && !e.isDir(): // e replaces all that is lost
		parent.lower.pop()
		return nil, nil
	}
	// The loss must precede e, to hide the directory of the base that e would otherwise be merged with.
	return nil, f.copyBefore(parent, nextName(key))
}

// addLoss passes on an entry of typeLost in the upper layer. It drops the snapshot's entries in its place, because the
// lost ones may have replaced or deleted them.
func (f *flattener) addLoss(parent flatDir, lost *entry) error {
	if err := f.copyBefore(parent, join(parent.at.snapshot, lost.name())); err != nil {
		return err
	}
	if err := f.next(lost); err != nil {
		return err
	}
	for parent.lower.peek() != nil && inside(parent.lower.head.key, parent.at.snapshot) {
		e := parent.lower.head
		if !lost.loses(e.name()) {
			break
		}
		if !e.is(typeLost) {
			parent.lower.pop()
			parent.lower.skip(e.key)
			continue
		}
		// The snapshot's own loss may reach further.
		if err := f.copyBefore(parent, nextName(e.key)); err != nil {
			return err
		}
	}
	return parent.lower.err
}

// add passes on an entry of the upper layer, after the snapshot's entries that precede it.
func (f *flattener) add(ctx context.Context, e *entry) error {
	parent, err := f.dirs.leaveUntil(e.key, f.leave)
	if err != nil {
		return err
	}
	if e.is(typeLost) {
		return f.addLoss(parent, e)
	}
	covered, err := f.takeCovered(parent, e)
	if err != nil {
		return err
	}
	if covered != nil {
		e.covers = covered.covers
		e.same = e.same && covered.same
	}
	d := flatDir{key: e.key, at: position{nowhere, nowhere}, lower: parent.lower}
	var lostLower *loss
	if e.isDir() {
		d.at, lostLower, err = f.enter(ctx, parent, e, covered)
		if err != nil {
			return err
		}
	}
	continuesCovered := covered != nil && d.at.snapshot == covered.key
	if covered != nil && !continuesCovered {
		parent.lower.skip(covered.key)
	}
	if d.at.snapshot != nowhere && !continuesCovered { // the root, or a renamed directory
		d.lower = f.snapshot(ctx, d.at.snapshot)
		d.opened = true
		d.lower.pop() // the directory itself
	}
	switch {
	case e.isDir():
		f.dirs.push(e.key, d)
		if err := redirect(e, parent.at.base, d.at.base); err != nil {
			return err
		}
	case e.is(typeWhiteout):
		e.mode = typeAbsent // it may have hidden only an entry of the snapshot
	}
	if err := f.emit(e, fromUpper); err != nil || lostLower == nil {
		return err
	}
	return f.next(&entry{key: join(d.key, ""), mode: typeLost, loss: &loss{err: lostLower.err}})
}

// enter returns the position of a directory of the upper layer. If the snapshot has lost the directory that it was
// renamed from, that is nowhere, and enter also returns the loss.
func (f *flattener) enter(ctx context.Context, parent flatDir, dir, covered *entry) (_ position, lost *loss, _ error) {
	snapshot := func(ctx context.Context, key string) *stream {
		s := f.snapshot(ctx, key)
		if e := s.peek(); e != nil && e.is(typeLost) {
			lost = e.loss
		}
		return s
	}
	at, err := parent.at.enter(ctx, snapshot, dir, covered)
	return at, lost, err
}

// redirect makes overlayfs merge dir with the base's directory key, if it merges dir's parent with parent.
func redirect(dir *entry, parent, key string) error {
	const maxRedirect = 2048 // an inode of ext4 has room for 4 KiB of attributes
	dir.xattrs = dir.xattrsWithout(xattrOpaque, xattrRedirect)
	keyParent, name := split(key)
	switch {
	case key == dir.mergesWith(parent): // it needs neither attribute
	case key == nowhere:
		dir.xattrs = append(dir.xattrs, xattr{xattrOpaque, "y"})
	case keyParent == parent:
		dir.xattrs = append(dir.xattrs, xattr{xattrRedirect, name})
	case len(key) > maxRedirect:
		return fmt.Errorf("%w: %s was moved from a path of more than %d bytes", ErrTooLarge, quote(dir.key), maxRedirect)
	default:
		dir.xattrs = append(dir.xattrs, xattr{xattrRedirect, "/" + pathOf(key)})
	}
	return nil
}

// emit numbers the hard links again, because the first name of a file may be another one by now.
func (f *flattener) emit(e *entry, from origin) error {
	if e.link != 0 {
		id := linkID{e.link, from}
		e.repeated = f.links[id] != 0
		if !e.repeated {
			if err := f.tables.take(linkItem); err != nil {
				return err
			}
			f.links[id] = uint64(len(f.links)) + 1
		}
		e.link = f.links[id]
	}
	return f.next(e)
}
