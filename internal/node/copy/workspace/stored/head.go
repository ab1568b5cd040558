package stored

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// Head is a newest record, on top of which a writer can commit the next one. No method changes it.
type Head struct {
	store  *Store
	writer Writer
	record records.Record

	// isRecovered is true if record belongs to the changes that the writer has saved since it was superseded. Before the
	// first of those saves, record is the zero value.
	isRecovered bool
	// continuedFrom is the checkpoint from which a superseded writer's successor has continued. Without changes since
	// then, there is nothing to recover.
	continuedFrom pack.Digest
}

// SaveOptions configures Head.Save.
type SaveOptions struct {
	// Changes is what Store.Compare has just returned. It is 0 if the caller has not compared, and expects few changes.
	Changes int64
	// ReadOnly is true if nothing can write to the copy. The save then needs no freeze, and no space on the node.
	ReadOnly bool
	Note     string
	// Automatic is true for a periodic save.
	Automatic bool
	Progress  func(written, total int64)
}

// Head reads the workspace's newest record, and deletes the cached packs that this no longer lists.
func (s *Store) Head(ctx context.Context, w Writer) (*Head, error) {
	record, err := s.readHead(ctx, w)
	if err != nil {
		return nil, err
	}
	s.trimCache(w, record)
	return &Head{store: s, writer: w, record: record}, nil
}

// Record returns the record itself, for the readers of its base layers.
func (h Head) Record() records.Record { return h.record }

// Number returns the number of the record.
func (h Head) Number() int64 { return h.record.Number }

// Checkpoint returns the newest checkpoint, or the zero value if there is none.
func (h Head) Checkpoint() grant.Checkpoint { return describe(h.record.Newest()) }

// IsSuperseded reports whether the writer has lost the lock. The caller must then save to Recovered instead.
func (h Head) IsSuperseded() bool { return h.isRecovered || !h.record.IsLockedBy(h.writer.ID) }

// NeedsBase reports whether the writer should store the Git base, because the store lacks it or has a damaged one.
func (h Head) NeedsBase() bool { return !h.isRecovered && h.record.NeedsGit() }

// WasDropRequested reports whether a drop of history has ever been requested.
func (h Head) WasDropRequested() bool { return h.record.Drop.Request != 0 }

// Parent returns the digest of the checkpoint that the writer need not store again. It is "" if there is none, or if
// the store may have lost a part of it. The next save then reads the whole copy, and stores what is missing.
func (h Head) Parent() string {
	if h.isRecovered && !h.record.Newest().Exists() {
		return h.continuedFrom.String()
	}
	return checkpoints.Parent(h.record).String()
}

// lockHolder returns the operations on the series that h.record belongs to.
func (h Head) lockHolder() checkpoints.Writer {
	if h.isRecovered {
		return h.store.lockHolder(h.writer).Recovered()
	}
	return h.store.lockHolder(h.writer)
}

// NeedsPrune reports whether a prune is due.
func (h Head) NeedsPrune() bool { return h.lockHolder().IsPruneDue(h.record) }

func (h Head) startsRecoveredSeries() bool { return h.isRecovered && h.record.Number == 0 }

// FencePendingCommits returns the newest record, once no abandoned commit of this writer can take effect any more. That takes a
// commit unless the writer's Session has seen its last one succeed. Its errors are those of Save.
func (h Head) FencePendingCommits(ctx context.Context) (_ *Head, err error) {
	if h.startsRecoveredSeries() { // only the first record can be in flight, and that lists no checkpoint
		return &h, nil
	}
	h.record, err = h.lockHolder().FencePendingCommits(ctx, h.record)
	if purgeErr := h.deleteRecoveredIfPurged(ctx); purgeErr != nil {
		return nil, purgeErr
	}
	return &h, asConflict(err)
}

// Save commits a checkpoint, and returns the new head. It fails with records.ErrConflict if the writer has lost the
// lock.
func (h Head) Save(ctx context.Context, from Layers, o SaveOptions) (_ *Head, err error) {
	to := h.lockHolder()
	if h.startsRecoveredSeries() {
		h.record, err = to.Series.Commit(ctx, records.Record{Writer: recordedWriter(h.writer), Base: h.writer.Base})
	}
	if err == nil {
		h.record, err = h.save(ctx, to, from, o)
	}
	if purgeErr := h.deleteRecoveredIfPurged(ctx); purgeErr != nil {
		return nil, purgeErr
	}
	return &h, err
}

// MarkRequested makes the newest checkpoint the result of a requested save with this note, which may be "". That takes a
// commit only if the note is new, or if the checkpoint is automatic. Its errors are those of Save.
func (h Head) MarkRequested(ctx context.Context, note string) (*Head, error) {
	needsCommit := h.record.NeedsNote(note) || h.record.Newest().Automatic
	if h.isRecovered || !needsCommit { // recovered changes keep only one checkpoint
		return &h, nil
	}
	return h.store.update(ctx, h.writer, func(r *records.Record) error { return r.MarkRequested(note) })
}

// Prune drops old checkpoints and frees their space, if that is due, and returns the new head. It may be canceled
// every time, because a save makes the room that it needs.
func (h Head) Prune(ctx context.Context) (_ *Head, err error) {
	h.record, err = h.lockHolder().Prune(ctx, h.record)
	if err == nil && !h.isRecovered {
		h.store.trimCache(h.writer, h.record)
	}
	return &h, err
}

// save commits a checkpoint to the series of h.record, whose lock the writer to holds.
func (h Head) save(ctx context.Context, to checkpoints.Writer, from Layers, o SaveOptions) (records.Record, error) {
	options := checkpoints.SaveOptions{Final: o.ReadOnly, Note: o.Note, Automatic: o.Automatic}
	saved, err := to.Save(ctx, h.record, options, func(sink pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
		timing.Enter(ctx, timing.Capture)
		defer timing.Enter(ctx, timing.Commit)
		return h.write(ctx, sink, parent, from, o)
	})
	switch {
	case errors.Is(err, checkpoints.ErrNotLocked):
		return records.Record{}, records.ErrConflict
	case errors.Is(err, pack.ErrTooManyChunks):
		return records.Record{}, &grant.Refusal{
			Code:    grant.CodeSaveFailed,
			Message: pack.ErrTooManyChunks.Error() + ": move some of the new files out of the workspace; its last checkpoint is kept",
		}
	case errors.Is(err, pack.ErrLimit):
		return records.Record{}, &grant.Refusal{
			Code:    grant.CodeSaveFailed,
			Message: "the files that changed during the save did not fit into the workspace's share of the store: it is tried again",
		}
	}
	return saved, err
}

// write stores the chunks of one checkpoint, and describes it.
func (h Head) write(ctx context.Context, to pack.Sink, parent pack.Digest, from Layers, o SaveOptions) (records.Checkpoint, error) {
	var checkpoint records.Checkpoint
	options := upperdir.SaveOptions{
		Header: layer.Header{Base: h.writer.Base, Owner: h.writer.Owner}, Parent: parent, IndexDir: from.IndexDir(),
		Changes: o.Changes, ExpectsFewChanges: o.Changes == 0, Progress: o.Progress,
		Omitted: func(path string, why layer.Reason) {
			checkpoint.Omitted = fmt.Sprintf("%.100q was omitted because %s", path, why)
		},
	}
	var result layer.Result
	capture := func(freeze *upperdir.Freeze, reserve func(int64) error) (err error) {
		options.Freeze, options.Reserve = freeze, reserve
		result, err = upperdir.Save(ctx, to, h.store.withMemoryLimits(from.Stack()), options)
		return err
	}
	var err error
	if o.ReadOnly || from.Stack().Salvage {
		err = capture(nil, nil)
	} else {
		err = from.WithFreeze(ctx, capture)
	}
	if layerErr := from.Check(); layerErr != nil { // it also explains any other error
		return records.Checkpoint{}, layerErr
	}
	usage := from.Usage()
	checkpoint.Root, checkpoint.DiskBytes = result.Root, result.Header.DiskBytes
	checkpoint.Used, checkpoint.UsedInodes, checkpoint.Inodes = usage.Bytes, usage.UsedInodes, usage.Inodes
	return checkpoint, err
}

// ref names the checkpoint with this number, as h.record lists it.
func (h Head) ref(number int64) checkpoints.Ref {
	return checkpoints.Ref{Series: h.store.series(h.writer), Number: number, Head: &h.record}
}

func (h Head) openCheckpoint(ctx context.Context, number int64) (*checkpoints.Opened, error) {
	return checkpoints.OpenChanges(ctx, h.ref(number))
}

// Abandon supersedes a writer whose copy has failed, and returns the new head. Its errors are those of Save.
func (h Head) Abandon(ctx context.Context) (*Head, error) {
	return h.store.update(ctx, h.writer, func(r *records.Record) error {
		r.Abandon()
		return nil
	})
}

// Recovered reads the head of the changes that this writer has saved since it was superseded. Errors: also ErrDiscarded.
func (h Head) Recovered(ctx context.Context) (*Head, error) {
	if i := indexOfTakeover(h.record, h.writer.ID); i >= 0 && h.record.Takeovers[i].Discarded {
		return nil, ErrDiscarded
	}
	recovered := &Head{store: h.store, writer: h.writer, isRecovered: true, continuedFrom: continuedFrom(h.record, h.writer.ID)}
	var err error
	recovered.record, err = h.store.series(h.writer).Recovered(h.writer.ID).Head(ctx)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return recovered, nil
}

// continuedFrom returns the checkpoint with which a workspace was taken from a writer. It is zero if that has been found
// damaged since, because the writer may then have the only intact files.
func continuedFrom(r records.Record, writer string) pack.Digest {
	i := indexOfTakeover(r, writer)
	if i < 0 {
		return pack.Digest{}
	}
	hasLostFiles := slices.ContainsFunc(r.Takeovers[i:], func(t records.Takeover) bool { return t.Damage.Exists() })
	if hasLostFiles || checkpoints.Parent(r).IsZero() {
		return pack.Digest{}
	}
	return r.Takeovers[i].Checkpoint.Root
}

// deleteRecoveredIfPurged deletes recovered changes and returns records.ErrPurged, if the workspace was purged while they
// were written. The tombstone is in another series, so it fences none of their commits.
func (h Head) deleteRecoveredIfPurged(ctx context.Context) error {
	if !h.isRecovered {
		return nil
	}
	if _, err := h.store.readHead(ctx, h.writer); !errors.Is(err, records.ErrPurged) {
		return nil // after another error, the release looks again
	}
	_ = h.store.series(h.writer).DeleteContent(ctx) // or the release does
	return records.ErrPurged
}
