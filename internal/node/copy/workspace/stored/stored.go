// Package stored reads and commits workspaces in the store: numbered records (package records), whose checkpoints
// (package checkpoints) are trees of chunks (package layer). Package workspace decides when to commit, and does not
// know that format.
package stored

import (
	"context"
	"errors"
	"io/fs"
	"slices"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

var (
	// ErrDeleted means that the workspace's data is retained without an object, so that no new writer may open it.
	ErrDeleted = errors.New("the workspace has been deleted")
	// ErrDiscarded means that the user no longer wants the changes of a failed copy.
	ErrDiscarded = errors.New("the copy's changes have been discarded")
	// ErrOtherObject means that the ID in a grant is that of an object with another kind, name or namespace.
	ErrOtherObject = errors.New("the directory belongs to another object")
	// ErrOtherGeneration means that the workspace controller has yet to decide who holds the lock in a replaced store,
	// or that this agent has not been restarted with the new store.generation.
	ErrOtherGeneration = errors.New("the record is of another store generation")
)

// Writer identifies one copy of a workspace to the store.
type Writer struct {
	ID        string // the copy's ID
	Node      string
	Pod       plan.Ref
	Workspace grant.ObjectRef
	// Base and Owner are stored with each checkpoint.
	Base  grant.Base
	Owner grant.Owner
	// Size is that of the copy, and limits what the workspace may take in the store.
	Size int64
	// Session is the same for all calls of one agent for this copy. It is nil for a mere reader.
	Session *records.Session
	// ExpectedRecord is the number of a record that the workspace controller has seen, and so is probably the head. It may be 0.
	ExpectedRecord int64
}

// Layers are the directories of a copy, opened for one save. *overlay.Layers implements and documents it.
type Layers interface {
	Stack() upperdir.Stack
	IndexDir() string
	Usage() overlay.Usage
	Check() error
	WithFreeze(ctx context.Context, capture func(freeze *upperdir.Freeze, reserve func(total int64) error) error) error
	Close()
}

// Store keeps the records and checkpoints of workspaces. It is safe for concurrent use.
//
// Every method that reads or commits a record can return fs.ErrNotExist if the workspace has none, ErrOtherObject,
// ErrOtherGeneration, and the errors of package records. Of those, only ErrPurged proves that the workspace's data is no
// longer wanted: a node that finds no record may have another volume, or an old backup. A commit that returns an error
// may have succeeded all the same, or may do so at any time until the next one.
type Store struct {
	dirs       store.NodeStore
	generation int64
	// memorySlots limits the large directory listings of saves, and the large merges of promotions, for all of the node's
	// workspaces. Only a promotion waits for a slot.
	memorySlots *semaphore.Weighted
}

// New returns a Store for the workspaces in dirs. generation is the setting store.generation.
func New(dirs store.NodeStore, generation int64) *Store {
	return &Store{dirs: dirs, generation: generation, memorySlots: semaphore.NewWeighted(1)}
}

// series returns the workspace's own records.
func (s *Store) series(w Writer) records.Series {
	series := s.dirs.Series(w.Pod, records.KindWorkspace, w.Workspace.ID)
	series.Session = w.Session
	return series.Expecting(w.ExpectedRecord)
}

// lockHolder returns the operations that need the workspace's lock.
func (s *Store) lockHolder(w Writer) checkpoints.Writer {
	return checkpoints.Writer{Series: s.series(w), ID: w.ID, Size: w.Size, MergeSlots: s.memorySlots}
}

// readHead returns the workspace's newest record, unless that is a tombstone or belongs to another object or
// generation.
func (s *Store) readHead(ctx context.Context, w Writer) (records.Record, error) {
	newest, err := s.series(w).Head(ctx)
	if err != nil {
		return records.Record{}, err
	}
	return newest, s.checkIdentity(newest, w)
}

func (s *Store) checkIdentity(r records.Record, w Writer) error {
	if r.Purged {
		return records.ErrPurged
	}
	if !store.BelongsTo(r, w.Pod, records.KindWorkspace, w.Workspace.Name) {
		return ErrOtherObject
	}
	if r.Generation != s.generation {
		return ErrOtherGeneration
	}
	return nil
}

// withMemoryLimits keeps the saves of all Pods together within the memory of the agent.
func (s *Store) withMemoryLimits(stack upperdir.Stack) upperdir.Stack {
	stack.ListingSlots = s.memorySlots
	stack.Tables = s.dirs.Tables()
	return stack
}

func recordedWriter(w Writer) records.Writer {
	return records.Writer{ID: w.ID, Node: w.Node, Pod: w.Pod.Name, PodUID: w.Pod.UID}
}

func describe(c records.Checkpoint) grant.Checkpoint {
	return grant.Checkpoint{Number: c.Number, Digest: c.Root.String(), Bytes: c.Added}
}

// Compare estimates the bytes in which a copy differs from the checkpoint with this digest, without reading the store.
// The result is 0 only if nothing has changed. With the digest "", or one that the node has no index of, everything
// differs. It deletes the indexes of other checkpoints.
func (s *Store) Compare(ctx context.Context, from Layers, digest string) (int64, error) {
	root, err := pack.ParseDigest(digest)
	if err != nil {
		return 0, err
	}
	return upperdir.Changes(ctx, s.withMemoryLimits(from.Stack()), from.IndexDir(), root)
}

// FreeBytes returns how much more the store can take.
func (s *Store) FreeBytes(ctx context.Context, w Writer) (int64, error) {
	return s.dirs.FreeBytes(ctx, w.Pod, w.Workspace.ID)
}

// Release commits the release of the workspace and of the writer's recovered changes, where the writer has their
// lock. The writer can commit nothing afterwards. It can be repeated, and also succeeds if the workspace is purged.
func (s *Store) Release(ctx context.Context, w Writer) error {
	series := s.series(w)
	wasNeverSuperseded := false
	_, err := series.Update(ctx, func(r *records.Record) error {
		if r.Generation != s.generation { // the writer may be about to get its lock back
			return ErrOtherGeneration
		}
		wasNeverSuperseded = r.Writer.ID == w.ID
		// The record of a takeover fences the old writer already, so its release leaves the workspace as it is.
		if indexOfTakeover(*r, w.ID) >= 0 {
			return records.ErrUnchanged
		}
		return r.Release(w.ID)
	})
	if errors.Is(err, records.ErrPurged) {
		return series.DeleteContent(ctx) // a save may have written after the purge
	}
	if err != nil || wasNeverSuperseded {
		return err
	}
	err = series.Recovered(w.ID).Release(ctx, w.ID)
	if nothingWasRecovered := errors.Is(err, fs.ErrNotExist); nothingWasRecovered {
		return nil
	}
	return err
}

// indexOfTakeover returns the position of the first takeover from the writer with this ID, or -1.
func indexOfTakeover(r records.Record, writer string) int {
	return slices.IndexFunc(r.Takeovers, func(t records.Takeover) bool { return t.From.ID == writer })
}

// ReplyToInquiries lists the workspace controller's inquiries, and updates the replies of the agent with this Pod UID.
func (s *Store) ReplyToInquiries(ctx context.Context, agentUID string, copyExists func(inquiry.Inquiry) bool) error {
	listing, err := inquiry.List(ctx, s.dirs.Whole())
	if err != nil {
		return err
	}
	return listing.Reply(ctx, s.dirs.Whole(), agentUID, copyExists)
}
