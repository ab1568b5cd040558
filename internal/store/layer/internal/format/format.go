// Package format encodes and decodes the tree of chunks that stores one layer. docs/reference/store-format.md is its
// specification. Only package layer and its subpackages can import it.
//
// An [Entry] is one name in a layer, and a whole layer is a [Stream] of entries in one order, so memory does not grow
// with their number. A [Writer] stores such a stream, and a [Reader] returns it from chunks that may be hostile.
// [Layers] and [VisitAll] combine several layers by the rules of overlayfs.
package format

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Tree is one stored layer.
type Tree struct {
	Chunks pack.Source
	Root   pack.Digest
}

// Content is the stored layers of a writable copy, from top to bottom.
type Content struct {
	Changes Tree
	// Pinned is the checkpoint of a fork's parent, Snapshot the base snapshot, and Base the Git base. Each is nil if there
	// is none.
	Pinned, Snapshot, Base *Tree
}

// Header describes a tree. It is in the root chunk.
type Header struct {
	// Base is what the changes apply to.
	Base grant.Base `json:"base"`
	// Owner is the mount's user and group, which upperdir.Restore replaces with another's.
	Owner grant.Owner `json:"owner"`
	// Git is the root of the Git base that a snapshot holds, or zero. The digest of a snapshot thus covers its base.
	Git pack.Digest `json:"git,omitzero"`

	// The writer of a tree computes these totals, and a reader stops with ErrDamaged if the tree exceeds one. A few
	// chunks can describe a huge tree, so a caller that has limits compares them with the totals.

	// Entries counts the names beneath the root.
	Entries int64 `json:"entries"`
	// Bytes is the data of the files, without holes, and once for all names of a file.
	Bytes int64 `json:"bytes"`
	// DiskBytes is the most that upperdir.Restore takes on ext4 or XFS.
	DiskBytes int64 `json:"diskBytes"`
}

// Result describes a new tree.
type Result struct {
	Header Header
	// Root is zero after an error, or if nothing has changed since the parent.
	Root pack.Digest
	// Paused is for how long writes to the mount were blocked.
	Paused time.Duration
	// IndexErr is why the tree has no index. It is valid all the same, but the next save will read every file.
	IndexErr error
}

var (
	// ErrTooLarge is returned if the changes exceed a limit. Saving and restoring an upper directory has none.
	ErrTooLarge = errors.New("the changes are too large")
	// ErrDamaged is returned for a chunk that is missing or wrong, and for a tree that upperdir.Save cannot have written.
	ErrDamaged = pack.ErrDamaged
)

// Reason is why something was left out. It completes the sentence "It was omitted because".
type Reason string

// The reasons for which this package leaves a path out.
const (
	PathTooLong Reason = "its path is too long"
	Damaged     Reason = "its stored data is damaged"
)

// Omitted is called for a path that is left out, with all beneath it. It may be nil.
type Omitted func(path string, why Reason)

// Report calls o with the path of a key, unless o is nil.
func (o Omitted) Report(key string, why Reason) {
	if o != nil {
		o(PathOf(key), why)
	}
}

// These sizes are in bytes.
const (
	MaxName = 255  // NAME_MAX
	MaxKey  = 4096 // PATH_MAX, with the NUL in front

	BufferSize = 256 << 10
	DiskBlock  = 4096
)

// Budget is how many more bytes the tables of one merge, diff or export may take. They would otherwise grow without
// limit.
type Budget int

// Each kind of operation starts with its own budget.
const (
	MergeBudget Budget = 64 << 20
	// ExportBudget is also for the two views of a comparison. Several of both run at once.
	ExportBudget Budget = 24 << 20
	// ExtractBudget is for VisitAll, which does not run in a cluster.
	ExtractBudget Budget = 512 << 20

	// NumberItem is what an item takes in a map of numbers.
	NumberItem = 24
)

// Add counts an item with this many bytes of strings.
func (m *Budget) Add(bytes int) error {
	const item = 56
	return m.Take(item + bytes)
}

// Take subtracts bytes from the budget. Errors: ErrTooLarge.
func (m *Budget) Take(bytes int) error {
	*m -= Budget(bytes)
	if *m < 0 {
		return fmt.Errorf("%w: they have too many links, renamed directories or deletions", ErrTooLarge)
	}
	return nil
}

// RoundUp returns the lowest multiple of unit that is at least n.
func RoundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

// Damagef returns ErrDamaged with a formatted explanation.
func Damagef(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// Quote makes a tenant's path safe and short enough for a status message.
func Quote(key string) string {
	const limit = 100
	path := cmp.Or(PathOf(key), ".")
	if len(path) > limit {
		path = path[:limit/2] + "..." + path[len(path)-limit/2:]
	}
	return fmt.Sprintf("%q", path)
}

// PathError describes a failed operation on a path of the mount. It returns nil if err is nil.
func PathError(op, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", op, Quote(key), err)
}

// FileError describes a failed operation on a file of the node without its path. It returns nil if
// err is nil.
func FileError(op string, err error) error {
	if err == nil {
		return nil
	}
	if withPath, ok := errors.AsType[*fs.PathError](err); ok {
		err = withPath.Err
	}
	return fmt.Errorf("%s: %w", op, err)
}
