package workspace

import (
	"context"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Clock is the part of k8s.io/utils/clock.Clock that workspaces need.
type Clock interface {
	Now() time.Time
	After(time.Duration) <-chan time.Time
}

// Disk is the node's disk. NodeDisk returns the real one. The methods of Disk, Copy, Draft and Layers are documented
// on the types of package overlay.
type Disk interface {
	// Workspaces returns the copies that have the record of a workspace.
	Workspaces() []Copy
	Acquire(ctx context.Context, r overlay.Request) (Copy, error)
	KeptImages() []overlay.KeptImage
	EvictImage(id string)
}

// Copy is the directory of one workspace on the node's disk.
type Copy interface {
	Lock(ctx context.Context) error
	Unlock()

	// These need no lock.

	Record() overlay.Record
	IsUnsaved() bool
	IsGranted() bool
	ClearGranted() error
	MakeReadOnly(ctx context.Context) error

	// These require the lock, and are listed in the order of a copy's life.

	Prepare(ctx context.Context, r overlay.Request, rec overlay.Record, version string) (Draft, error)
	MarkUnsaved() error
	Bind(ctx context.Context, r overlay.Request) (overlay.Mount, error)
	IsMounted() bool
	Remount(ctx context.Context, r overlay.Request) error
	OpenForSave(ctx context.Context) (Layers, error)
	ClearUnsaved() error
	KeepImage(ctx context.Context, version string)
	Remove(ctx context.Context) error
}

// Draft is a copy that has a record, and is not mounted yet.
type Draft interface {
	HasContent() bool
	Mount(ctx context.Context) error
	Initialize(ctx context.Context) error
	Restore(ctx context.Context, content overlay.Content) error
	Close()
}

// Layers are the directories of a copy, opened for one save.
type Layers interface {
	Stack() layer.Stack
	IndexDir() string
	Used() int64
	CheckBase() error
	WithFreeze(ctx context.Context, capture func(freeze *layer.Freeze, reserve func(total int64) error) error) error
	Close()
}

// Store keeps the records and checkpoints of workspaces. Only its implementation, package chain, knows their format.
//
// Every method that reads or commits a record can return fs.ErrNotExist if the workspace's directory is missing, and
// the errors of package generations. A commit that returns an error may have succeeded all the same.
type Store interface {
	// Offer returns what the writer would get by opening the workspace now. It changes nothing. Errors: *LockedError.
	Offer(ctx context.Context, w Writer, o OpenOptions) (Offer, error)
	// Head reads the workspace's newest record.
	Head(ctx context.Context, w Writer) (Head, error)
	// Compare finds out how a copy differs from the checkpoint with this digest, without reading the store. With the
	// digest "", or one that the node has no index of, everything differs. It deletes the indexes of other checkpoints.
	Compare(ctx context.Context, from Layers, digest string) (Changes, error)
	// Release commits the release of the workspace and of the writer's recovered changes, where the writer has their
	// lock. The writer can commit nothing afterwards. It can be repeated.
	Release(ctx context.Context, w Writer) error
	// IsDeleted reports whether the store has proof that the workspace was deleted. A missing directory is none: the
	// node may have another volume, or an old backup.
	IsDeleted(ctx context.Context, w Writer) bool
}

// Writer identifies one copy of a workspace to the store.
type Writer struct {
	ID        string // the copy's ID
	Node      string
	Pod       plan.Ref
	Workspace grant.ObjectRef
	// Base and Owner are stored with each checkpoint.
	Base  grant.Base
	Owner grant.Owner
}

// OpenOptions are the fields of grant.Mount that only matter when a workspace is opened.
type OpenOptions struct {
	Takeover  string
	MinRecord int64
}

// LockedError means that another writer has the workspace.
type LockedError struct {
	WriterID, Node, Pod string
}

func (e *LockedError) Error() string { return "the writer " + e.WriterID + " has the workspace" }

// Checkpoint identifies one saved state of a workspace. The zero value means the bare base.
type Checkpoint struct {
	grant.Checkpoint
	// Version differs for any two checkpoints of a workspace, even if they have the same digest.
	Version string
}

func (c Checkpoint) exists() bool { return c.Digest != "" }

// Offer is a workspace as a new writer would get it.
type Offer interface {
	// Checkpoint is what the writer would continue from, and Base is what that was saved on top of.
	Checkpoint() Checkpoint
	Base() grant.Base
	// Loss says which changes that checkpoint lacks, if any.
	Loss() grant.Loss
	// Lock commits the record that gives the writer the workspace, and returns its number. It fails with
	// generations.ErrConflict if another record has been committed since the offer.
	Lock(ctx context.Context, base grant.Base) (record int64, err error)
	// Content reads the checkpoint. It requires the lock, which keeps other writers from deleting that.
	Content(progress func(read, total int64)) overlay.Content
	// MarkResumed records that the Pod learns of the Loss, and returns the number of the newest record.
	MarkResumed(ctx context.Context) (record int64, err error)
}

// Head is a newest record, on top of which a writer can commit the next one.
type Head interface {
	Number() int64
	Checkpoint() Checkpoint
	// Parent returns the digest of the checkpoint that the writer need not store again, or "" if it must store everything.
	Parent() string
	// IsSuperseded reports whether the record names another writer. The caller must then save to Recovered instead.
	IsSuperseded() bool
	// Recovered reads the head of the changes that this writer has saved since it was superseded.
	Recovered(ctx context.Context) (Head, error)
	// Save commits a checkpoint, and returns the new head. It fails with generations.ErrConflict if this is no longer the
	// newest record.
	Save(ctx context.Context, from Layers, o SaveOptions) (Head, error)
}

// Changes is the result of Store.Compare.
type Changes struct {
	// Bytes estimates what a save would store, and is 0 only if nothing has changed.
	Bytes int64
	// TotalBytes estimates what a save of everything would store.
	TotalBytes int64
}

// SaveOptions configures Head.Save.
type SaveOptions struct {
	Changes Changes
	// ReadOnly is true if nothing can write to the copy. The save then needs no freeze, and no space on the node.
	ReadOnly bool
	Progress func(written, total int64)
}
