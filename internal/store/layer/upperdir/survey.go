//go:build linux

package upperdir

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/internal/linux/ext4"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// This file finds the subtrees that a walk can skip (docs/design/store.md#the-scan).

// isUnchangedFunc reports whether an inode still has the ctime in its frame.
type isUnchangedFunc func(*frame) bool

// scan reads the present ctimes of the inodes. It returns nil if only a walk can.
func (s Stack) scan(ctx context.Context, x *index) isUnchangedFunc {
	switch {
	case x == nil, s.Salvage:
		return nil
	case s.IsSealed:
		return func(*frame) bool { return true }
	case s.Device == nil:
		return nil
	}
	ctimes := table.NewDense[int64](s.Tables)
	if ext4.ScanInodes(ctx, s.Device, ctimes.Set) != nil {
		return nil // the walk meets any error that matters
	}
	return func(f *frame) bool { return ctimes.Get(f.inode) == f.ctime }
}

// Walking returns s without what lets a call skip a directory.
func (s Stack) Walking() Stack {
	s.Device, s.IsSealed = nil, false
	return s
}

// orWalking repeats a call without skipping, if that has failed because a skipped file has other names which have moved.
func orWalking[T any](s Stack, call func(Stack) (T, error)) (T, error) {
	result, err := call(s)
	if errors.Is(err, format.ErrLinksChanged) {
		return call(s.Walking())
	}
	return result, err
}

// survey knows the directories of an index in and beneath which no inode has changed. The zero value knows none.
type survey struct {
	// spans has them by the offsets of their frames.
	spans    *table.Map[int64, span]
	hasLinks bool
}

// span is the frames of a directory, and of all beneath it.
type span struct {
	end      int64
	hasLinks bool
}

// survey reads all frames. It returns the zero value if isUnchanged is nil, or after an error, which the walk then meets too.
func (x *index) survey(isUnchanged isUnchangedFunc) survey {
	if isUnchanged == nil {
		return survey{}
	}
	type openDir struct {
		start                int64
		hasChanged, hasLinks bool
	}
	spans := table.NewMap[int64, span](x.tables)
	dirs := []openDir{{}} // the first is outside the root
	r := x.readerAt(0)
	for f := range r.subtree() {
		if f.has(frameDir) {
			dirs = append(dirs, openDir{start: f.offset})
		}
		dir := &dirs[len(dirs)-1]
		dir.hasLinks = dir.hasLinks || f.has(frameLink)
		hasNewCtime := f.has(frameInode) && !isUnchanged(f)
		dir.hasChanged = dir.hasChanged || f.has(frameVolatile) || hasNewCtime
		if !f.has(frameEnd) {
			continue
		}
		if !dir.hasChanged {
			spans.Set(dir.start, span{end: r.offset(), hasLinks: dir.hasLinks})
		}
		dirs = dirs[:len(dirs)-1]
		parent := &dirs[len(dirs)-1]
		parent.hasChanged = parent.hasChanged || dir.hasChanged
		parent.hasLinks = parent.hasLinks || dir.hasLinks
	}
	if r.err != nil {
		return survey{}
	}
	return survey{spans: spans, hasLinks: dirs[0].hasLinks}
}

// spanOf takes an entry that is as its record in the index.
func (s survey) spanOf(e *format.Entry) (_ span, isUnchanged bool) {
	if s.spans == nil || !e.IsDir() {
		return span{}, false
	}
	return s.spans.Get(e.Indexed.Offset)
}

// linkState is what a walk knows of the names of a file with hard links.
type linkState uint8

const (
	linkSeen linkState = 1 << iota
	linkSkipped
	// linkMoved means that a name is not as the index has it.
	linkMoved
)

// noteLink fails if a file has both a skipped name and one that has moved. A rename of its directory does that without a
// new ctime, and can change which name comes first and carries the content.
func (d *directory) noteLink(inode uint64, state linkState) error {
	state |= d.links.Get(inode)
	d.links.Set(inode, state)
	if state&linkSkipped != 0 && state&linkMoved != 0 {
		return format.ErrLinksChanged
	}
	return nil
}

// skip makes the walk pass over its latest entry's subtree, which is in x.
func (d *directory) skip(x *index, dir *format.Entry, hasLinks bool) error {
	d.closeLevels(len(d.levels) - 1)
	if !hasLinks {
		return nil
	}
	if d.skipped == nil {
		d.skipped = x.readerAt(0)
	}
	d.skipped.seek(dir.Indexed.Offset)
	for f := range d.skipped.subtree() {
		if !f.has(frameLink) {
			continue
		}
		if err := d.noteLink(f.inode, linkSeen|linkSkipped); err != nil {
			return err
		}
	}
	return d.skipped.err
}
