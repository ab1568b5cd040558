package delivery

import (
	"context"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Mounter is all that the agent knows about a delivery. Its methods are called concurrently.
// An implementation that embeds Defaults only needs Mount and Traits.
type Mounter interface {
	// Mount returns a detached mount with g.Flags(), once its storage has responded. It must
	// return when ctx is canceled, so calls that may hang go through package deadline. It is called
	// again for the same grant, for example after a reboot. Explain maps its errors to codes.
	Mount(ctx context.Context, g Grant) (Mount, error)
	// Release frees the resources of a mount that has been unmounted. It may be called more than
	// once for a mount, and before Start. With abort, a process may still be using the mount and
	// should get errors from now on. The caller only logs the error; Resync must finish the cleanup.
	Release(a Attachment, abort bool) error
	Traits() Traits

	HealthChecker
	Lifecycle
}

// Traits are the constant properties of a mounter.
type Traits struct {
	// WaitingFor describes a running Mount call in Events and timeout messages.
	WaitingFor string
	// Slow is true if Mount usually takes seconds. A reconcile then does not wait for it.
	Slow bool
	// ExtraTimeout extends the time after which the agent reports a running Mount call as failed.
	ExtraTimeout time.Duration
	// AbortsOnRelease is true if Release cuts off files that are still open. The agent then does not
	// search for processes that hold a revoked mount.
	AbortsOnRelease bool
}

// HealthChecker determines whether attached mounts work.
type HealthChecker interface {
	// Probe contacts the storage of a mount and returns an error if the mount is dead. The agent
	// calls it in every resync. It must access the mount only through inRoot.
	Probe(ctx context.Context, a Attachment, inRoot RootFunc) error
	// Status returns what the mounter knows about a mount without I/O. The agent calls it in every
	// reconcile.
	Status(a Attachment) Status
	// BudgetKeys identifies the storage that the mount shares with others. Such mounts hang
	// together, so they share a limit on blocked threads.
	BudgetKeys(a Attachment) []deadline.Key
}

// RootFunc calls check with the root directory of a mount, under a timeout.
type RootFunc func(check func(root *beneath.Dir) error) error

// Status is the result of HealthChecker.Status.
type Status struct {
	// Monitored is true if the mounter tracks the mount's health continuously. Otherwise the other
	// fields are unset, and the result of the last Probe applies.
	Monitored bool
	// Err is the reason why the mount does not work, or nil.
	Err error
	// Unknown is true if Err only means that the mounter has not adopted the mount yet.
	Unknown bool
	// NeedsRemount is true if the mount cannot recover without being replaced.
	NeedsRemount bool
}

// Lifecycle manages the resources that a mounter keeps for its mounts, such as processes and files.
type Lifecycle interface {
	// Start adopts the resources that an earlier agent left. It is called once, before any Mount.
	// If adoption fails, Start returns promptly and the mounter retries later.
	Start(ctx context.Context, host Host)
	// CheckNode returns an error if the mounter cannot mount anything on this node. That fails the
	// agent's readiness probe but does not affect other mounters. table is the current mount table.
	CheckNode(ctx context.Context, table []mnt.Mount) error
	// Resync frees unused resources. It is called periodically in a new goroutine, so calls may overlap.
	Resync(ctx context.Context)
	// Close releases the mounter's own resources. All mounts must keep working.
	Close()
}

// Host is the agent as a mounter sees it.
type Host struct {
	// Lifetime is canceled when the agent stops.
	Lifetime context.Context //nolint:containedctx // for goroutines that outlive Start
	Clock    clock.Clock
	// Attachments returns the mounter's current mounts. It waits for running reconciles, so it may
	// be called only from Start, Resync and the mounter's own goroutines.
	Attachments func() []Attachment
	// Enqueue requests a reconcile of a Pod, after the Status of one of its mounts has changed.
	Enqueue func(podUID string)
	// ReportDataLoss reports that writes to a released mount were lost.
	ReportDataLoss func(a Attachment, reason string)
}

// Fetcher is implemented by a Mounter that downloads content before it mounts. The agent reports
// such a download in an Event and in its node view.
type Fetcher interface {
	// Progress returns the phase and the size so far of a running download, or zero values.
	Progress(id plan.Identity) (phase string, bytes int64)
}

// Persistent is implemented by a Mounter that keeps a Pod's data on the node. The data belongs to a target
// and outlives its mounts, so Release must not discard it.
type Persistent interface {
	// Load adopts the data that an earlier agent left, and returns its Pods. It is called once, before
	// any mounter is started.
	Load() ([]plan.Ref, error)
	// Retain discards the Pod's data, except that of the targets, and returns the targets that it
	// discarded. Calls of Mount for the others have been canceled. After an error it is called again.
	Retain(ctx context.Context, podUID string, targets []string) (discarded []string, err error)
}

// HolderUser is implemented by the Mounter that keeps holders running. A holder outlives Release, because its
// mount may still be held.
type HolderUser interface {
	// LoadHolders adopts the holders that an earlier agent used. It is called once, before any other method.
	LoadHolders() error
	// RetainHolders reports all holders that a Pod's mounts of any delivery come from. It is called for every
	// known Pod before Start, and after each reconcile.
	RetainHolders(ctx context.Context, podUID string, used []holder.Ref)
}

// Snapshotter is implemented by a Mounter that can take snapshots of its mounts.
type Snapshotter interface {
	// Snapshot stores a snapshot of the mount and returns its final status. It calls progress often, but
	// not concurrently, and must return when ctx is canceled. ExplainSnapshot maps its errors to codes.
	Snapshot(ctx context.Context, a Attachment, ref grant.SnapshotRef, progress func(written, total int64)) (grant.SnapshotStatus, error)
}

// Defaults implements the optional methods of Mounter, for mounts that need no resources and are
// healthy if their root directory can be read.
type Defaults struct{}

// Release does nothing.
func (Defaults) Release(Attachment, bool) error { return nil }

// Probe reads the mount's root directory.
func (Defaults) Probe(_ context.Context, _ Attachment, inRoot RootFunc) error {
	return inRoot(mountcheck.ReadDir)
}

// Status reports that the mount is not monitored.
func (Defaults) Status(Attachment) Status { return Status{} }

// BudgetKeys returns the keys of the mount's filesystem.
func (Defaults) BudgetKeys(a Attachment) []deadline.Key {
	return mountcheck.FilesystemKeys(a.Record.Dev, a.Pod.UID)
}

// Start does nothing.
func (Defaults) Start(context.Context, Host) {}

// CheckNode returns nil.
func (Defaults) CheckNode(context.Context, []mnt.Mount) error { return nil }

// Resync does nothing.
func (Defaults) Resync(context.Context) {}

// Close does nothing.
func (Defaults) Close() {}
