//go:build linux

package upperdir

import (
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// currentDir keeps one directory of a layer open. A descriptor for each of its parents would let a few deep trees
// exhaust those of the node agent.
type currentDir struct {
	root *beneath.Dir
	key  string // "" if no directory beneath the root is open
	fd   int
}

// change returns a descriptor of the directory with that key, which is valid until the next call.
func (c *currentDir) change(key string) (int, error) {
	if key == "" {
		return c.root.Fd(), nil
	}
	if key == c.key {
		return c.fd, nil
	}
	fd, err := c.open(key)
	c.close()
	if err != nil {
		return -1, format.PathError("open", key, err)
	}
	c.key, c.fd = key, fd
	return fd, nil
}

// open starts at the current directory if it can, so that a step of a walk costs the same at any depth.
func (c *currentDir) open(key string) (int, error) {
	const flags = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC
	parent, _ := format.Split(c.key)
	switch {
	case c.key == "":
	case key == parent: // no other process can move a directory during a restore
		return unix.Openat(c.fd, "..", flags, 0)
	case format.IsInside(key, c.key):
		return openat(c.fd, format.PathOf(key[len(c.key):]), flags)
	}
	return openat(c.root.Fd(), format.PathOf(key), flags)
}

func (c *currentDir) close() {
	if c.key != "" {
		unix.Close(c.fd)
		c.key = ""
	}
}
