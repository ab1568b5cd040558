package fscheck

import (
	"slices"
	"syscall"
)

func (c *worker) onFolder() {
	i := c.rand.IntN(2)
	d, other := c.folders[i], c.folders[1-i]
	switch c.rand.IntN(4) {
	case 0:
		c.mkdir(d)
	case 1:
		c.rmdir(d)
	default:
		c.renameFolder(d, other)
	}
}

// enter creates the parent directory of a name if necessary, and reports whether it exists.
func (c *worker) enter(n *name) bool {
	d := n.folder
	return d == nil || d.there && !d.doubt || c.mkdir(d)
}

// mkdir reports whether the directory exists afterwards.
func (c *worker) mkdir(d *folder) bool {
	right := []syscall.Errno{0}
	if d.unsure() {
		right = append(right, syscall.EEXIST)
	} else if d.there {
		right = []syscall.Errno{syscall.EEXIST}
	}
	a := c.at(d.names, call{Do: "mkdir", Path: d.path}, right...)
	switch {
	case a.known:
		// One that is only there because it has a file may go with that.
		unproven := a.Errno != 0 && !d.empty()
		d.there, d.doubt = true, d.doubt && (unproven || !c.faults.settled(a.start))
	case !a.refused:
		d.doubt = true
	}
	return a.known
}

func (c *worker) rmdir(d *folder) {
	if d.unsure() {
		return
	}
	right := []syscall.Errno{0}
	if !d.there {
		right = []syscall.Errno{syscall.ENOENT}
	} else if !d.empty() {
		right = []syscall.Errno{syscall.ENOTEMPTY, syscall.EEXIST}
	}
	a := c.at(d.names, call{Do: "rmdir", Path: d.path}, right...)
	switch {
	case a.ok():
		d.there = false
	case !a.known && !a.refused:
		d.doubt = true
	}
}

func (c *worker) renameFolder(from, to *folder) {
	if from.unsure() || to.unsure() {
		return
	}
	right := []syscall.Errno{0}
	if !from.there {
		right = []syscall.Errno{syscall.ENOENT}
	} else if !to.empty() {
		right = []syscall.Errno{syscall.ENOTEMPTY, syscall.EEXIST}
	}
	a := c.at(slices.Concat(from.names, to.names), call{Do: "rename folder", Path: from.path, To: to.path}, right...)
	if a.known && a.Errno != 0 || a.refused {
		return
	}
	for i, n := range from.names {
		switch {
		case n.file == nil:
		case a.ok():
			c.moved(n, to.names[i])
		default:
			c.abandon(n)
			perhapsMoved(n, to.names[i])
		}
	}
	if a.ok() {
		from.there, to.there = false, true
	} else {
		from.doubt, to.doubt = true, true
	}
}
