package fscheck

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"syscall"
)

// largest is how long a file becomes.
const largest = 6 << 20

// length returns how much to write: mostly little, sometimes around the sizes at which
// the kernel and stores cut.
func (c *worker) length() int {
	r := c.rand
	switch k := r.IntN(100); {
	case c.LargeFiles && k%2 == 0:
	case k < 70:
		return 1 + r.IntN(300)
	case k < 93:
		return 1 + r.IntN(40000)
	case k < 98:
		return []int{4096, 65536, 131072, 262144, 1 << 20}[r.IntN(5)] + r.IntN(5) - 2
	}
	return 1 + r.IntN(3<<20)
}

// place returns where to read or write in a file of a size: in it, at its end or beyond.
func place(r *rand.Rand, size int) int64 {
	switch k := r.IntN(100); {
	case k < 60:
		return int64(r.IntN(size + 1))
	case k < 80:
		return int64(size)
	case k < 97:
		return int64(size + r.IntN(10000))
	}
	return int64(r.IntN(3 << 20))
}

func (c *worker) onDescriptor(d *descriptor) {
	f := d.file
	r := c.rand.IntN(100)
	if f.broken {
		// Its content is unknown, so only writes and their acknowledgements can be checked.
		r = 30 + c.rand.IntN(70)
	}
	switch {
	case r < 25:
		c.read(d)
	case r < 30:
		c.mapRead(d)
	case r < 60 && d.write:
		c.write(d)
	case r < 67 && d.write && d.read && !d.append && !f.broken:
		c.mapWrite(d)
	case r < 74 && d.write:
		c.truncate(d)
	case r < 84 && d.write:
		c.flushed(d, c.through(d, call{Do: "fsync"}))
	case r < 88:
		c.flushed(d, c.through(d, call{Do: "close", Flags: duplicate}))
	default:
		c.close(d)
	}
}

func (c *worker) read(d *descriptor) {
	if !d.read {
		return
	}
	q := call{Do: "read", Offset: place(c.rand, len(d.file.bytes)), Length: 2 * c.length()}
	if c.rand.IntN(4) == 0 {
		q.Offset, q.Length = 0, 2*largest
	}
	c.checkRead(d, q)
}

func (c *worker) mapRead(d *descriptor) {
	size := len(d.file.bytes)
	if !d.read || size == 0 {
		return
	}
	at := c.rand.IntN(size)
	c.checkRead(d, call{Do: "map", Offset: int64(at), Length: min(c.length(), size-at)})
}

// checkRead reads, and compares the data with the model.
func (c *worker) checkRead(d *descriptor, q call) {
	f := d.file
	a := c.through(d, q)
	if !a.ok() {
		return
	}
	start := min(int(q.Offset), len(f.bytes))
	right := f.bytes[start:min(start+q.Length, len(f.bytes))]
	if !bytes.Equal(right, a.Data) {
		c.fail(f.name, f, "%s: wrong content: %s", a.entry.call, c.history.difference(right, a.Data, q.Offset))
	}
}

func (c *worker) write(d *descriptor) {
	f := d.file
	q := call{Do: "write", Offset: place(c.rand, len(f.bytes)), Length: c.length()}
	if d.append {
		q.Flags, q.Offset = appends, int64(len(f.bytes))
	}
	if int(q.Offset)+q.Length <= largest {
		c.written(d, q)
	}
}

func (c *worker) mapWrite(d *descriptor) {
	size := len(d.file.bytes)
	if size == 0 {
		return
	}
	at := c.rand.IntN(size)
	q := call{Do: "map", Offset: int64(at), Length: min(c.length(), size-at), Flags: writes}
	if c.rand.IntN(2) == 0 {
		q.Flags |= syncs
	}
	if c.written(d, q) {
		c.close(d)
	}
}

// written writes, and reports whether the write was complete.
func (c *worker) written(d *descriptor, q call) bool {
	f := d.file
	a := c.through(d, q)
	if a.refused {
		// The kernel's pages keep what was refused until the filesystem has them dropped, which it
		// can do only after its reply.
		f.broken = true
		return false
	}
	if c.InPlace {
		f.were = append(f.were, f.bytes)
		defer c.placed(f)
	}
	whole := overlay(f.bytes, q.Offset, a.Data)
	if a.N > 0 {
		f.bytes, f.dirty, d.changed = overlay(f.bytes, q.Offset, a.Data[:a.N]), true, true
	}
	if a.ok() && a.N == q.Length {
		return true
	}
	if a.ok() && !f.broken && !c.faults.mayFail(a.start) && (c.MayFail == nil || !c.MayFail("write", syscall.ENOSPC)) {
		c.fail(f.name, f, "%s: only %d bytes were written", a.entry.call, a.N)
	}
	c.perhaps(f, whole)
	return false
}

func (c *worker) truncate(d *descriptor) {
	f := d.file
	size := c.size(f)
	a := c.through(d, call{Do: "truncate", Offset: size})
	d.changed = d.changed || a.ok()
	c.truncated(f, size, a)
}

func (c *worker) size(f *file) int64 {
	if f.broken || c.rand.IntN(4) == 0 {
		return 0
	}
	return min(largest, place(c.rand, len(f.bytes)))
}

func (c *worker) truncated(f *file, size int64, a result) {
	switch {
	case a.ok():
		if len(f.were) > 0 {
			f.were = append(f.were, f.bytes)
		}
		f.bytes, f.dirty = resized(f.bytes, size), true
		if size == 0 {
			c.emptied(f)
		}
		c.placed(f)
	case !a.refused:
		c.perhaps(f, resized(f.bytes, size))
	}
}

// emptied is a file that is known again, whatever had failed before.
func (c *worker) emptied(f *file) {
	f.bytes, f.dirty, f.broken, f.failed = nil, true, false, false
	if f.name != nil {
		f.name.doubt = false
	}
}

// perhaps records a failed write, which may have taken effect. The content is now unknown, so all
// descriptors of the file are closed.
func (c *worker) perhaps(f *file, written []byte) {
	f.perhaps, f.failed, f.broken = written, true, true
	if c.InPlace {
		c.storeFailed(f)
	}
	for _, d := range slices.Clone(f.open) {
		c.close(d)
	}
	c.storeFailed(f)
}

// storeFailed is a file whose store was tried: it may still arrive.
func (c *worker) storeFailed(f *file) {
	f.broken = true
	n := f.name
	if n == nil {
		return
	}
	n.doubt = true
	if c.InPlace {
		n.may = []content{f.inPlace()}
		return
	}
	n.add(content{bytes: f.bytes, late: true})
	if f.failed {
		n.add(content{bytes: f.perhaps, late: true})
	}
}

// placed records that the backend holds the file's current content, if the filesystem writes in place.
func (c *worker) placed(f *file) {
	if !c.InPlace {
		return
	}
	f.dirty = len(f.were) > 0
	if f.name != nil && !f.name.doubt {
		f.name.may = []content{f.inPlace()}
	}
}

func (c *worker) close(d *descriptor) {
	a := c.through(d, call{Do: "close"})
	c.forget(d)
	c.flushed(d, a)
}

// drop closes a descriptor of which nothing is expected any more.
func (c *worker) drop(d *descriptor) {
	d.file.broken = true
	c.through(d, call{Do: "close"})
	c.forget(d)
}

func (c *worker) forget(d *descriptor) {
	same := func(other *descriptor) bool { return other == d }
	c.open = slices.DeleteFunc(c.open, same)
	d.file.open = slices.DeleteFunc(d.file.open, same)
}

// flushed is the end of an fsync or a close: where it was of a descriptor for writing and
// returned 0, the file is stored.
func (c *worker) flushed(d *descriptor, a result) {
	f, n := d.file, d.file.name
	switch {
	case a.refused:
		// The kernel drops at some time what a mapping has written and the store has refused.
		f.broken = f.broken || f.dirty
	case c.InPlace && a.ok():
		if d.write && !f.failed {
			f.were, f.broken = nil, false
			c.placed(f)
		}
		if n != nil {
			c.checkBackend(n)
		}
	case !a.ok():
		// A file that has not been changed since has nothing to store, unless an earlier
		// store has failed.
		if f.dirty || n != nil && len(n.may) > 1 {
			c.storeFailed(f)
		}
	case !f.dirty || n == nil:
	case !d.write, c.CloseNeedsWrite && !d.changed && a.entry.call.Do == "close":
		n.add(content{bytes: f.bytes})
	default:
		f.dirty, f.broken = false, false
		n.may, n.doubt = []content{{bytes: f.bytes}}, f.failed
		if f.failed {
			n.add(content{bytes: f.perhaps, late: true})
		}
		c.history.keep(f.bytes, n.path)
		others := slices.ContainsFunc(f.open, func(o *descriptor) bool { return o != d && o.write })
		if !others {
			c.checkBackend(n)
		}
	}
}
