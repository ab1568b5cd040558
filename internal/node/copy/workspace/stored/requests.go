package stored

import (
	"cmp"
	"context"
	"errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// Requests are the rewinds and drops of history that a record names, by their request numbers. 0 means none.
type Requests struct {
	// Rewind and Drop are pending.
	Rewind, Drop int64
	// EndedRewind has succeeded or failed.
	EndedRewind int64
	// Rewound describes the newest kept checkpoint that a rewind or a promotion has added.
	Rewound statusfile.Rewind
}

// Failure says why the rewind or the drop with this request number has failed.
type Failure struct {
	Request int64
	// Cause decides the reason that the store records. Message describes it to the user.
	Cause   error
	Message string
	// IsBusy is true if the cause is a process that uses the workspace.
	IsBusy bool
}

// Requests returns what the record says of rewinds and drops. That of recovered changes has none.
func (h Head) Requests() Requests {
	var requests Requests
	r := h.record
	if r.Rewind.Pending {
		requests.Rewind = r.Rewind.Request
	} else {
		requests.EndedRewind = r.Rewind.Request
	}
	if r.Drop.Pending {
		requests.Drop = r.Drop.Request
	}
	for _, c := range r.Checkpoints {
		if c.RewoundTo != 0 || c.PromotedFrom != "" {
			requests.Rewound = statusfile.Rewind{Checkpoint: c.Number, To: cmp.Or(c.RewoundTo, c.Number)}
		}
	}
	return requests
}

// Target is the content that the rewind with a request number leads to. The zero value means none.
type Target struct {
	Request int64
	content records.Checkpoint
}

// Checkpoint describes the content. That of a promotion has no number yet.
func (t Target) Checkpoint() grant.Checkpoint { return describe(t.content) }

// PrepareRewind returns the target of the pending rewind, and a head whose packs contain it. For a promotion, it commits
// those packs, and the target is valid only until the writer's next save, prune or drop.
func (h Head) PrepareRewind(ctx context.Context, progress func(copied, total int64)) (target Target, _ *Head, err error) {
	target.Request = h.record.Rewind.Request
	target.content, h.record, err = h.lockHolder().PrepareRewind(ctx, h.record, progress)
	if err != nil {
		return Target{}, nil, err
	}
	return target, &h, nil
}

// CompleteRewind commits a checkpoint with the content of a rewind's target, and returns the new head. It fails with
// records.ErrConflict if the writer has lost the lock, or that rewind has ended otherwise.
func (s *Store) CompleteRewind(ctx context.Context, w Writer, to Target) (*Head, error) {
	newest, err := s.lockHolder(w).Rewind(ctx, to.Request, to.content)
	if err != nil {
		return nil, asConflict(err)
	}
	if newest.Rewind.Request != to.Request || !newest.Rewind.HasSucceeded() {
		return nil, records.ErrConflict
	}
	return &Head{store: s, writer: w, record: newest}, nil
}

// FailRewind records the failure of a rewind unless that has ended, and returns the new head.
func (s *Store) FailRewind(ctx context.Context, w Writer, f Failure) (*Head, error) {
	reason := f.reason(records.ReasonRewindFailed)
	return s.update(ctx, w, func(r *records.Record) error { return r.FailRewind(f.Request, reason, f.Message) })
}

// DropHistory carries out a pending drop, and returns the new head. The drop stays pending after an error, and while
// it would take the target of a pending rewind.
func (s *Store) DropHistory(ctx context.Context, w Writer, request int64) (*Head, error) {
	newest, err := s.lockHolder(w).DropHistory(ctx, request)
	if errors.Is(err, checkpoints.ErrRewindPending) {
		return s.Head(ctx, w)
	}
	if err == nil {
		s.trimCache(w, newest)
	}
	return &Head{store: s, writer: w, record: newest}, asConflict(err)
}

// FailDrop records the failure of a drop unless that has ended, and returns the new head.
func (s *Store) FailDrop(ctx context.Context, w Writer, f Failure) (*Head, error) {
	reason := f.reason(records.ReasonDropFailed)
	return s.update(ctx, w, func(r *records.Record) error { return r.FailDrop(f.Request, reason, f.Message) })
}

// reason returns the records.Result.Reason of the failure, or fallback if it has none of its own.
func (f Failure) reason(fallback string) string {
	if f.IsBusy {
		return records.ReasonBusy
	}
	if errors.Is(f.Cause, layer.ErrDamaged) {
		return records.ReasonDamaged
	}
	if errors.Is(f.Cause, records.ErrNoCheckpoint) {
		return records.ReasonNotFound
	}
	return fallback
}

// update commits a change that needs the lock, and returns the new head.
func (s *Store) update(ctx context.Context, w Writer, change func(*records.Record) error) (*Head, error) {
	newest, err := s.lockHolder(w).Update(ctx, change)
	return &Head{store: s, writer: w, record: newest}, asConflict(err)
}

// asConflict returns records.ErrConflict if the writer has lost the lock, and otherwise err.
func asConflict(err error) error {
	if errors.Is(err, checkpoints.ErrNotLocked) {
		return records.ErrConflict
	}
	return err
}
