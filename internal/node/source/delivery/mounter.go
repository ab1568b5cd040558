package delivery

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// Source creates the mounts of a delivery. The agent calls it through Mounters.Mount.
type Source interface {
	// Mount returns a detached mount with g.Flags(), once its storage has responded. It must
	// return when ctx is canceled, so calls that may hang go through package deadline. It is called
	// again for the same grant, for example after a reboot. Explain maps its errors to codes.
	Mount(ctx context.Context, g Grant) (Mount, error)
	Traits() Traits
}

// Mounter is what every delivery can do with a mount. A Source that embeds Defaults is one. Its methods are called
// concurrently.
//
// A delivery that needs more also implements Maintainer, Closer, NodeChecker, Budgeter, Fetcher or Retainer.
type Mounter interface {
	Source
	// Release frees the resources of a mount that has been unmounted. It may be called more than
	// once for a mount, and before Maintainer.Start. With abort, a process may still be using the mount and
	// should get errors from now on. The caller only logs the error; Maintainer.Resync must finish the cleanup.
	Release(a Attachment, abort bool) error
	// Probe contacts the storage of a mount and returns an error if the mount is dead. The agent
	// calls it in every resync. It must access the mount only through inRoot.
	Probe(ctx context.Context, a Attachment, inRoot RootFunc) error
	// Status returns what the mounter knows about a mount without I/O. The agent calls it in every
	// reconcile.
	Status(a Attachment) Status
}

// ErrShared is the result of a Release that has not cut off open files, because other mounts need the filesystem.
var ErrShared = errors.New("the filesystem has other mounts")

// ErrCutOffDelayed is the result of a Mounters.CutOff that waits for something which ends by itself.
var ErrCutOffDelayed = errors.New("it cannot be cut off yet")

// ErrCopyWritable is the result of a Mount that cannot replace a copy's mount, because that has files open for writing.
var ErrCopyWritable = overlay.ErrBusy

// Traits are the constant properties of a mounter.
type Traits struct {
	// WaitingFor describes a running Mount call in Events and timeout messages.
	WaitingFor string
	// Slow is true if Mount usually takes seconds. A reconcile then does not wait for it.
	Slow bool
	// ExtraTimeout extends the time after which the agent reports a running Mount call as failed.
	ExtraTimeout time.Duration
	// AbortsOnRelease is true if Release cuts off files that are still open. The agent then does not
	// search for processes that hold a revoked mount, unless Release returns ErrShared.
	AbortsOnRelease bool
	// OwnFilesystem is true if mounts at different targets share no files, even if they have the same source.
	OwnFilesystem bool
	// Movable is true if a grant can resolve to other content later, as a tag does. Mount.ContentID is then a source
	// that cannot.
	Movable bool
	// MapsIDs is true if Mount applies Grant.IDs itself. All other mounts are idmapped afterwards.
	MapsIDs bool
	// HasKeys is true if the files are the keys of a Secret, which Probe updates.
	HasKeys bool
}

// RootFunc calls check with the root directory of a mount, under a timeout.
type RootFunc func(check func(root *beneath.Dir) error) error

// Status is the result of Mounter.Status.
type Status struct {
	// Monitored is true if the mounter tracks the mount's health continuously. Otherwise Err
	// is unset, and the result of the last Probe applies.
	Monitored bool
	// Err is the reason why the mount does not work, or nil.
	Err error
	// Unknown is true if Err only means that the mounter has not adopted the mount yet.
	Unknown bool
	// Warning, if not "", replaces Mount.Warning.
	Warning string
	// Excluded is true if the mount works with rights that the Pod has lost. The agent unmounts it, and calls Mount again.
	Excluded bool
	// Recovery applies while the mount is dead.
	Recovery Recovery
	// Lease, if not nil, is canceled when the mount loses its content.
	Lease context.Context //nolint:containedctx // it is a signal, and limits no call
}

// NeedsRemount reports whether the mount is known to be dead until it is replaced.
func (s Status) NeedsRemount() bool { return s.Err != nil && s.Recovery == RecoverByRemount }

// Recovery is how a dead mount comes to work again.
type Recovery int

const (
	// RecoverWithStorage means that it works again when its storage does. The agent replaces it only if a new mount
	// has another root directory, and does not report failed attempts.
	RecoverWithStorage Recovery = iota
	// RecoverInPlace means that the agent attempts no new mount, unless the directory was deleted.
	RecoverInPlace
	// RecoverByRemount means that it needs a new mount.
	RecoverByRemount
)

// Maintainer is implemented by a Mounter that keeps resources for its mounts, such as processes and files.
type Maintainer interface {
	// Start adopts the resources that an earlier agent left. It is called once, before any Mount.
	// If adoption fails, Start returns promptly and the mounter retries later.
	Start(ctx context.Context, host Host)
	// Resync frees unused resources. It is called periodically in a new goroutine, so calls may overlap.
	Resync(ctx context.Context)
}

// Closer is implemented by a Mounter that has something to release when the agent stops.
type Closer interface {
	// Close must leave all mounts working.
	Close()
}

// NodeChecker is implemented by a Mounter that needs something of the node.
type NodeChecker interface {
	// CheckNode returns an error if the mounter cannot mount anything on this node. That fails the
	// agent's readiness probe but does not affect other mounters. table is the current mount table.
	CheckNode(ctx context.Context, table []mnt.Mount) error
}

// Budgeter is implemented by a Mounter whose mounts do not hang filesystem by filesystem.
type Budgeter interface {
	// BudgetKeys identifies the storage that the mount shares with others. Such mounts hang
	// together, so they share a limit on blocked threads.
	BudgetKeys(a Attachment) []deadline.Key
}

// Host is the agent as a mounter sees it.
type Host struct {
	// Lifetime is canceled when the agent stops.
	Lifetime context.Context //nolint:containedctx // for goroutines that outlive Start
	Clock    clock.Clock
	// Attachments returns the mounter's current mounts. It waits for running reconciles, so it may
	// be called only from Start, Resync and the mounter's own goroutines.
	Attachments func() []Attachment
	// Clone returns a detached copy of whatever a Pod has at target.
	Clone func(ctx context.Context, podUID, target string, flags mnt.Flags) (mnt.Detached, error)
	// Enqueue requests a reconcile of a Pod, after the Status of one of its mounts has changed.
	Enqueue func(podUID string)
	// Node is the node's name.
	Node     string
	AuditLog *slog.Logger
	// ObserveWorkspace adds an operation on a workspace to the metrics.
	ObserveWorkspace func(timing.Result)
	// RestartSplices interrupts the Pod's splice(2) calls on a filesystem, which would block its freeze.
	RestartSplices func(podUID string, dev mnt.Dev)
	// ReportDataLoss reports that writes to a released mount were lost.
	ReportDataLoss func(a Attachment, reason string)
	// ReportWarning reports a new Status.Warning. The mount may have been released.
	ReportWarning func(a Attachment, text string)
}

// Fetcher is implemented by a Mounter that downloads content before it mounts. The agent reports
// such a download in an Event and in its node view.
type Fetcher interface {
	// Progress returns the phase and the size so far of a running download, or zero values.
	Progress(id plan.Identity) (phase string, bytes int64)
}

// Retainer is implemented by a Mounter that keeps something beyond Release: a copy, which outlives its
// mounts, or a holder, whose mount may still be held.
type Retainer interface {
	// Load adopts what an earlier agent left, and returns the Pods that it knows of. It is called once, before any
	// other method.
	Load() ([]plan.Ref, error)
	// Retain frees what the Pod no longer uses. It is called for every known Pod before Start, and in each reconcile.
	Retain(ctx context.Context, podUID string, used Used) error
}

// Retention says what becomes of a Pod's copies.
type Retention = overlay.Retention

// Copy describes a writable copy. Its Holder is that of a workspace's base, which the saves read.
type Copy struct {
	overlay.Info
	// Status is the zero value unless the copy is a workspace.
	workspace.Status
}

// Used is what a Pod uses.
type Used struct {
	// Retention applies to its copies. Calls of Mount for those that are discarded or not desired have been canceled.
	Retention
	// Holders are those that its mounts of any delivery come from.
	Holders []holder.Ref
}

// Defaults implements the methods that Mounter adds to Source, for mounts that need no resources and are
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
