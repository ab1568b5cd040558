package records

// This file carries a workspace's record over into a store that has replaced another
// (docs/design/store.md#a-replaced-store).

// ReplacedMessage is the message of a request that a replacement of the store has aborted.
const ReplacedMessage = "the store was replaced before the request had ended: repeat the request"

// Rollback describes what a directory lacked when its store replaced another. The zero value means nothing.
type Rollback struct {
	// Record is the number of the last known record of the earlier store.
	Record int64 `json:"record"`
	// Writer is the ID of the writer that held the lock there, or "". Its copy can repair the rollback.
	Writer string `json:"writer,omitempty"`
	// Repaired is true once the directory contains the workspace's last content. Checkpoints between may still be lost.
	Repaired bool `json:"repaired,omitempty"`
	// Resumed is true once another writer has reported the loss to its Pod.
	Resumed bool `json:"resumed,omitempty"`
}

// LastKnown is the state of a workspace in a store that can no longer be read.
type LastKnown struct {
	Record int64
	// Writer holds the lock, unless it is the zero value.
	Writer Writer
	// HasOtherContent is true unless its newest checkpoint equals that of the restored record.
	HasOtherContent bool
}

// EnterGeneration lets the node agents of a store generation use a restored record, and aborts the work that was in
// progress at the time of the backup.
func (r *Record) EnterGeneration(generation int64) {
	r.Generation = generation
	r.ControllerLock = ""
	// Both calls change only a pending request.
	_ = r.FailRewind(r.Rewind.Request, ReasonRewindFailed, ReplacedMessage)
	_ = r.FailDrop(r.Drop.Request, ReasonDropFailed, ReplacedMessage)
}

// ContinueFrom gives a restored record the lock of the earlier store. The holder of that lock must then save its whole
// copy, and any other writer is superseded.
//
// The record also skips the numbers that the earlier store has used, so that none names two checkpoints. Its commit
// therefore does not fence the direct successor of the restored record, which the generation must rule out.
func (r *Record) ContinueFrom(last LastKnown) {
	switch {
	case last.Writer.ID != "":
		r.Rollback = Rollback{Record: last.Record, Writer: last.Writer.ID}
		r.Writer, r.Released = last.Writer, false
		r.NeedsFullSave = true
	case last.Record != r.Number, last.HasOtherContent:
		isLoss := last.HasOtherContent || r.hasUnreportedRollback()
		r.Rollback = Rollback{Record: last.Record, Repaired: !isLoss}
		r.Released = r.WasOpened()
	}
	r.Number = max(r.Number, last.Record)
}

// AwaitsRepair reports whether only the copy of the present writer contains the workspace's content.
func (r Record) AwaitsRepair() bool { return !r.Rollback.Repaired && r.IsLockedBy(r.Rollback.Writer) }

// IsRolledBack reports whether a replacement of the store has lost saved changes for good.
func (r Record) IsRolledBack() bool {
	return r.Rollback.Record > 0 && !r.Rollback.Repaired && !r.AwaitsRepair()
}
