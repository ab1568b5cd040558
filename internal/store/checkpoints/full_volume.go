package checkpoints

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// This file makes room for a save on a volume that is full. Anybody can fill the volume, so the history gives way only if
// that frees enough, only as far as the save needs, and only once until a save has succeeded: the space may go to
// another user first, or a snapshot may share the packs.

// errNotEnough means that a prune has changed nothing, because it would not have made room for the save.
var errNotEnough = errors.New("the history is too small to make room for the save")

// partialError is the error of a save that has first written packs of that many bytes.
type partialError struct {
	error
	written int64
}

func (e partialError) Unwrap() error { return e.error }

// shortage describes a save that has not fitted on the volume, in bytes.
type shortage struct {
	// free is the least that the volume had, and needed is what the save takes, with its record.
	free, needed int64
	// record is the size of a record, and packSize is the writer's.
	record, packSize int64
}

// freeVolume prunes for a save that has failed with saveErr. Errors: errNotEnough, and those of a prune.
func (w Writer) freeVolume(ctx context.Context, saveErr error, write WriteFunc) error {
	head, err := w.begin(ctx)
	if err != nil {
		return err
	}
	total := pack.TotalSize(head.Packs)
	if total == 0 {
		return errNotEnough
	}
	s, err := w.measure(ctx, head, write)
	if err != nil {
		return err
	}
	if partial, isPartial := errors.AsType[partialError](saveErr); isPartial {
		s.free = partial.written
	}
	// A pack that is partly used is freed only by rewriting it, which needs room. So more may have to go than is lacking.
	for excess := max(s.needed-s.free, 1); ; excess *= 2 {
		rest := max(total-excess, 0)
		err := w.pruneOnFullVolume(ctx, goal{usedBytes: rest, packBytes: rest, isForced: true, shortage: &s})
		if rest == 0 || !errors.Is(err, errNotEnough) {
			return err
		}
	}
}

// measure repeats a save without storing anything.
func (w Writer) measure(ctx context.Context, head records.Record, write WriteFunc) (shortage, error) {
	stored, err := w.Series.Usage(ctx)
	if err != nil {
		return shortage{}, err
	}
	nowhere := pack.Dir{Storage: storage.Discard{}, Tables: w.Series.Tables}
	_, added, err := w.writeChanges(ctx, nowhere, head, pack.NoLimit, write)
	if err != nil {
		return shortage{}, err
	}
	bytes := pack.TotalSize(added)
	margin := bytes/16 + recordGrowth // the copy may change again, and files take whole blocks
	return shortage{needed: bytes + stored.HeadBytes + margin, record: stored.HeadBytes, packSize: w.packSize()}, nil
}

func (w Writer) pruneOnFullVolume(ctx context.Context, g goal) error {
	_, err := w.prune(ctx, g)
	if !errors.Is(err, storage.ErrFull) {
		return err
	}
	// Even the record that drops packs may lack space.
	if err := w.Series.DeletePrevious(ctx); err != nil {
		return err
	}
	_, err = w.prune(ctx, g)
	return err
}

// isMetBy reports whether a prune that keeps these checkpoints may go ahead: each of its steps has room, and the save has
// room after the last.
func (s shortage) isMetBy(head records.Record, kept choice, packBytes int64) bool {
	if head.HasGivenWay && dropsHistory(head, kept) {
		return false
	}
	used := usedPacks(head.Packs, kept.chunks)
	free := s.free + pack.TotalSize(head.Packs) - pack.TotalSize(used)
	for _, step := range planRepack(used, kept.chunks, packBytes, s.packSize) {
		rewritten := usageOf(kept.chunks, step).Bytes
		if free < rewritten+s.record {
			break
		}
		free += pack.TotalSize(step) - rewritten
	}
	return free >= s.needed
}

// dropsHistory reports whether a choice lacks a checkpoint that would stay if there were room.
func dropsHistory(head records.Record, kept choice) bool {
	return len(kept.checkpoints) < len(head.WorthKeeping())
}
