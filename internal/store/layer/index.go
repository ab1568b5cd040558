package layer

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash/fnv"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// An index describes the upper directory as a chain has it. It is a file with the digest of the chain's last archive
// as its name, so no crash can pair it with another chain. It has one record for each entry, with its stamp.

// comparison finds the entries of the upper directory that differ from an index.
type comparison struct {
	upper    *directory
	previous *stream
	next     *writer // gets the new index; may be nil
	changed  sink    // may be nil

	links   inodeTable[uint64]
	parents parents[*comparedDir]
	scratch []byte
	// The sizes estimate an archive of the changes, and a full one.
	changedSize, fullSize int64
}

// comparedDir is a parent of the entry that is being compared.
type comparedDir struct {
	unsent *entry // nil once it has been passed to comparison.changed
	lower  string // the key of the directory that it is merged with
}

// newComparison compares the upper directory of s with an index. With the zero File, every entry differs.
func newComparison(ctx context.Context, s Stack, index File) *comparison {
	c := &comparison{upper: newDirectory(s.Upper), previous: noEntries(nil)}
	c.upper.slots = s.ListingSlots
	if index.Digest != "" {
		c.previous = &stream{read: newReader(ctx, index).record}
	}
	return c
}

// run passes the differences to c.changed, with all their parents. It does not load them.
func (c *comparison) run(ctx context.Context) error {
	c.upper.lazy = true
	c.links = inodeTable[uint64]{}
	defer func() {
		if c.upper.hasSlot {
			c.upper.slots.Release(1)
		}
	}()
	if err := c.upper.open(ctx, "").each(c.compare); err != nil {
		return err
	}
	return c.sendRemovals(nowhere) // nowhere sorts after every key
}

// isIndexDamaged reports whether run has failed because the index cannot be read.
func (c *comparison) isIndexDamaged(ctx context.Context) bool {
	return c.previous.err != nil && ctx.Err() == nil
}

func (c *comparison) compare(e *entry) error {
	if err := c.sendRemovals(e.key); err != nil {
		return err
	}
	lower := ""
	if parent := c.parents.of(e.key); parent != nil {
		lower = parent.lower
	}
	if e.link != 0 {
		// Unlike the inode number, the first name is the same after a restore.
		id := c.links.at(e.link)
		e.repeated = *id != 0
		if !e.repeated {
			sum := sha256.Sum256([]byte(e.key))
			*id = binary.BigEndian.Uint64(sum[:]) | 1
		}
		e.link = *id
	}
	stamp := c.stamp(e, lower)
	if c.next != nil {
		_ = c.next.record(&entry{key: e.key, mode: e.mode, note: stamp}) // finish fails too
	}
	c.fullSize += estimate(e)
	unchanged := false
	if c.previous.nextIs(e.key) {
		was := c.previous.pop()
		unchanged = was.note == stamp
	}
	if e.isDir() {
		c.parents.push(e.key, &comparedDir{unsent: e, lower: e.mergesWith(lower)})
	} else {
		c.previous.skip(e.key)
	}
	isRootOfArchive := e.key == "" && c.changed != nil // an archive needs its root, even if a change was undone
	if unchanged && !isRootOfArchive {
		return nil
	}
	return c.send(e)
}

// stamp changes whenever e does, or what it covers. A file is known by its inode number and ctime. A directory is
// known by its attributes, because overlayfs changes its ctime when it is mounted or read.
func (c *comparison) stamp(e *entry, lower string) uint64 {
	state := *e
	state.xattrs = e.xattrsWithout(xattrImpure, xattrOrigin)
	c.scratch = appendRecord(c.scratch[:0], &state)
	c.scratch = appendNumbers(c.scratch, e.inode.number, uint64(e.inode.ctime))
	c.scratch = appendString(c.scratch, lower)
	h := fnv.New64a()
	h.Write(c.scratch)
	return h.Sum64()
}

// sendRemovals reports the entries of the index before key, which the upper directory has lost.
func (c *comparison) sendRemovals(key string) error {
	for c.previous.peek() != nil && c.previous.head.key < key {
		was := c.previous.pop()
		removed := &entry{key: was.key, mode: typeRemoved}
		c.previous.skip(removed.key)
		c.parents.of(removed.key) // so that send passes on only its own parents
		if err := c.send(removed); err != nil {
			return err
		}
	}
	return c.previous.err
}

// send passes e to c.changed, after those of its parents that have not been passed yet.
func (c *comparison) send(e *entry) error {
	c.changedSize += estimate(e)
	if c.changed == nil {
		return nil
	}
	for _, dir := range c.parents.values {
		if dir.unsent == nil {
			continue
		}
		if err := c.changed(dir.unsent); err != nil {
			return err
		}
		dir.unsent = nil
	}
	if e.isDir() {
		return nil // it was the last of c.parents
	}
	return c.changed(e)
}

// estimate returns about how many bytes an entry of a directory takes in an archive.
func estimate(e *entry) int64 {
	const numbers = 28
	if e.hasContent() {
		return numbers + int64(len(e.name())) + min(e.size, e.inode.allocated)
	}
	return numbers + int64(len(e.name()))
}

// openIndex returns the index with that name in dir, or the zero value. It removes all others.
func openIndex(dir, digest string) (index File, closeIndex func()) {
	files, _ := os.ReadDir(dir) // without an index, the save is full
	for _, f := range files {
		if f.Name() != digest {
			_ = os.Remove(filepath.Join(dir, f.Name())) // the next save tries again
		}
	}
	f, err := os.Open(filepath.Join(dir, digest))
	if err != nil {
		return File{}, func() {}
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		index = File{ReaderAt: f, Size: info.Size(), Digest: digest}
	}
	return index, func() { f.Close() }
}

// writeIndex gives write a writer for a new index in dir, or nil if that cannot be created. write returns its name,
// or "" to discard it.
func writeIndex(ctx context.Context, dir string, space *reservation, write func(*writer) (digest string)) error {
	staged := filepath.Join(dir, "staged")
	f, err := os.OpenFile(staged, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		write(nil)
		return fileError("create the index", err)
	}
	defer f.Close()
	defer func() { _ = os.Remove(staged) }() // unless it has been renamed
	w := newFileWriter(ctx, f, space)
	digest := write(w)
	if digest == "" {
		return nil
	}
	if err := w.finish(); err != nil {
		return fileError("write the index", err)
	}
	if err := f.Sync(); err != nil {
		return fileError("write the index", err)
	}
	// The directory needs no sync, because a missing index only makes the next save full.
	err = unix.Rename(staged, filepath.Join(dir, digest))
	return fileError("rename the index", err)
}

// Changes estimates the sizes of an incremental and a full save, without a freeze. The first is 0 only if dir has the
// index of the archive with this digest, and nothing has changed since.
func Changes(ctx context.Context, s Stack, dir, digest string) (changed, full int64, err error) {
	index, closeIndex := openIndex(dir, digest)
	defer closeIndex()
	c := newComparison(ctx, s, index)
	err = c.run(ctx)
	if c.isIndexDamaged(ctx) {
		return Changes(ctx, s, dir, "")
	}
	return c.changedSize, c.fullSize, err
}

// WriteIndex writes into dir the index of an upper directory that [Restore] has just created from the chain that
// ends with this digest. Nothing may write to it until it returns.
func WriteIndex(ctx context.Context, s Stack, dir, digest string) (err error) {
	start := time.Now()
	defer awaitTick(start)
	indexErr := writeIndex(ctx, dir, &reservation{}, func(w *writer) string {
		c := newComparison(ctx, s, File{})
		c.next = w
		err = c.run(ctx)
		if err != nil {
			return ""
		}
		return digest
	})
	return errors.Join(err, indexErr)
}

// awaitTick returns once every new ctime is later than t. The kernel takes them from a clock that lags by some milliseconds.
func awaitTick(t time.Time) {
	for {
		var coarse unix.Timespec
		err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &coarse)
		if err != nil || coarse.Nano() > t.UnixNano() {
			return
		}
		if time.Now().UnixNano() < t.UnixNano() { // the clock was set back
			return
		}
		time.Sleep(time.Millisecond)
	}
}
