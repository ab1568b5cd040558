package stored

import (
	"context"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// OpenOptions configures Store.Offer.
type OpenOptions struct {
	// Takeover and MinRecord are those of grant.Mount.
	Takeover  string
	MinRecord int64
	// Kept is the digest of the checkpoint that the node has a kept image of, or "". Damage to that loses nothing.
	Kept string
}

// LockedError means that another writer has locked the workspace.
type LockedError struct {
	WriterID, Node, Pod string
}

func (e *LockedError) Error() string { return "the writer " + e.WriterID + " has locked the workspace" }

// Offer is a workspace as a new writer would get it. Its Head is the record that the offer was made of, and after Lock
// the writer's own.
type Offer struct {
	Head
	// checkpoint is what the writer continues from.
	checkpoint records.Checkpoint
	// takeover names the writer to take the workspace from, or the damage to accept. skipsDamage is true if it accepts
	// the loss of damaged files.
	takeover    string
	skipsDamage bool
	loss        grant.Loss
}

// Offer returns what the writer would get by opening the workspace now. It changes nothing. Errors: *LockedError,
// ErrDeleted, and a *grant.Refusal for damage that an earlier read has found.
func (s *Store) Offer(ctx context.Context, w Writer, options OpenOptions) (*Offer, error) {
	w.ExpectedRecord = max(options.MinRecord, 1) // the controller's first record is in no status
	newest, err := s.readHead(ctx, w)
	if err != nil {
		return nil, err
	}
	o := &Offer{Head: Head{store: s, writer: w, record: newest}, checkpoint: newest.Newest()}
	// The base layers are restored before the lock, so the takeover is all that their damage needs of an offer.
	if newest.HasDamagedBase() && !newest.HasAcceptedBaseDamage() {
		o.takeover = options.Takeover
	}
	switch {
	case newest.IsDeleted():
		return nil, ErrDeleted
	case newest.NeedsStart(): // it would lack the changes of the fork that it was made from
		return nil, &grant.Refusal{Code: grant.CodeWorkspaceRefused, Message: "the fork " + w.Workspace.Name + " is still being prepared: wait until it is ready"}
	case newest.IsOpen():
		// Any damage is met after the lock, whose release then lets the user's next takeover name that damage.
		o.takeover = options.Takeover
	case options.Kept != o.Checkpoint().Digest:
		if err := o.considerDamage(ctx, options.Takeover); err != nil {
			return nil, err
		}
	}
	next := newest
	if err := o.open(&next); err != nil {
		return nil, err
	}
	o.loss = next.Loss(options.MinRecord)
	if o.loss.Cause != "" {
		o.loss.SavedAt = o.checkpoint.SavedAt.Truncate(time.Second)
	}
	return o, nil
}

// open changes a record so that the writer holds its lock.
func (o *Offer) open(r *records.Record) error {
	if !r.Open(recordedWriter(o.writer), o.takeover) {
		return &LockedError{WriterID: r.Writer.ID, Node: r.Writer.Node, Pod: r.Writer.Pod}
	}
	if o.skipsDamage {
		r.Takeovers[len(r.Takeovers)-1].Checkpoint = o.checkpoint
	}
	return nil
}

// Checkpoint returns what the writer would continue from, or the zero value for the bare base.
func (o *Offer) Checkpoint() grant.Checkpoint { return describe(o.checkpoint) }

// Base returns what the stored content was saved on top of, or the zero value if there is no such content.
func (o *Offer) Base() grant.Base {
	hasContent := o.record.Newest().Exists() || o.record.Git.Exists()
	if !hasContent && !o.record.IsFork() {
		return grant.Base{}
	}
	return o.record.Base
}

// Loss says which changes that checkpoint lacks, if any.
func (o *Offer) Loss() grant.Loss { return o.loss }

// Lock commits the record that gives the writer the workspace. It fails with records.ErrConflict if another writer has
// locked or saved the workspace since the offer.
func (o *Offer) Lock(ctx context.Context, prepared overlay.Record) (*Head, error) {
	locked, err := o.store.series(o.writer).Update(ctx, func(r *records.Record) error {
		switch {
		case r.IsLockedBy(o.writer.ID): // through a commit whose result was lost
			return records.ErrUnchanged
		case r.IsDeleted():
			return ErrDeleted
		case !o.stillHoldsFor(*r):
			return records.ErrConflict
		}
		r.Base, r.WorkingDir = prepared.Base, prepared.WorkingDir
		return o.open(r)
	})
	if err != nil {
		return nil, err
	}
	o.record = locked
	return new(o.Head), nil
}

// stillHoldsFor reports whether a later record would give the same offer. The controller's commits usually do.
func (o *Offer) stillHoldsFor(r records.Record) bool {
	offered := o.record
	sameLock := r.Writer == offered.Writer && r.Released == offered.Released
	sameContent := r.Newest().Number == offered.Newest().Number && r.Base == offered.Base
	sameDamage := !o.skipsDamage || hasRecordedDamage(r)
	return sameLock && sameContent && sameDamage
}

// MarkResumed records that the Pod learns of the Loss, and returns the newest record.
func (o *Offer) MarkResumed(ctx context.Context) (*Head, error) {
	if !o.record.AwaitsResume() {
		return new(o.Head), nil
	}
	marked, err := o.store.lockHolder(o.writer).Update(ctx, func(r *records.Record) error {
		if !r.AwaitsResume() {
			return records.ErrUnchanged
		}
		r.MarkResumed()
		return nil
	})
	if err != nil {
		return nil, err
	}
	o.record = marked
	return new(o.Head), nil
}
