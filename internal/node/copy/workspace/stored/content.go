package stored

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Content is a tree in the packs of a record, which a copy is to get. Its user must hold the lock, which keeps other writers
// from deleting it, and must close it.
type Content struct {
	head       Head
	checkpoint grant.Checkpoint
	options    upperdir.RestoreOptions
	// offer is nil for a rewind.
	offer    *Offer
	cacheUse pack.CacheUse

	opened *checkpoints.Opened // nil until the first read
}

// Content returns the target of a rewind, or the state to return to. It is read from the store whatever the node has cached,
// because a rewind must not remove a file that only the node has intact. Its errors wrap layer.ErrDamaged if the store is
// damaged.
func (h Head) Content(of grant.Checkpoint, progress func(read, total int64)) *Content {
	options := upperdir.RestoreOptions{Owner: h.writer.Owner, SetID: true, Progress: progress}
	return &Content{head: h, checkpoint: of, options: options, cacheUse: pack.Refresh}
}

// Content returns the offered checkpoint. If its restore meets damage that the user has not accepted, it records that in the
// store, and fails with a *grant.Refusal.
func (o *Offer) Content(progress func(read, total int64)) *Content {
	c := o.Head.Content(o.Checkpoint(), progress)
	c.offer, c.cacheUse = o, pack.Prefer
	if o.skipsDamage {
		c.options.OnDamage = func(string) {}
	}
	return c
}

// Checkpoint describes the content.
func (c *Content) Checkpoint() grant.Checkpoint { return c.checkpoint }

// open finds the tree by its digest, because the target of a promotion is no checkpoint yet.
func (c *Content) open(ctx context.Context) (tree layer.Tree, err error) {
	if c.opened == nil {
		ref := c.head.ref(0)
		ref.CacheUse = c.cacheUse
		if c.opened, err = checkpoints.OpenChanges(ctx, ref); err != nil {
			return tree, err
		}
	}
	tree.Chunks = c.opened.Changes.Chunks
	tree.Root, err = pack.ParseDigest(c.checkpoint.Digest)
	return tree, err
}

// Close frees the memory and the files of its reads.
func (c *Content) Close() {
	if c.opened != nil {
		c.opened.Close()
	}
}

// Write implements overlay.Content.
func (c *Content) Write(ctx context.Context, to upperdir.Stack, indexDir string) error {
	tree, err := c.open(ctx)
	if err == nil {
		c.options.IndexDir = indexDir
		_, err = upperdir.Restore(ctx, tree, c.head.store.withMemoryLimits(to), c.options)
	}
	switch {
	case err == nil || c.offer == nil:
		return err
	case errors.Is(err, layer.ErrDamaged):
		c.Close() // the check opens the packs itself, and needs that memory
		return c.offer.recordDamage(ctx, err)
	}
	return fmt.Errorf("restoring the workspace %s: %w", c.head.writer.Workspace.Name, err)
}

// IsOfStore reports whether an error of Write would also occur with another directory.
func IsOfStore(err error) bool {
	_, isRefusal := errors.AsType[*grant.Refusal](err)
	_, isUnavailable := errors.AsType[storage.UnavailableError](err)
	return isRefusal || isUnavailable || errors.Is(err, layer.ErrDamaged)
}

// Verify reads all that Write would read for a copy with the record's newest checkpoint, and all that would undo it.
func (c *Content) Verify(ctx context.Context, of Layers) error {
	h, present := c.head, c.head.record.Newest()
	tree, err := c.open(ctx)
	if err == nil {
		c.options.IndexDir = of.IndexDir()
		err = upperdir.CheckRestore(ctx, present.Root, tree, h.store.withMemoryLimits(of.Stack()), c.options)
	}
	if !errors.Is(err, layer.ErrDamaged) {
		return err
	}
	// The full check records the damage, and names the files. It can also find the target intact.
	if isPromotion := c.checkpoint.Number == 0; isPromotion {
		_, _ = checkpoints.CheckAndRecord(ctx, h.store.series(h.writer)) // or the next check does
		return fmt.Errorf("%w: repeat the promotion, which stores again what the workspace or the fork still has", err)
	}
	if verifyErr := checkpoints.Verify(ctx, h.ref(c.checkpoint.Number)); verifyErr != nil {
		return verifyErr
	}
	if verifyErr := checkpoints.Verify(ctx, h.ref(present.Number)); verifyErr != nil {
		err = verifyErr
	}
	return fmt.Errorf("the present state could not be restored from the store, so repeat the rewind, which saves it again: %w", err)
}
