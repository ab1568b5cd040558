package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file contains the part of a promotion that an ordinary rewind lacks: it brings the fork's files into the
// workspace's own packs (docs/design/store.md#promotions).

// PrepareRewind returns the content that the pending rewind of head leads to, and a head whose packs contain its chunks.
// For an ordinary rewind, those are its target and head itself.
//
// For a promotion, it commits the chunks that the workspace lacks, and calls progress with their bytes. No checkpoint uses
// them before [Writer.Rewind], so the caller must not save, prune or drop in between, or else must prepare again. A
// writer with a cache is a node, which must then read from the store all in which the result differs from its copy.
//
// Errors: ErrNoCheckpoint if the fork is gone, layer.ErrTooLarge, pack.ErrDamaged, and those of [Writer.Save].
func (w Writer) PrepareRewind(
	ctx context.Context, head records.Record, progress func(copied, total int64),
) (target records.Checkpoint, _ records.Record, err error) {
	if !head.Rewind.IsPromotion() {
		target, err = head.Find(head.Rewind.Target, pack.Digest{})
		return target, head, err
	}
	p := promotion{Writer: w, fork: head.Rewind.Fork, progress: progress}
	head, err = p.store(ctx, head)
	if readsChangesItself := w.Series.Cache != nil && !mayHaveLosses(head); err == nil && !readsChangesItself {
		err = p.checkComplete(ctx, head)
	}
	if err != nil {
		return records.Checkpoint{}, records.Record{}, fmt.Errorf("promoting the fork %s: %w", p.fork.Name, err)
	}
	return p.result, head, nil
}

func mayHaveLosses(head records.Record) bool {
	return Parent(head).IsZero() || slices.ContainsFunc(head.Packs, func(p pack.Pack) bool { return p.Damaged })
}

// promoteReleased carries out the pending promotion of an unmounted workspace.
func promoteReleased(ctx context.Context, series records.Series, head records.Record, mergeSlots *semaphore.Weighted) (records.Record, error) {
	if !head.Newest().Exists() { // a fork that was never mounted needs a state to return to
		if _, err := SaveReleased(ctx, series, ""); err != nil {
			return records.Record{}, err
		}
	}
	return withControllerLock(ctx, series, func(w Writer) error {
		w.MergeSlots = mergeSlots
		target, _, err := w.PrepareRewind(ctx, head, func(int64, int64) {})
		if err != nil {
			return err
		}
		_, err = w.Rewind(ctx, head.Rewind.Request, target)
		return err
	})
}

// promotion is one attempt to store the content of a fork in a workspace.
type promotion struct {
	Writer
	fork     records.CheckpointRef
	progress func(copied, total int64)
	// content is the layers that the workspace's new checkpoint replaces. If the workspace is a fork too, it has the pinned
	// checkpoint beneath it already.
	content layer.Content
	pinned  records.Checkpoint // zero without content.Pinned
	result  records.Checkpoint
}

// store commits the packs of p.result, and returns the new head.
func (p *promotion) store(ctx context.Context, head records.Record) (records.Record, error) {
	// These reads may use the node's cache, because the result is then looked for in the store.
	fork, err := OpenChanges(ctx, Ref{Series: p.Series.Sibling(p.fork.ID), Number: p.fork.Checkpoint, Digest: p.fork.Root, CacheUse: pack.Prefer})
	if err != nil {
		return records.Record{}, asForkError(err)
	}
	defer fork.Close()
	parent := fork.Head.Object.Parent
	if !p.isRelated(head, parent) {
		return records.Record{}, errors.New("it is not a fork of this workspace, nor of the same checkpoint as this workspace")
	}
	p.content.Changes = layer.Tree{Chunks: forkSource{fork.Changes.Chunks}, Root: fork.Checkpoint.Root}
	if !head.IsFork() {
		pinned, err := OpenChanges(ctx, Ref{Series: p.Series, Number: parent.Checkpoint, Digest: parent.Root, Head: &head, CacheUse: pack.Prefer})
		if err != nil {
			return records.Record{}, err
		}
		defer pinned.Close()
		p.content.Pinned, p.pinned = &pinned.Changes, pinned.Checkpoint
	}
	p.result = fork.Checkpoint.SameContent()
	if err := p.measure(ctx); err != nil {
		return records.Record{}, err
	}
	head.Listing = records.Listing{} // it is no longer recent
	return p.withinBound(ctx, head, false, func(head records.Record, capacity int64) (records.Record, error) {
		return p.addPacks(ctx, head, capacity)
	})
}

// isRelated reports whether the changes of a fork with this parent apply to the lower layers of head's workspace.
func (p *promotion) isRelated(head records.Record, parent records.Parent) bool {
	if head.IsFork() {
		return parent == head.Object.Parent
	}
	_, isPinned := head.PinOf(parent.Checkpoint).Forks[p.fork.ID]
	return isPinned && parent.ID == path.Base(p.Series.Dir)
}

// measure refuses content that a copy of the workspace has no room for. The estimate need not be exact, because a node
// enlarges an image by at least a quarter if a restore needs that.
func (p *promotion) measure(ctx context.Context) error {
	const smallestJournal = 4 << 20
	inodes := p.Size / blockSize
	inodeTables := p.Size / 16
	metadata := inodeTables + min(smallestJournal, p.Size/4)
	hasCountedInodes := p.result.UsedInodes > 0 && p.pinned.UsedInodes > 0
	fitsWithBoth := p.pinned.DiskBytes+p.result.DiskBytes+metadata <= p.Size && p.pinned.UsedInodes+p.result.UsedInodes <= inodes
	if hasCountedInodes && fitsWithBoth { // the next save corrects these sums
		p.result.Used += p.pinned.Used
		p.result.UsedInodes += p.pinned.UsedInodes
		p.result.Inodes = inodes
		return nil
	}
	needed, err := layer.Measure(ctx, p.content, p.MergeSlots)
	if err != nil {
		return err
	}
	switch {
	case needed.Bytes+metadata > p.Size:
		return fmt.Errorf("%w: they take %s with the filesystem's metadata, and the workspace has %s: increase its size, or delete files in the fork",
			layer.ErrTooLarge, formatRoundedUp(needed.Bytes+metadata), grant.FormatSize(p.Size))
	case needed.Inodes > inodes:
		return fmt.Errorf("%w: they take %d inodes, and the workspace has %d: increase its size, or delete files in the fork",
			layer.ErrTooLarge, needed.Inodes, inodes)
	}
	p.result.Used, p.result.UsedInodes, p.result.Inodes = needed.Bytes, needed.Inodes, inodes
	return nil
}

// addPacks stores the fork's changes and the merged tree in new packs. It implements addFunc.
func (p *promotion) addPacks(ctx context.Context, head records.Record, capacity int64) (records.Record, error) {
	_, added, err := p.writeChanges(ctx, head, capacity, func(to pack.Sink, _ pack.Digest) (records.Checkpoint, error) {
		if err := p.copyChanges(ctx, to); err != nil {
			return records.Checkpoint{}, err
		}
		err := p.merge(ctx, to)
		return p.result, err
	})
	if err != nil {
		return records.Record{}, err
	}
	p.result.Added = pack.TotalSize(added)
	next := contentOf(head)
	next.packs = slices.Concat(head.Packs, added)
	return p.replace(ctx, head, next)
}

// copyChanges stores the chunks of the fork's own tree that the sink lacks. It also looks beneath a listing that the sink
// has, because a prune can keep an unused listing without its files.
func (p *promotion) copyChanges(ctx context.Context, to pack.Sink) error {
	changes := p.content.Changes
	header, err := layer.ReadHeader(ctx, changes)
	if err != nil {
		return err
	}
	var buffer []byte
	var copied int64
	return forEachChunk(ctx, changes, p.Series.Tables, func(d pack.Digest) (err error) {
		if to.Has(d) {
			return nil
		}
		if buffer, err = changes.Chunks.Get(ctx, d, buffer); err != nil {
			return err
		}
		copied += int64(len(buffer))
		p.progress(copied, max(copied, header.Bytes))
		_, err = to.Put(ctx, buffer)
		return err
	})
}

// merge stores the listings that combine the fork's changes with the pinned checkpoint, if the workspace is its parent.
func (p *promotion) merge(ctx context.Context, to pack.Sink) error {
	if p.content.Pinned == nil {
		return nil
	}
	merged, err := layer.Graft(ctx, to, p.content, p.MergeSlots, func(name string, why layer.Reason) {
		p.result.Omitted = fmt.Sprintf("%.100q was omitted because %s", name, why)
	})
	p.result.Root, p.result.DiskBytes = merged.Root, merged.Header.DiskBytes
	return err
}

// checkComplete verifies that the packs of head contain every chunk of the result. Like a save, it does not read the
// files that the workspace had already, unless their packs are marked as damaged.
func (p *promotion) checkComplete(ctx context.Context, head records.Record) error {
	packs := p.Series.Packs()
	packs.CacheUse = pack.Bypass
	in, err := newInspector(ctx, packs, head.Packs)
	if err != nil {
		return err
	}
	defer in.close()
	var files Files
	if err := in.damagedPaths(ctx, p.result.Root, files.add); err != nil || files.Count == 0 {
		return err
	}
	return &DamageError{Object: head.Object, Files: files}
}

// forkSource implements pack.Source for the fork that is promoted.
type forkSource struct{ chunks pack.Source }

func (s forkSource) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	chunk, err := s.chunks.Get(ctx, d, buf)
	return chunk, asForkError(err)
}

// asForkError replaces the errors from which a caller would conclude that its own workspace is gone.
func asForkError(err error) error {
	if errors.Is(err, records.ErrPurged) || errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: the fork has been deleted", ErrNoCheckpoint)
	}
	return err
}
