package workspace

import (
	"context"
	"time"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
)

// Clock is the part of k8s.io/utils/clock.Clock that workspaces need.
type Clock interface {
	Now() time.Time
	After(time.Duration) <-chan time.Time
}

// Disk is the node's disk. NodeDisk returns the real one. The methods of Disk, Copy and Draft are documented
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
	IsRewinding() bool
	IsGranted() bool
	HasFailed() bool
	ClearGranted() error
	MakeReadOnly(ctx context.Context) error

	// These require the lock, and are listed in the order of a copy's life.

	Prepare(ctx context.Context, r overlay.Request, rec overlay.Record) (Draft, error)
	MarkUnsaved() error
	Bind(ctx context.Context, r overlay.Request) (overlay.Mount, error)
	IsMounted() bool
	Remount(ctx context.Context, r overlay.Request) error
	OpenForSave(ctx context.Context) (stored.Layers, error)
	MarkRewinding() error
	Redraft() Draft
	ClearUnsaved() error
	KeepImage(ctx context.Context, version string)
	Remove(ctx context.Context) error
}

// Draft is a copy while it gets its content.
type Draft interface {
	Version() string
	Initialize(ctx context.Context) error
	Update(ctx context.Context, content overlay.Content) error
	Replace(ctx context.Context, content overlay.Content) error
	Mount(ctx context.Context) error
	Close()
}
