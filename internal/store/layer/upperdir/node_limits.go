//go:build linux

package upperdir

import (
	"errors"
	"math"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// ErrNodeLimit is the Result.IndexErr of a copy whose index would take more of the node's disk than it may.
var ErrNodeLimit = errors.New("the save's files on the node would be too large for the size of the copy")

// nodeLimits bound what a save puts on the node's disk. A tenant could otherwise make that a hundred times the size of
// its copy: a hard link takes a few bytes there, but its record repeats the target and the extended attributes. With the
// index that the last save has left, and an eighth for Stack.Tables, they add up to the size of the copy. That is the
// second half of what grant.NodeDiskFactor charges.
type nodeLimits struct {
	// index is for one index, and save for the new index and the temporary files together.
	index, save int64
}

// nodeLimitsOf returns no limits for a filesystem that has no size.
func nodeLimitsOf(s Stack) nodeLimits {
	size := sizeOfFilesystem(s)
	if size == math.MaxInt64 {
		return nodeLimits{index: math.MaxInt64, save: math.MaxInt64}
	}
	size -= s.Oversize
	eighth := max(size-s.Oversize, 0) / 8
	return nodeLimits{index: 2 * eighth, save: 5 * eighth}
}

// sizeOfFilesystem returns the bytes of the filesystem of s.Upper, or math.MaxInt64 if it has no size.
func sizeOfFilesystem(s Stack) int64 {
	var usage unix.Statfs_t
	if err := unix.Fstatfs(s.Upper.Fd(), &usage); err != nil || usage.Blocks == 0 {
		return math.MaxInt64
	}
	return int64(usage.Blocks) * usage.Bsize
}

// reserve reserves total bytes of the node's disk for the save. It returns ErrNodeLimit above the limit for one save.
func (s *saver) reserve(total int64) error {
	switch {
	case total > s.limits.save:
		return ErrNodeLimit
	case s.Reserve == nil:
		return nil
	}
	return s.Reserve(total)
}

// reservation counts disk usage, and reserves it in steps before it is used.
type reservation struct {
	reserve        func(total int64) error // may be nil
	used, reserved int64
}

func (r *reservation) add(bytes int64) error {
	const step = 1 << 20
	if total := format.RoundUp(r.used+bytes, step); total > r.reserved && r.reserve != nil {
		if err := r.reserve(total); err != nil {
			return err
		}
		r.reserved = total
	}
	r.used += bytes
	return nil
}
