package fscheck

import (
	"os"
	"slices"
	"syscall"
)

func (c *worker) onName(n *name) {
	r := c.rand.IntN(100)
	switch {
	case r < 45:
		c.openFile(n)
	case r < 60:
		c.look(n)
	case r < 65:
		c.checkBackend(n)
	case r < 70:
		c.stat(n)
	case r < 78:
		c.unlink(n)
	case r < 90:
		c.rename(n, c.names[c.rand.IntN(len(c.names))])
	case r < 92:
		c.linkTo(n)
	case r < 97:
		c.edit(n)
	case n.file != nil:
		size := c.size(n.file)
		a := c.at([]*name{n}, call{Do: "truncate", Path: n.path, Offset: size})
		c.truncated(n.file, size, a)
		if a.ok() {
			// No close need follow: it may be uploaded now, or at the next close.
			n.add(content{bytes: n.file.bytes})
		}
	}
}

// inDoubt is what is done with a name after something has failed.
func (c *worker) inDoubt(n *name) {
	switch r := c.rand.IntN(10); {
	case r < 5:
		c.look(n)
	case r < 6:
		c.unlink(n)
	case r < 7:
		c.checkBackend(n)
	default:
		c.settle(n)
		if n.doubt {
			c.create(n, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
		}
	}
}

// settle closes a file of which something has failed. If a close returns 0 now, what was
// written is there all the same.
func (c *worker) settle(n *name) {
	if !n.doubt || n.file == nil {
		return
	}
	for _, d := range slices.Clone(n.file.open) {
		c.close(d)
	}
}

func (c *worker) openFile(n *name) {
	mode := []int{os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_RDWR}[c.rand.IntN(4)]
	if mode != os.O_RDONLY && c.rand.IntN(5) == 0 {
		mode |= os.O_APPEND
	}
	if mode != os.O_RDONLY && c.rand.IntN(6) == 0 {
		mode |= os.O_TRUNC
	}
	switch r := c.rand.IntN(10); {
	case n.file == nil && r > 0:
		c.create(n, mode|os.O_CREATE|[]int{0, os.O_EXCL}[r%2])
	case n.file == nil:
		c.at([]*name{n}, call{Do: "open", Path: n.path, Flags: mode}, syscall.ENOENT)
	case r == 0:
		c.at([]*name{n}, call{Do: "open", Path: n.path, Flags: mode | os.O_CREATE | os.O_EXCL}, syscall.EEXIST)
	case mode&os.O_TRUNC != 0:
		a := c.at([]*name{n}, call{Do: "open", Path: n.path, Flags: mode})
		c.truncated(n.file, 0, a)
		if a.ok() {
			n.add(content{})
			c.opened(n.file, a, mode)
		}
	default:
		if a := c.at([]*name{n}, call{Do: "open", Path: n.path, Flags: mode | []int{0, os.O_CREATE}[r%2]}); a.ok() {
			c.opened(n.file, a, mode)
		}
	}
}

// create makes a file where none is, or is not sure to be.
func (c *worker) create(n *name, flags int) {
	if !c.enter(n) {
		return
	}
	a := c.at([]*name{n}, call{Do: "open", Path: n.path, Flags: flags})
	switch {
	case a.ok():
		if n.file != nil {
			n.file.name = nil
		}
		n.file = &file{name: n, dirty: true}
		n.doubt = false
		n.add(content{})
		c.placed(n.file)
		c.opened(n.file, a, flags|os.O_TRUNC) // creating is a change too
	case !a.refused:
		n.add(content{late: true})
		n.doubt = true
	}
}

func (c *worker) opened(f *file, a result, flags int) {
	mode := flags & syscall.O_ACCMODE
	d := &descriptor{file: f, process: a.process, fd: a.N, read: mode != os.O_WRONLY, write: mode != os.O_RDONLY, append: flags&os.O_APPEND != 0}
	d.changed = flags&os.O_TRUNC != 0
	c.history.concerns(a.entry, f)
	f.open = append(f.open, d)
	c.open = append(c.open, d)
}

// look reads a file by its name. After something has failed, it decides which of the
// possible contents the file has.
func (c *worker) look(n *name) {
	c.settle(n)
	a := c.at([]*name{n}, call{Do: "look", Path: n.path}, 0, syscall.ENOENT)
	if !a.known {
		return
	}
	got := content{bytes: a.Data, gone: a.Errno == syscall.ENOENT}
	if !n.doubt {
		if !got.is(n.shown()) {
			c.fail(n, n.file, "wrong content of %s: %s", n.path, c.against([]content{n.shown()}, got))
		}
		return
	}
	if !n.has(got) {
		c.fail(n, n.file, "wrong content of %s: %s", n.path, c.against(n.may, got))
	}
	if n.file != nil {
		n.file.name, n.file = nil, nil
	}
	if !got.gone {
		n.file = &file{name: n, bytes: got.bytes}
	}
	n.doubt = (len(n.may) > 1 || len(n.may[0].were) > 0) && !c.faults.settled(a.start)
	if c.InPlace && !n.doubt {
		n.may = []content{got}
	}
}

func (c *worker) stat(n *name) {
	a := c.at([]*name{n}, call{Do: "stat", Path: n.path}, 0, syscall.ENOENT)
	if a.known && (n.file == nil) != (a.Errno != 0) || a.ok() && a.N != len(n.file.bytes) {
		c.fail(n, n.file, "stat of %s: %s", n.path, outcome(call{Do: "stat"}, a.response))
	}
}

func (c *worker) unlink(n *name) {
	c.settle(n)
	right := []syscall.Errno{0}
	if n.doubt {
		right = append(right, syscall.ENOENT)
	} else if n.file == nil {
		right = []syscall.Errno{syscall.ENOENT}
	}
	a := c.at([]*name{n}, call{Do: "unlink", Path: n.path}, right...)
	switch {
	case a.known:
		n.removed()
		c.gone(n)
	case !a.refused:
		c.abandon(n)
		n.add(content{gone: true, late: true})
		n.doubt = true
	}
}

// abandon closes a file of which it is unknown whether it has that name still. What a name in doubt
// may have is known already, and can be of other files.
func (c *worker) abandon(n *name) {
	if n.file == nil {
		return
	}
	if n.file.dirty && !n.doubt {
		c.storeFailed(n.file)
	}
	for _, d := range slices.Clone(n.file.open) {
		c.drop(d)
	}
}

func (c *worker) rename(from, to *name) {
	if from == to || from.doubt || to.doubt || !c.enter(to) {
		return
	}
	right := syscall.Errno(0)
	if from.file == nil {
		right = syscall.ENOENT
	}
	had := append(slices.Clone(from.may), from.shown())
	a := c.at([]*name{from, to}, call{Do: "rename", Path: from.path, To: to.path}, right)
	switch {
	case a.ok():
		c.moved(from, to)
		if !c.InPlace && c.faults.mayFail(a.start) {
			from.mayHave(had) // a store that did not confirm the removal has both
		}
	case a.refused:
		from.add(from.shown()) // it may have been stored for the rename
	case !a.known && from.file != nil:
		c.abandon(from)
		c.abandon(to)
		perhapsMoved(from, to)
	}
}

func (c *worker) moved(from, to *name) {
	moved(from, to)
	c.gone(from)
	c.placed(to.file)
}

// gone records that a name is definitely removed, if the filesystem writes in place.
func (c *worker) gone(n *name) {
	if c.InPlace {
		n.may, n.doubt = []content{{gone: true}}, false
	}
}

// edit changes a file directly in the backend.
func (c *worker) edit(n *name) {
	if c.WriteBackend == nil || n.file == nil || n.file.broken || len(n.file.were) > 0 {
		return
	}
	inPlace := c.rand.IntN(2) == 0
	q := call{Do: "write", Length: c.length()} // for the history, which attributes the bytes to it
	e := c.history.add(&entry{process: -1, call: q, result: "from behind", names: []*name{n}, files: []*file{n.file}})
	data := stamped(e.number, 0, q.Length)
	if err := c.WriteBackend(n.path, data, inPlace); err != nil {
		c.fail(n, n.file, "change %s from behind: %v", n.path, err)
	}
	if !inPlace {
		n.file.name = nil
		n.file = &file{name: n}
	}
	n.file.bytes = data
	c.placed(n.file)
}

// linkTo gives a file a second name for a moment.
func (c *worker) linkTo(n *name) {
	if n.file == nil {
		return
	}
	if c.linked {
		if a := c.at(nil, call{Do: "unlink", Path: c.link}, 0, syscall.ENOENT); !a.known {
			return
		}
		c.linked = false
	}
	kind := []string{"link", "symlink"}[c.rand.IntN(2)]
	q := call{Do: kind, Path: n.path, To: c.link}
	a := c.at([]*name{n}, q)
	c.linked = !a.refused
	if !a.ok() {
		return
	}
	if a := c.at([]*name{n}, call{Do: "look", Path: c.link}); a.ok() && !n.shown().is(content{bytes: a.Data}) {
		c.fail(n, n.file, "a %s shows something else: %s", kind, c.history.difference(n.file.bytes, a.Data, 0))
	}
	c.linked = !c.at([]*name{n}, call{Do: "unlink", Path: c.link}).ok()
}
