//go:build linux

package layer

import (
	"context"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Changes estimates how many bytes a save would read, without a freeze. It is 0 only if dir has the index of the tree
// with the root parent, and nothing has changed since. It removes the indexes of other trees.
//
// That needs no freeze because the last save has write-protected all mapped pages, so every write since has set a ctime.
func Changes(ctx context.Context, s Stack, dir string, parent pack.Digest) (changed int64, err error) {
	previous := openIndex(dir, parent, s.Tables)
	defer previous.close()
	c := &comparison{upper: newUpper(s), index: previous}
	return c.measure(ctx)
}

// comparison is one walk of the upper directory, which compares each entry with an index.
type comparison struct {
	upper *directory
	index *index // may be nil
	// chunks, unless it is nil, must have the content of a file for its record to count.
	chunks pack.Sink

	previous *stream
	// keepsLower is true for a directory that is merged with the same lower directories as in the index.
	keepsLower parents[bool]

	// changed estimates the bytes that differ from the index.
	changed int64
	// isStoreIncomplete is set if chunks lacks content that the index names.
	isStoreIncomplete bool
}

// measure returns the estimate of what has changed.
func (c *comparison) measure(ctx context.Context) (changed int64, _ error) {
	err := c.run(ctx, func(*entry) error { return nil })
	return c.changed, err
}

// run passes all entries to visit. It sets their change, and takes from the index what that allows. It does not load
// those that have changed.
func (c *comparison) run(ctx context.Context, visit sink) error {
	c.previous = c.index.entries()
	err := c.upper.walk(ctx, func(e *entry) error {
		if err := c.compare(e); err != nil {
			return err
		}
		return visit(e)
	})
	if err != nil {
		return err
	}
	c.countRemovals(nowhere) // nowhere sorts after every key
	return c.previous.err
}

// entryBytes is about what an entry takes in a tree, without its name.
const entryBytes = 48

// countRemovals consumes the records before key, which the upper directory has lost.
func (c *comparison) countRemovals(key string) {
	for c.previous.peek() != nil && c.previous.head.key < key {
		c.previous.pop()
		c.changed += entryBytes
	}
}

func (c *comparison) compare(e *entry) error {
	c.countRemovals(e.key)
	var was *entry
	if c.previous.nextIs(e.key) {
		was = c.previous.pop()
	}
	if c.previous.err != nil {
		return c.previous.err
	}
	parentKeepsLower := c.keepsLower.of(e.key) || e.key == ""
	isInSamePlace := was != nil && parentKeepsLower
	if e.isDir() {
		c.keepsLower.push(e.key, isInSamePlace && mergesAlike(e, was))
	}
	if isInSamePlace && c.isAsRecorded(e, was) {
		e.takeFrom(was, unchanged)
		return nil
	}
	c.changed += entryBytes + int64(len(e.name()))
	was, err := c.index.findFile(e)
	if err != nil {
		return err
	}
	if was != nil && c.isAsRecorded(e, was) {
		e.takeFrom(was, moved)
		return nil
	}
	c.changed += e.dataBytes()
	return nil
}

// mergesAlike reports whether overlayfs finds the same lower directory for the directory e as for was, given the same
// parents.
func mergesAlike(e, was *entry) bool {
	return was.isDir() && e.xattr(xattrRedirect) == was.xattr(xattrRedirect) && e.xattr(xattrOpaque) == was.xattr(xattrOpaque)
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

func stampOf(e *entry) stamp {
	return stamp{e.mode, e.uid, e.gid, e.seconds, e.nanos, e.size, e.inode.number, e.link, e.inode.ctime, e.repeated}
}

// isAsRecorded reports whether a record still describes e.
func (c *comparison) isAsRecorded(e, was *entry) bool {
	if stampOf(e) != stampOf(was) {
		return false
	}
	if e.isDir() {
		return slices.Equal(e.xattrsWithout(xattrImpure, xattrOrigin), was.xattrsWithout(xattrImpure, xattrOrigin))
	}
	needsChunk := c.chunks != nil && was.stored.form != formNone
	if needsChunk && !c.chunks.Has(was.stored.digest) {
		c.isStoreIncomplete = true
		return false
	}
	return true
}

// takeFrom gives e what its record has, and a walk has not read.
func (e *entry) takeFrom(was *entry, c change) {
	e.change = c
	e.covers, e.same = was.covers, was.same
	if !e.isDir() {
		e.target, e.xattrs, e.stored = was.target, was.xattrs, was.stored
	}
}

// needsReading reports whether a save or a restore has to read the content of e.
func (e *entry) needsReading() bool { return e.hasContent() && e.change == changed }

// dataBytes estimates the content of an entry of the disk, without its holes.
func (e *entry) dataBytes() int64 {
	if !e.hasContent() {
		return 0
	}
	return min(e.size, e.inode.allocated)
}
