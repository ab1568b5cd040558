package format

import (
	"context"
	"fmt"
)

func (f *flattener) run(ctx context.Context, upper func(Sink) error) error {
	f.links = map[linkID]uint64{}
	defer func() {
		_ = f.dirs.LeaveAll(func(d flatDir) error { // those that an error has left open
			d.close()
			return nil
		})
	}()
	if err := upper(func(e *Entry) error { return f.add(ctx, e) }); err != nil {
		return err
	}
	return f.dirs.LeaveAll(f.leave)
}

// flattener passes on the one layer that has the effect of an upper layer over snapshot. The coverage of both is
// relative to the layers below them, and that of the result to the base. For more layers, flatteners are chained: the
// snapshot of each is the next lower layer, such as a fork's pinned checkpoint, and its base is all beneath that.
type flattener struct {
	snapshot Opener
	omitted  Omitted
	next     Sink
	dirs     Parents[flatDir]
	links    map[linkID]uint64
	tables   *Budget
}

// linkItem is the memory of an item of flattener.links.
const linkItem = 2 * NumberItem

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
	at  Position
	// lower has its entries in the snapshot. It is the parent's stream, unless the directory has opened its own.
	lower  *Stream
	opened bool
}

func (d flatDir) close() {
	if d.opened {
		d.lower.Close()
	}
}

func (f *flattener) leave(d flatDir) error {
	defer d.close()
	return f.copyBefore(d, Nowhere)
}

// copyBefore passes on the snapshot's entries beneath d whose keys are before end.
func (f *flattener) copyBefore(d flatDir, end string) error {
	for d.lower.Peek() != nil && IsInside(d.lower.head.Key, d.at.Snapshot) && d.lower.head.Key < end {
		e := d.lower.Pop()
		key := d.key + e.Key[len(d.at.Snapshot):]
		if len(key) > MaxKey && !e.Is(TypeLost) {
			f.omitted.Report(key, PathTooLong)
			d.lower.Skip(e.Key)
			continue
		}
		e.Key = key
		if err := f.emit(e, fromSnapshot); err != nil {
			return err
		}
	}
	return d.lower.Err
}

// takeCovered passes on the snapshot's entries that precede e, and returns the one that e covers, or nil.
func (f *flattener) takeCovered(parent flatDir, e *Entry) (*Entry, error) {
	if e.Key == "" {
		return nil, nil
	}
	key := Join(parent.at.Snapshot, e.Name())
	if err := f.copyBefore(parent, key); err != nil {
		return nil, err
	}
	if !parent.lower.NextIs(key) {
		return nil, nil
	}
	lost := parent.lower.head.Loss
	switch {
	case lost == nil:
		return parent.lower.Pop(), nil
	case lost.IsOneEntry && !e.IsDir(): // e replaces all that is lost
		parent.lower.Pop()
		return nil, nil
	}
	// The loss must precede e, to hide the directory of the base that e would otherwise be merged with.
	return nil, f.copyBefore(parent, nextName(key))
}

// addLoss passes on an entry of TypeLost in the upper layer. It drops the snapshot's entries in its place, because the
// lost ones may have replaced or deleted them.
func (f *flattener) addLoss(parent flatDir, lost *Entry) error {
	if err := f.copyBefore(parent, Join(parent.at.Snapshot, lost.Name())); err != nil {
		return err
	}
	if err := f.next(lost); err != nil {
		return err
	}
	for parent.lower.Peek() != nil && IsInside(parent.lower.head.Key, parent.at.Snapshot) {
		e := parent.lower.head
		if !lost.Loses(e.Name()) {
			break
		}
		if !e.Is(TypeLost) {
			parent.lower.Pop()
			parent.lower.Skip(e.Key)
			continue
		}
		// The snapshot's own loss may reach further.
		if err := f.copyBefore(parent, nextName(e.Key)); err != nil {
			return err
		}
	}
	return parent.lower.Err
}

// add passes on an entry of the upper layer, after the snapshot's entries that precede it.
func (f *flattener) add(ctx context.Context, e *Entry) error {
	parent, err := f.dirs.LeaveUntil(e.Key, f.leave)
	if err != nil {
		return err
	}
	if e.Is(TypeLost) {
		return f.addLoss(parent, e)
	}
	covered, err := f.takeCovered(parent, e)
	if err != nil {
		return err
	}
	if covered != nil {
		e.Covers = covered.Covers
		e.Same = e.Same && covered.Same
	}
	d := flatDir{key: e.Key, at: Position{Nowhere, Nowhere}, lower: parent.lower}
	var lostLower *Loss
	if e.IsDir() {
		d.at, lostLower, err = f.enter(ctx, parent, e, covered)
		if err != nil {
			return err
		}
	}
	continuesCovered := covered != nil && d.at.Snapshot == covered.Key
	if covered != nil && !continuesCovered {
		parent.lower.Skip(covered.Key)
	}
	if d.at.Snapshot != Nowhere && !continuesCovered { // the root, or a renamed directory
		d.lower = f.snapshot(ctx, d.at.Snapshot)
		d.opened = true
		d.lower.Pop() // the directory itself
	}
	switch {
	case e.IsDir():
		f.dirs.Push(e.Key, d)
		if err := redirect(e, parent.at.Base, d.at.Base); err != nil {
			return err
		}
	case e.Is(TypeWhiteout):
		e.Mode = TypeAbsent // it may have hidden only an entry of the snapshot
	}
	if err := f.emit(e, fromUpper); err != nil || lostLower == nil {
		return err
	}
	return f.next(&Entry{Key: Join(d.key, ""), Mode: TypeLost, Loss: &Loss{Err: lostLower.Err}})
}

// enter returns the position of a directory of the upper layer. If the snapshot has lost the directory that it was
// renamed from, that is Nowhere, and enter also returns the loss.
func (f *flattener) enter(ctx context.Context, parent flatDir, dir, covered *Entry) (_ Position, lost *Loss, _ error) {
	snapshot := func(ctx context.Context, key string) *Stream {
		s := f.snapshot(ctx, key)
		if e := s.Peek(); e != nil && e.Is(TypeLost) {
			lost = e.Loss
		}
		return s
	}
	at, err := parent.at.Enter(ctx, snapshot, dir, covered)
	return at, lost, err
}

// redirect makes overlayfs merge dir with the base's directory key, if it merges dir's parent with parent.
func redirect(dir *Entry, parent, key string) error {
	const maxRedirect = 2048 // an inode of ext4 has room for 4 KiB of attributes
	dir.Xattrs = dir.XattrsWithout(XattrOpaque, XattrRedirect)
	keyParent, name := Split(key)
	switch {
	case key == dir.MergesWith(parent): // it needs neither attribute
	case key == Nowhere:
		dir.Xattrs = append(dir.Xattrs, Xattr{XattrOpaque, "y"})
	case keyParent == parent:
		dir.Xattrs = append(dir.Xattrs, Xattr{XattrRedirect, name})
	case len(key) > maxRedirect:
		return fmt.Errorf("%w: %s was moved from a path of more than %d bytes", ErrTooLarge, Quote(dir.Key), maxRedirect)
	default:
		dir.Xattrs = append(dir.Xattrs, Xattr{XattrRedirect, "/" + PathOf(key)})
	}
	return nil
}

// emit numbers the hard links again, because the first name of a file may be another one by now.
func (f *flattener) emit(e *Entry, from origin) error {
	if e.Link != 0 {
		id := linkID{e.Link, from}
		e.Repeated = f.links[id] != 0
		if !e.Repeated {
			if err := f.tables.Take(linkItem); err != nil {
				return err
			}
			f.links[id] = uint64(len(f.links)) + 1
		}
		e.Link = f.links[id]
	}
	return f.next(e)
}
