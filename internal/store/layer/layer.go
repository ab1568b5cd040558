// Package layer saves the upper directory of an overlay as a tree of chunks, restores it, and reads the changes from
// trees. format.go describes their bytes, and docs/adr/0037 gives the reasons for this design.
//
// Whole trees are streams of entries in one order, so memory does not grow with their number. A [View] reads single
// paths instead. [Save] and [Restore] run as root on Linux. The other functions need only the chunks, and work on every
// system.
//
// A tenant controls the files, and a store may be hostile. The package therefore opens everything relative to a descriptor, and
// follows no symlinks. It never accesses the overlay mount itself: while the upper filesystem is frozen, blocked
// writers hold the overlay's inode locks. The overlay must be mounted with metacopy=off, index=off and without
// userxattr, and its upper filesystem with nodev.
//
// Errors contain no paths of the node, and quote the names that a tenant chose.
package layer

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"strings"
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
	// Snapshot is the base snapshot, and Base the Git base. Each is nil if there is none.
	Snapshot, Base *Tree
}

// Header describes a tree. It is in the root chunk.
type Header struct {
	// Base is what the changes apply to.
	Base grant.Base `json:"base"`
	// Owner is the mount's user and group, which [Restore] replaces with another's.
	Owner grant.Owner `json:"owner"`
	// Git is the root of the Git base that a snapshot holds, or zero. The digest of a snapshot thus covers its base.
	Git pack.Digest `json:"git,omitzero"`

	// The writer of a tree computes these totals, and a reader stops with ErrDamaged if the tree exceeds one. A few
	// chunks can describe a huge tree, so a caller that has limits compares them with the totals.

	// Entries counts the names beneath the root.
	Entries int64 `json:"entries"`
	// Bytes is the data of the files, without holes, and once for all names of a file.
	Bytes int64 `json:"bytes"`
	// DiskBytes is the most that [Restore] takes on ext4 or XFS.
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
	// ErrDamaged is returned for a chunk that is missing or wrong, and for a tree that [Save] cannot have written.
	ErrDamaged = pack.ErrDamaged
)

// Reason is why something was left out. It completes the sentence "It was omitted because".
type Reason string

// The reasons for omissions. A save has only the first two.
const (
	PathTooLong  Reason = "its path is too long"
	Device       Reason = "it is a device"
	Unreadable   Reason = "the owner cannot read an entry of this directory"
	HiddenSource Reason = "its files come from a directory that the owner cannot read"
	SpecialFile  Reason = "it is a FIFO or a socket"
	UnsafeName   Reason = "its name is not safe on every system"
	UnsafeLink   Reason = "it is a symlink that may lead outside"
	GitDirectory Reason = "Git runs the hooks and settings in .git"
	GitFile      Reason = "Git could take it for the HEAD, the settings or a hook of a repository"
	TooSparse    Reason = "its holes are too large"
	Damaged      Reason = "its stored data is damaged"
	Refused      Reason = "the filesystem has refused to create it"
	GitSettings  Reason = "Git's settings can run commands; a file with only the remotes and branches has replaced it"
	GitIndex     Reason = "this index may make Git write outside the work tree; `git reset` creates a new one"
)

// Omitted is called for a path that is left out, with all beneath it. It may be nil.
type Omitted func(path string, why Reason)

func (o Omitted) report(key string, why Reason) {
	if o != nil {
		o(pathOf(key), why)
	}
}

const (
	maxName = 255  // NAME_MAX
	maxKey  = 4096 // PATH_MAX, with the NUL in front

	bufferSize = 256 << 10
	diskBlock  = 4096
)

// A key is a path with a NUL before each component, and "" for the root. In the order of their bytes, keys are
// depth-first, and sorted by name in each directory. nowhere is the key of a directory that a layer does not have.
const nowhere = "nowhere"

func join(dir, name string) string {
	if dir == nowhere {
		return nowhere
	}
	return dir + "\x00" + name
}

func split(key string) (dir, name string) {
	i := strings.LastIndexByte(key, 0)
	return key[:max(i, 0)], key[i+1:]
}

// inside reports whether key is beneath dir.
func inside(key, dir string) bool {
	return len(key) > len(dir) && key[len(dir)] == 0 && key[:len(dir)] == dir
}

func pathOf(key string) string {
	return strings.ReplaceAll(strings.TrimPrefix(key, "\x00"), "\x00", "/")
}

func keyOf(path string) string { return join("", strings.ReplaceAll(path, "/", "\x00")) }

// parents holds a value for each directory from the root to the latest entry of a stream.
type parents[T any] struct {
	keys   []string
	values []T
}

func (p *parents[T]) push(key string, value T) {
	p.keys = append(p.keys, key)
	p.values = append(p.values, value)
}

// of drops the directories that key is not in, and returns the value of its parent, or the zero value if it has none.
func (p *parents[T]) of(key string) T {
	parent, _ := p.leaveUntil(key, func(T) error { return nil })
	return parent
}

// leaveUntil is like of, and calls leave for each dropped directory, the innermost first. It stops at an error.
func (p *parents[T]) leaveUntil(key string, leave func(T) error) (parent T, err error) {
	for last := len(p.keys) - 1; last >= 0; last-- {
		value := p.values[last]
		if inside(key, p.keys[last]) {
			return value, nil
		}
		p.keys, p.values = p.keys[:last], p.values[:last]
		if err := leave(value); err != nil {
			return parent, err
		}
	}
	return parent, nil
}

// leaveAll is leaveUntil for all directories, including the root.
func (p *parents[T]) leaveAll(leave func(T) error) error {
	_, err := p.leaveUntil("", leave)
	return err
}

// memory is how many more bytes the tables of one merge, diff or export may take. They would otherwise grow without
// limit.
type memory int

const (
	mergeMemory memory = 64 << 20
	// exportMemory is also for the two views of a comparison. Several of both run at once.
	exportMemory memory = 24 << 20
	// extractMemory is for visitAll, which does not run in a cluster.
	extractMemory memory = 512 << 20

	// numberItem is what an item takes in a map of numbers.
	numberItem = 24
)

// add counts an item that has this many bytes of strings.
func (m *memory) add(bytes int) error {
	const item = 56
	return m.take(item + bytes)
}

func (m *memory) take(bytes int) error {
	*m -= memory(bytes)
	if *m < 0 {
		return fmt.Errorf("%w: they have too many links, renamed directories or deletions", ErrTooLarge)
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
	if total := roundUp(r.used+bytes, step); total > r.reserved && r.reserve != nil {
		if err := r.reserve(total); err != nil {
			return err
		}
		r.reserved = total
	}
	r.used += bytes
	return nil
}

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// quote makes a tenant's path safe and short enough for a status message.
func quote(key string) string {
	const limit = 100
	path := cmp.Or(pathOf(key), ".")
	if len(path) > limit {
		path = path[:limit/2] + "..." + path[len(path)-limit/2:]
	}
	return fmt.Sprintf("%q", path)
}

// pathError describes a failed operation on a path of the mount. It returns nil if err is nil.
func pathError(op, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", op, quote(key), err)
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
