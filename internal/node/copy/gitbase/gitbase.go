// Package gitbase transfers the Git checkout that a writable copy is based on between a node and the store. The
// directory of a workspace or a snapshot holds the checkout as an ordinary tree, so only the first mount needs the Git
// server. docs/design/store.md#git-bases gives the reasons for this design.
package gitbase

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/unpacked"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/turn"
)

var (
	// ErrNotStored means that the copy's directory in the store has no Git base.
	ErrNotStored = errors.New("the Git base is not stored")
	// ErrOtherURL means that the stored base came from another URL. A policy allows a URL, so the new one must serve the
	// commit before it gives access to those files.
	ErrOtherURL = errors.New("the stored Git base came from another URL")
)

// Checkouts is the node's cache of checkouts.
type Checkouts interface {
	// Dir returns the checkout that the copy with this name has under this key, or "" if the node has lost it.
	Dir(key, name string) string
	// MaxBytes is how much of the node's disk one checkout may take, or 0 if that is unknown.
	MaxBytes() int64
	// MaxBytesPerPod is how much all checkouts of one Pod may take, or 0 if that is unknown.
	MaxBytesPerPod() int64
	// RefreshIndex adapts Git's index to a checkout whose files are new on this node.
	RefreshIndex(dir string)
}

// Bases restores and stores the Git bases of a node's copies. It is safe for concurrent use.
type Bases struct {
	// Trees are the restored bases. They are apart from the checkouts, which a URL alone gives access to.
	Trees     *unpacked.Trees
	Checkouts Checkouts
	Store     store.Store

	// turns contains a queue for each Pod, so that its limit sees each restore before the next begins.
	turns turn.Queues
}

// Restore returns a directory with the stored base of a workspace or a snapshot, and keeps it for the copy until
// Trees.Release.
// Errors: ErrNotStored, ErrOtherURL, layer.ErrDamaged, and those of unpacked.Origin.Find.
func (b *Bases) Restore(ctx context.Context, rec overlay.Record, origin *unpacked.Origin) (dir string, _ error) {
	dir, err := b.Trees.Current(rec)
	if dir != "" || err != nil {
		return dir, err
	}
	return b.restore(ctx, rec, origin, b.Trees.Get)
}

// RestoreIntactFiles returns a directory with the undamaged files of a stored base. The user must have accepted the
// loss of the other files.
func (b *Bases) RestoreIntactFiles(ctx context.Context, rec overlay.Record) (dir string, _ error) {
	return b.restore(ctx, rec, &unpacked.Origin{Store: b.Store}, b.Trees.GetIntactFiles)
}

func (b *Bases) restore(ctx context.Context, rec overlay.Record, origin *unpacked.Origin, get unpacked.GetFunc) (dir string, _ error) {
	bases, err := origin.Find(ctx, rec)
	if errors.Is(err, fs.ErrNotExist) { // an existing copy outlives its snapshot
		return "", ErrNotStored
	}
	if err != nil {
		return "", fmt.Errorf("looking for the Git base in the store: %w", err)
	}
	// A fork keeps the URL that it was made with, even if its parent has moved to another one.
	if err := checkStored(ctx, bases, origin.Head.Base.Source, rec); err != nil {
		return "", err
	}
	endTurn, err := b.turns.Wait(ctx, rec.Pod.UID)
	if err != nil {
		return "", err
	}
	defer endTurn()
	if err := b.checkLimit(rec); err != nil {
		return "", err
	}
	return get(ctx, rec, unpacked.Source{Bases: bases, Layer: bases.Head.Git, Finish: b.Checkouts.RefreshIndex})
}

// checkStored returns an error unless the stored base, which came from url, is the one that the copy's grant names.
func checkStored(ctx context.Context, bases checkpoints.Bases, url string, rec overlay.Record) error {
	head := bases.Head
	switch {
	case !head.Git.Exists(), !head.Base.SameContent(rec.Base):
		return ErrNotStored
	case url != rec.Base.Source:
		return ErrOtherURL
	case rec.IsWorkspace():
		return nil
	}
	// The digest in the grant covers the snapshot's header, and through that its base.
	tree, closeTree := checkpoints.OpenLayer(bases.Series, records.Layer{Root: unpacked.RootOf(rec.SnapshotDir), Packs: head.Packs})
	defer closeTree()
	header, err := layer.ReadHeader(ctx, tree)
	if err != nil {
		return fmt.Errorf("reading the snapshot's header: %w", err)
	}
	if header.Git != head.Git.Root {
		return fmt.Errorf("%w: the Git base does not have the digest that the snapshot names", layer.ErrDamaged)
	}
	return nil
}

// checkLimit bounds the restored bases of a Pod like its checkouts. Each was a checkout once, and no tenant can add to
// it. Only what the Pod has already counts, so that no change of the settings locks a user out of a workspace.
func (b *Bases) checkLimit(rec overlay.Record) error {
	limit := b.Checkouts.MaxBytesPerPod()
	if limit == 0 || b.Trees.UsedBy(rec.Pod.UID) < limit {
		return nil
	}
	return &grant.Refusal{Code: grant.CodeMountFailed, Message: fmt.Sprintf("the Git bases of the Pod's workspaces and copies of snapshots take %s of the node's disk, "+
		"which is their limit (see kinds.git.checkoutSize): revoke others, and discard their copies", grant.FormatSize(limit))}
}
