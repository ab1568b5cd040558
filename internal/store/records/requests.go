package records

import (
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// This file contains the requests to rewind and to drop history. The workspace controller commits each as pending, and the
// commit that ends it decides its result. The methods that change a record are for [Series.Update]. They return
// ErrUnchanged for a request that the record has outlived, so each can be repeated.

// These are the values of Result.Reason that are not only the workspace controller's. A Workspace's status has the same.
const (
	// ReasonNotFound is for a request that names a checkpoint which is not kept.
	ReasonNotFound = "CheckpointNotFound"
	// ReasonPinned is for a drop of history that would take a pinned checkpoint.
	ReasonPinned = "CheckpointPinned"
	// ReasonBusy is for the rewind of a workspace that a process uses.
	ReasonBusy = "WorkspaceBusy"
	// ReasonDamaged is for a request that needs damaged data.
	ReasonDamaged = "Damaged"
	// ReasonRewindFailed and ReasonDropFailed are for all other causes.
	ReasonRewindFailed = "RewindFailed"
	ReasonDropFailed   = "DropHistoryFailed"
)

const (
	// maxMessage limits the bytes of Result.Message.
	maxMessage = 1024
	// undoSaves is for how many saves the state before a rewind is kept, whatever Keep is.
	undoSaves = 100
)

// Result is the state of a request. The zero value means that there has been none.
type Result struct {
	// Request is its number, which only grows.
	Request int64 `json:"request"`
	Pending bool  `json:"pending,omitempty"`
	// RequestedAt is when the workspace controller has made it pending, which aborts a request that takes too long.
	RequestedAt time.Time `json:"requested_at,omitzero"`
	// DecidedIn is the number of the record in which that controller has started or ended it, or 0.
	DecidedIn int64 `json:"decided_in,omitempty"`
	// Reason and Message say why it has failed. They are empty while it is pending, and after a success.
	Reason  string `json:"reason,omitempty"`
	Message string `json:"message,omitempty"`
}

// IsPending reports whether the request with this number is the pending one.
func (r Result) IsPending(request int64) bool { return r.Pending && r.Request == request }

// HasSucceeded reports whether the request has been carried out.
func (r Result) HasSucceeded() bool { return r.Request > 0 && !r.Pending && r.Reason == "" }

// mayFail reports whether the request with this number is pending or new.
func (r Result) mayFail(request int64) bool { return r.IsPending(request) || request > r.Request }

func failure(request int64, reason, message string) Result {
	return Result{Request: request, Reason: reason, Message: firstBytes(message, maxMessage)}
}

// Rewind is the last request to rewind a workspace.
type Rewind struct {
	Result
	// Target is the number of the checkpoint to return to, unless the request has failed.
	Target int64 `json:"target,omitempty"`
	// Fork is set if the request is a promotion, and names the checkpoint whose content the workspace gets.
	Fork CheckpointRef `json:"fork,omitzero"`
	// Overwritten is what the workspace controller has found before it decided on a promotion.
	Overwritten Overwritten `json:"overwritten,omitzero"`
	// After a success, Checkpoint is the one that it has added, and Previous is the one that was the newest until then.
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
	Previous   Checkpoint `json:"previous,omitzero"`
}

// IsPromotion reports whether the content comes from a fork.
func (r Rewind) IsPromotion() bool { return r.Fork.ID != "" }

// IsRewindTarget reports whether c is the target of a pending rewind. That is never dropped.
func (r Record) IsRewindTarget(c Checkpoint) bool {
	return r.Rewind.Pending && r.Rewind.Target == c.Number
}

// UndoesRewind reports whether c is still kept as the state before the last rewind.
func (c Checkpoint) UndoesRewind() bool { return c.UndoSaves > 0 }

// RequestRewind makes a rewind pending, in place of any earlier one. If [Record.Find] does not find its target, the
// request is recorded as failed, with ReasonNotFound.
func (r *Record) RequestRewind(request, target int64, root pack.Digest) error {
	if request <= r.Rewind.Request {
		return ErrUnchanged
	}
	if _, err := r.Find(target, root); err != nil {
		return r.FailRewind(request, ReasonNotFound, err.Error())
	}
	r.Rewind = Rewind{Result: Result{Request: request, Pending: true}, Target: target}
	return nil
}

// RequestPromotion makes a rewind to the checkpoint of a fork pending, in place of any earlier rewind. The fork's parent
// must be this workspace, or be the same as this workspace's.
func (r *Record) RequestPromotion(request int64, fork CheckpointRef) error {
	if request <= r.Rewind.Request {
		return ErrUnchanged
	}
	r.Rewind = Rewind{Result: Result{Request: request, Pending: true}, Fork: fork}
	return nil
}

// FailRewind ends a pending rewind, or records a new one as refused. reason must not be empty.
func (r *Record) FailRewind(request int64, reason, message string) error {
	if !r.Rewind.mayFail(request) {
		return ErrUnchanged
	}
	r.Rewind = Rewind{Result: failure(request, reason, message)}
	return nil
}

// CompleteRewind ends a pending rewind, and adds a checkpoint with the content of its target. The newest checkpoint must
// have the workspace's present state.
func (r *Record) CompleteRewind(request int64) error {
	if !r.Rewind.IsPending(request) {
		return ErrUnchanged
	}
	target, err := r.Find(r.Rewind.Target, pack.Digest{})
	if err != nil {
		return r.FailRewind(request, ReasonNotFound, err.Error())
	}
	rewound := target.SameContent()
	rewound.RewoundTo = target.Number
	r.endRewindWith(rewound)
	return nil
}

// CompletePromotion ends a pending promotion, and adds a checkpoint with this content, whose chunks the packs must contain.
// The newest checkpoint must have the workspace's present state.
func (r *Record) CompletePromotion(request int64, content Checkpoint) error {
	if !r.Rewind.IsPending(request) {
		return ErrUnchanged
	}
	promoted := content.SameContent()
	promoted.Added = content.Added
	promoted.PromotedFrom, promoted.PromotedFromID = r.Rewind.Fork.Name, r.Rewind.Fork.ID
	r.endRewindWith(promoted)
	return nil
}

// endRewindWith adds the checkpoint of a successful rewind, and keeps the one before it for an undo.
func (r *Record) endRewindWith(added Checkpoint) {
	r.unmarkNewest() // the caller gets it for an undo
	previous := r.Newest()
	r.Checkpoints = slices.Clone(r.Checkpoints)
	for i := range r.Checkpoints {
		r.Checkpoints[i].UndoSaves = 0
	}
	r.Checkpoints[len(r.Checkpoints)-1].UndoSaves = undoSaves + 1 // the rewind's own checkpoint is no save
	r.Rewind.Pending = false
	r.AddCheckpoint(added)
	r.Rewind.Checkpoint = r.Newest()
	r.Rewind.Previous = previous
}

// Drop is the last request to drop history.
type Drop struct {
	Result
	// Before is the number of the oldest checkpoint that stays, unless the request has failed.
	Before int64 `json:"before,omitempty"`
}

// RequestDrop makes a dropping of history pending, in place of any earlier one. before is 0 for the checkpoint that is
// the newest now, so that a late drop never takes what was saved after its request. If [Record.Find] fails, the request
// is recorded as failed, with ReasonNotFound. If it would take a pinned checkpoint, the reason is ReasonPinned.
func (r *Record) RequestDrop(request, before int64, root pack.Digest) error {
	if request <= r.Drop.Request {
		return ErrUnchanged
	}
	if before == 0 {
		before = r.Newest().Number
	} else if _, err := r.Find(before, root); err != nil {
		return r.FailDrop(request, ReasonNotFound, err.Error())
	}
	if err := r.checkUnpinnedBefore(before); err != nil {
		return r.FailDrop(request, ReasonPinned, err.Error())
	}
	r.Drop = Drop{Result: Result{Request: request, Pending: true}, Before: before}
	return nil
}

// FailDrop ends a pending drop, or records a new one as refused. reason must not be empty.
func (r *Record) FailDrop(request int64, reason, message string) error {
	if !r.Drop.mayFail(request) {
		return ErrUnchanged
	}
	r.Drop = Drop{Result: failure(request, reason, message)}
	return nil
}

// CompleteDrop ends a pending drop, whose data must be gone.
func (r *Record) CompleteDrop(request int64) error {
	if !r.Drop.IsPending(request) {
		return ErrUnchanged
	}
	r.Drop.Pending = false
	return nil
}

// ForgetBefore removes the checkpoints before the one with this number, and the notes and paths that other fields have
// copied from them. The chunks stay in the packs. None of their pins may prevent a drop.
func (r *Record) ForgetBefore(number int64) {
	r.Checkpoints = slices.DeleteFunc(slices.Clone(r.Checkpoints), func(c Checkpoint) bool { return c.Number < number })
	r.Pins = slices.DeleteFunc(slices.Clone(r.Pins), func(p Pin) bool { return p.Checkpoint < number })
	forget := func(c *Checkpoint) {
		if c.Number < number {
			c.Note = ""
			c.Omitted = ""
		}
	}
	forget(&r.Rewind.Checkpoint)
	forget(&r.Rewind.Previous)
	r.Rewind.Message = "" // it can name damaged files
	r.Rewind.Overwritten = Overwritten{}
	r.Takeovers = slices.Clone(r.Takeovers)
	for i := range r.Takeovers {
		forget(&r.Takeovers[i].Checkpoint)
		r.Takeovers[i].Damage.Files = nil
	}
	if r.Damage.Checkpoint < number {
		r.Damage.Files = nil
	}
}
