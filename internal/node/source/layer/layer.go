// Package layer reads the changes of a copy-on-write mount from its overlayfs layers, writes them as
// an OCI image layer, and unpacks such an archive into a lower layer for a fork.
//
// It runs as root on trees and archives that a tenant controls. It therefore opens everything
// relative to a descriptor, follows no symlinks, and limits memory, path length and depth. It never
// accesses the overlay mount itself: while the upper filesystem is frozen, blocked writers hold the
// overlay's inode locks. The overlay must be mounted with metacopy=off and without userxattr.
//
// Errors contain no paths of the node, and quote the names that a tenant chose.
package layer

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// Stack is the layers of an overlay, from top to bottom. Only Upper may change.
type Stack struct {
	Upper *beneath.Dir
	// Snapshot was created by [Unpack]. It is nil if the mount is not a fork.
	Snapshot *beneath.Dir
	// Base is an empty directory for the kind empty.
	Base *beneath.Dir
}

var (
	// ErrTooLarge is returned if the changes exceed a limit on their size, number or depth.
	ErrTooLarge = errors.New("the changes are too large")
	// ErrDamaged is returned for an archive that [Write] cannot have written.
	ErrDamaged = errors.New("the snapshot is damaged")
)

const (
	maxName  = 255  // NAME_MAX
	maxPath  = 4095 // PATH_MAX without the NUL
	maxDepth = 256  // each level holds up to four descriptors
	// maxEntries limits an archive, which also has entries from the lower layers.
	maxEntries = 2_000_000

	// maxMemory limits what one walk keeps in memory: 500,000 entries with names of 25 bytes.
	maxMemory = 100 << 20
	// entryMemory is the size of a node and of its item in the spool's index, without strings.
	entryMemory = 184

	bufferSize = 256 << 10
)

// memory counts the bytes that a walk keeps.
type memory int

func (m *memory) add(bytes int) error {
	if *m += memory(bytes); *m > maxMemory {
		return fmt.Errorf("%w: too many files (the limit is about 500,000); delete some, or pack them into an archive", ErrTooLarge)
	}
	return nil
}

// reservation counts disk usage, and reserves it in steps before it is used.
type reservation struct {
	reserve        func(total int64) error // may be nil
	used, reserved int64
}

func (r *reservation) add(bytes int64) error {
	const step = 1 << 20
	r.used += bytes
	if r.used <= r.reserved || r.reserve == nil {
		return nil
	}
	r.reserved = roundUp(r.used, step)
	return r.reserve(r.reserved)
}

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

// join returns the path of an entry of dir. Paths are relative to the mount, whose own path is "".
func join(dir, name string) string {
	if dir == "" {
		return name
	}
	return dir + "/" + name
}

// split is the inverse of join.
func split(path string) (dir, name string) {
	i := strings.LastIndexByte(path, '/')
	return path[:max(i, 0)], path[i+1:]
}

func pathFits(path string) bool {
	return len(path) <= maxPath && strings.Count(path, "/") < maxDepth
}

func checkPath(path string) error {
	if pathFits(path) {
		return nil
	}
	return fmt.Errorf("%w: the path %s has more than %d bytes or %d components; move or delete it", ErrTooLarge, quote(path), maxPath, maxDepth)
}

// quote makes a tenant's path safe and short enough for a status message.
func quote(path string) string {
	const limit = 100
	if len(path) > limit {
		path = path[:limit/2] + "..." + path[len(path)-limit/2:]
	}
	return fmt.Sprintf("%q", path)
}

// pathError describes a failed operation on a path of the mount. It returns nil if err is nil.
func pathError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", op, quote(path), err)
}

// fileError describes a failed operation on a file of the node without its path. It returns nil if
// err is nil.
func fileError(op string, err error) error {
	if err == nil {
		return nil
	}
	if withPath, ok := errors.AsType[*fs.PathError](err); ok {
		err = withPath.Err
	}
	return fmt.Errorf("%s: %w", op, err)
}
