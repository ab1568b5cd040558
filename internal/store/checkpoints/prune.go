package checkpoints

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// Prune drops the checkpoints that the series has no room for, and frees the space of unused chunks. Unless a prune is
// due, it returns head without a call of the storage. It may be interrupted at any time, and the next call continues.
//
// While a checkpoint is damaged, it deletes nothing: the chunks beneath a damaged directory look unused, but a backup of
// one pack can bring them back. Only a save that lacks room overrides that, or a limit on the number of chunks and packs.
func (w Writer) Prune(ctx context.Context, head records.Record) (records.Record, error) {
	if !w.IsPruneDue(head) {
		return head, nil
	}
	pruned, err := w.prune(ctx, w.dueGoal)
	if err != nil {
		return records.Record{}, fmt.Errorf("pruning the workspace's checkpoints: %w", err)
	}
	return pruned, nil
}

// prune returns a head on top of which the writer may add packs. It starts again if another's commit has spoiled its
// plan, as a pin of a checkpoint that was to be dropped does.
func (w Writer) prune(ctx context.Context, g goalFunc) (head records.Record, err error) {
	for range maxAttempts + records.MaxPins {
		head, err = w.tryPrune(ctx, g)
		if !errors.Is(err, records.ErrConflict) {
			break
		}
	}
	return head, err
}

func (w Writer) tryPrune(ctx context.Context, g goalFunc) (records.Record, error) {
	p := pruning{Writer: w}
	err := p.run(ctx, g)
	if errors.Is(err, pack.ErrDamaged) {
		// The plan may be wrong about which checkpoints are intact. Only reading all packs can tell.
		if _, err := CheckAndRecord(ctx, w.Series); err != nil {
			return records.Record{}, err
		}
		p = pruning{Writer: w, isChecked: true}
		err = p.run(ctx, g)
	}
	if err != nil {
		return records.Record{}, err
	}
	if p.head.Damage.Exists() { // the damaged checkpoints may be gone
		return w.reviewDamage(ctx, p.head), nil
	}
	return p.head, nil
}

// pruning is one attempt to reach a goal.
type pruning struct {
	Writer
	goal goal
	// isChecked is true if all damaged packs are marked. Otherwise any damage ends the attempt with pack.ErrDamaged.
	isChecked bool
	// head is the last record that the attempt has read or committed.
	head records.Record
}

func (p *pruning) run(ctx context.Context, goalFor goalFunc) (err error) {
	if p.head, err = p.begin(ctx); err != nil {
		return err
	}
	p.goal = goalFor(p.head)
	planned := p.limits(p.head)
	inspector, err := newInspector(ctx, p.Series.Packs(), p.head.Packs)
	if err != nil {
		return err
	}
	defer inspector.close()
	kept, err := p.choose(ctx, inspector)
	if err != nil {
		return err
	}
	if kept.hasDamage && !p.isConfirmed(kept) {
		return fmt.Errorf("finding the chunks that are used: %w", pack.ErrDamaged)
	}
	if mayDelete := p.goal.isForced || !kept.hasDamage; mayDelete {
		if err := p.keepOnly(ctx, kept, inspector.reader); err != nil {
			return err
		}
	}
	next := contentOf(p.head)
	next.pruned = planned.pruned(next.packs)
	return p.commit(ctx, next)
}

// isConfirmed reports whether a check has recorded the damage that a choice has met. Otherwise a pack may have been
// unreadable only for a moment, and the next save would rely on chunks that this prune takes for unused.
func (p *pruning) isConfirmed(kept choice) bool {
	isRecorded := p.isChecked && p.head.Damage.Exists()
	if kept.isNewestDamaged {
		return isRecorded && p.head.NeedsFullSave
	}
	return isRecorded
}

func (p *pruning) commit(ctx context.Context, next content) (err error) {
	p.head, err = p.replace(ctx, p.head, next)
	return err
}

// choice is the checkpoints that stay.
type choice struct {
	checkpoints []records.Checkpoint
	chunks      *pack.Set
	// skipped were worth keeping, but do not fit.
	skipped []records.Checkpoint
	// hasDamage is true if any checkpoint was found damaged, and isNewestDamaged if the newest was.
	hasDamage, isNewestDamaged bool
}

// choose takes the checkpoints by their value, and skips those that do not fit the goal. An old checkpoint that shares
// its files with a newer one costs little, and so stays although a large one after it is dropped.
func (p *pruning) choose(ctx context.Context, in *inspector) (choice, error) {
	kept := choice{chunks: in.reader.NewSet()}
	var limit pack.Usage
	hasIntact := false
	var intactPin int64 // the number of the newest, which is no substitute for a later intact checkpoint
	for i, c := range p.head.WorthKeeping() {
		chunks := kept.chunks.Clone()
		soundBefore := in.sound
		isIntact, err := in.walk(ctx, c.Root, func(d pack.Digest) { chunks.Add(d) })
		if err != nil {
			return choice{}, err
		}
		usage := usageOf(chunks, p.head.Packs)
		if isNewest := i == 0; isNewest {
			kept.isNewestDamaged = !isIntact
			limit.Bytes = max(p.goal.usedBytes, usage.Bytes+p.goal.aboveNewest)
		}
		if p.mustKeep(c) {
			limit = pack.Usage{Bytes: max(limit.Bytes, usage.Bytes+p.goal.aboveRequired), Chunks: usage.Chunks + p.goal.historyChunks}
		}
		// A damaged checkpoint only looks small, so it does not pass over others.
		mayStay := isIntact || len(kept.skipped) == 0
		fits := mayStay && usage.Bytes <= limit.Bytes && usage.Chunks <= limit.Chunks
		if isFirstIntact := isIntact && !hasIntact && c.Number > intactPin; isFirstIntact || fits {
			kept.checkpoints = append(kept.checkpoints, c)
			kept.chunks = chunks
		} else {
			kept.skipped = append(kept.skipped, c)
			in.sound = soundBefore // so that the next walk visits the chunks that it shares with this tree
		}
		if isIntact && p.head.IsPinned(c) {
			intactPin = max(intactPin, c.Number)
		} else if isIntact {
			hasIntact = true
		}
		kept.hasDamage = kept.hasDamage || !isIntact
	}
	return kept, nil
}

// mustKeep reports whether a checkpoint stays whatever it takes. Such are the first ones of WorthKeeping.
func (p *pruning) mustKeep(c records.Checkpoint) bool {
	isNeededForUndo := c.UndoesRewind() && !p.goal.mayDropUndo
	return c.Number == p.head.Newest().Number || p.head.IsProtected(c) || isNeededForUndo
}

// keepOnly drops all other checkpoints, and then rewrites packs in steps, each of which needs room for one pack.
func (p *pruning) keepOnly(ctx context.Context, kept choice, reader *pack.Reader) error {
	next := contentOf(p.head)
	next.checkpoints = p.head.Only(kept.checkpoints)
	next.droppedForSpace = kept.skipped
	next.packs = usedPacks(next.packs, kept.chunks)
	if err := p.commit(ctx, next); err != nil {
		return err
	}
	steps := planRepack(next.packs, kept.chunks, p.goal.packBytes, p.limits(p.head).packSize())
	for _, step := range steps {
		if err := p.repack(ctx, step, kept.chunks, reader); err != nil {
			return err
		}
	}
	return nil
}

// repack replaces packs by one that contains only their used chunks.
func (p *pruning) repack(ctx context.Context, old []pack.Pack, used *pack.Set, reader *pack.Reader) error {
	err := reader.Prefetch(ctx, func(want func(pack.Digest)) error {
		for _, source := range old {
			for d := range used.Chunks(source.Name) {
				want(d)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	options := pack.WriterOptions{NewName: p.head.NewPackName, PackSize: pack.MaxPackSize, MaxBytes: pack.NoLimit}
	added, err := writePacks(ctx, p.Series.Packs(), options, func(to *pack.Writer) error {
		for _, source := range old {
			for d := range used.Chunks(source.Name) {
				err := to.Copy(ctx, reader, d)
				isLost := errors.Is(err, pack.ErrDamaged) && source.Damaged && p.isChecked
				if mayGiveUp := isLost && p.goal.isForced; err != nil && !mayGiveUp {
					return fmt.Errorf("rewriting the pack %s: %w", source.Name, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	next := contentOf(p.head)
	next.packs = append(without(next.packs, old), added...)
	return p.commit(ctx, next)
}
