//go:build linux

package upperdir

import (
	"context"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Changes estimates how many bytes a save would read, without a freeze. It is 0 only if dir contains the index of the
// tree with the root parent, and nothing has changed since. It removes the indexes of other trees.
//
// That needs no freeze because the last save has write-protected all mapped pages, so every write since has set a ctime.
func Changes(ctx context.Context, s Stack, dir string, parent pack.Digest) (changed int64, err error) {
	previous := openIndex(dir, parent, s.Tables)
	defer previous.close()
	return measure(ctx, s, previous, nil)
}

// measure returns the estimate of what has changed. chunks is that of a comparison.
func measure(ctx context.Context, s Stack, x *index, chunks pack.Sink) (changed int64, _ error) {
	return orWalking(s, func(s Stack) (int64, error) {
		c := &comparison{upper: newUpper(s), index: x, chunks: chunks, survey: x.survey(s.scan(ctx, x))}
		err := c.run(ctx, func(*format.Entry) error { return nil })
		return c.changed, err
	})
}

// comparison is one walk of the upper directory, which compares each entry with an index.
type comparison struct {
	upper *directory
	index *index // may be nil
	// chunks, unless it is nil, must contain the content of a file for its record to count.
	chunks pack.Sink
	// survey has the directories that the walk skips.
	survey survey

	previous records
	// keepsLower is true for a directory that is merged with the same lower directories as in the index.
	keepsLower format.Parents[bool]

	// changed estimates the bytes that differ from the index.
	changed int64
	// isStoreIncomplete is set if chunks lacks content that the index names.
	isStoreIncomplete bool
}

// run passes the entries to visit. It sets their change, and takes from the index what that allows. It does not load
// those that have changed. visit may turn format.Skipped into format.Unchanged, to get the entries of that directory.
//
// Errors: also format.ErrLinksChanged.
func (c *comparison) run(ctx context.Context, visit format.Sink) error {
	c.previous = c.index.records()
	err := c.upper.walk(ctx, func(e *format.Entry) error {
		if err := c.compare(e); err != nil {
			return err
		}
		if e.Link != 0 && e.Change != format.Unchanged {
			if err := c.upper.noteLink(e.Link, linkMoved); err != nil {
				return err
			}
		}
		if err := visit(e); err != nil || e.Change != format.Skipped {
			return err
		}
		skipped, _ := c.survey.spanOf(e)
		c.previous.reader.seek(skipped.end)
		return c.upper.skip(c.index, e, skipped.hasLinks)
	})
	if err != nil {
		return err
	}
	c.countRemovals(format.Nowhere) // nowhere sorts after every key
	return c.previous.Err
}

// entryBytes is about what an entry takes in a tree, without its name.
const entryBytes = 48

// countRemovals consumes the records before key, which the upper directory has lost.
func (c *comparison) countRemovals(key string) {
	for c.previous.Peek() != nil && c.previous.Peek().Key < key {
		c.previous.Pop()
		c.changed += entryBytes
	}
}

func (c *comparison) compare(e *format.Entry) error {
	c.countRemovals(e.Key)
	var was *format.Entry
	if c.previous.NextIs(e.Key) {
		was = c.previous.Pop()
	}
	if c.previous.Err != nil {
		return c.previous.Err
	}
	parentKeepsLower := c.keepsLower.Of(e.Key) || e.Key == ""
	isInSamePlace := was != nil && parentKeepsLower
	if e.IsDir() {
		c.keepsLower.Push(e.Key, isInSamePlace && mergesAlike(e, was))
	}
	if isInSamePlace && c.isAsRecorded(e, was) {
		takeFrom(e, was, format.Unchanged)
		isSameInode := e.Inode.Number == was.Inode.Number && e.Inode.Ctime == was.Inode.Ctime
		if _, isUnchanged := c.survey.spanOf(e); isUnchanged && isSameInode {
			e.Change = format.Skipped
		}
		return nil
	}
	c.changed += entryBytes + int64(len(e.Name()))
	was, err := c.index.findFile(e)
	if err != nil {
		return err
	}
	if was != nil && c.isAsRecorded(e, was) {
		takeFrom(e, was, format.Moved)
		return nil
	}
	c.changed += dataBytes(e)
	return nil
}

// mergesAlike reports whether overlayfs finds the same lower directory for the directory e as for was, given the same
// parents.
func mergesAlike(e, was *format.Entry) bool {
	return was.IsDir() && e.Xattr(format.XattrRedirect) == was.Xattr(format.XattrRedirect) && e.Xattr(format.XattrOpaque) == was.Xattr(format.XattrOpaque)
}

// stamp changes whenever a file does, because no call can set a ctime. A directory or a whiteout has no ctime here:
// overlayfs changes that of a directory when it is mounted or read, and all whiteouts share one inode.
type stamp struct {
	mode, uid, gid       uint32
	seconds, nanos, size int64
	inode, link          uint64
	ctime                int64
	repeated             bool
}

func stampOf(e *format.Entry) stamp {
	s := stamp{e.Mode, e.UID, e.GID, e.Seconds, e.Nanos, e.Size, e.Inode.Number, e.Link, e.Inode.Ctime, e.Repeated}
	if e.IsDir() {
		s.inode, s.ctime = 0, 0
	}
	return s
}

// isAsRecorded reports whether a record still describes e.
func (c *comparison) isAsRecorded(e, was *format.Entry) bool {
	if stampOf(e) != stampOf(was) {
		return false
	}
	if e.IsDir() {
		return slices.Equal(e.XattrsWithout(format.XattrImpure, format.XattrOrigin), was.XattrsWithout(format.XattrImpure, format.XattrOrigin))
	}
	needsChunk := c.chunks != nil && was.Stored.Form != format.FormNone
	if needsChunk && !c.chunks.Has(was.Stored.Digest) {
		c.isStoreIncomplete = true
		return false
	}
	return true
}

// takeFrom gives e the fields of its record that a walk does not read.
func takeFrom(e, was *format.Entry, c format.Change) {
	e.Change, e.Indexed = c, was.Indexed
	e.Covers, e.Same = was.Covers, was.Same
	if !e.IsDir() {
		e.Target, e.Xattrs, e.Stored = was.Target, was.Xattrs, was.Stored
		e.Inode.LacksOrigin = was.Inode.LacksOrigin
	}
}

// needsReading reports whether a save or a restore has to read the content of e.
func needsReading(e *format.Entry) bool { return e.HasContent() && e.Change == format.Changed }

// dataBytes estimates the content of an entry of the disk, without its holes.
func dataBytes(e *format.Entry) int64 {
	if !e.HasContent() {
		return 0
	}
	return min(e.Size, e.Inode.Allocated)
}
