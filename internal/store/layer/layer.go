// Package layer describes the stored layers of a writable copy. Each layer is a tree of chunks, and this package works on
// whole trees: it walks, checks and merges them. docs/design/store.md#checkpoints gives the reasons for this design.
//
// Its subpackages work on the files in the trees:
//
//   - upperdir saves the upper directory of an overlay as a tree, and restores it. It runs as root on Linux.
//   - view reads, compares and exports the files of stored layers. It works on every system.
//   - internal/format encodes and decodes trees for the other three.
//
// The tests in this directory cover all four together, because they compare each with a real overlay mount.
//
// A tenant controls the files, and a store may be hostile. Errors contain no paths of the node, and quote the names that
// a tenant chose.
package layer

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

type (
	// Tree is one stored layer: the digest of its root, and the source of its chunks.
	Tree = format.Tree
	// Content is the stored layers of a writable copy: its changes, and the base layers beneath them.
	Content = format.Content
	// Header describes a tree: its base, its owner and its totals.
	Header = format.Header
	// Result describes a new tree.
	Result = format.Result
	// Reason is why something was left out. It completes the sentence "It was omitted because".
	Reason = format.Reason
	// Omitted is called for a path that is left out, with all beneath it. It may be nil.
	Omitted = format.Omitted
)

var (
	// ErrTooLarge is returned if the changes exceed a limit. Saving and restoring an upper directory is not limited.
	ErrTooLarge = format.ErrTooLarge
	// ErrDamaged is returned for a chunk that is missing or wrong, and for a tree that no save can have written.
	ErrDamaged = format.ErrDamaged
)

// ReadHeader returns the header of a tree. It reads only the root chunk.
//
// Errors: ErrDamaged, and those of the chunks.
func ReadHeader(ctx context.Context, t Tree) (Header, error) {
	return format.ReadHeader(ctx, t)
}

// CheckRoot returns ErrDamaged if nothing of a tree can be restored, because its root chunk or the top of the root
// directory's listing is damaged. Its other errors are those of the chunks.
func CheckRoot(ctx context.Context, t Tree) error {
	return format.CheckRoot(ctx, t)
}

// Walk calls visit with the digest of every chunk of a tree, starting with the root. It reads no file data.
//
// visit reports whether it sees the digest for the first time. If not, Walk skips the chunks beneath it, so the walks
// of several trees with one set read what they share once. It then does not report damage there again. Walk continues
// after damage, and returns ErrDamaged at the end. After any other error, the set is incomplete and must be discarded.
func Walk(ctx context.Context, t Tree, visit func(pack.Digest) (isNew bool)) error {
	return format.Walk(ctx, t, visit)
}

// WithGit stores a copy of the root chunk of t, with git as its Header.Git. All other chunks stay where they
// are.
//
// Errors: ErrDamaged, and those of the chunks and of to.
func WithGit(ctx context.Context, to pack.Sink, t Tree, git pack.Digest) (Result, error) {
	return format.WithGit(ctx, to, t, git)
}
