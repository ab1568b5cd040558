package delivery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/plan"
)

// unpackTimeout is how long a fork may be pending while its snapshot is unpacked.
const unpackTimeout = 10 * time.Minute

// Overlay is the mounter for the mode cow. Its mounts are bind mounts of views (package overlay), whose
// bases come from the mounters of their kinds.
type Overlay struct {
	Defaults
	Table  mnt.Table
	Budget *deadline.Budget
	Log    *slog.Logger
	// Settings has an empty Root if this process does not manage the node's views.
	Settings overlay.Settings
	Bind     *Bind
	Git      *Materialize

	store *overlay.Store // set by Load
}

var (
	_ Mounter     = (*Overlay)(nil)
	_ Persistent  = (*Overlay)(nil)
	_ Snapshotter = (*Overlay)(nil)
)

var errNoViews = errors.New("copy-on-write mounts are not enabled on this agent")

// Traits implements Mounter.
func (d *Overlay) Traits() Traits {
	return Traits{WaitingFor: "the base is being fetched, or the snapshot unpacked", Slow: true, ExtraTimeout: d.Git.Timeout + unpackTimeout}
}

// Load implements Persistent.
func (d *Overlay) Load() (pods []plan.Ref, err error) {
	if d.Settings.Root == "" {
		return nil, nil
	}
	d.store, err = overlay.Open(overlay.Config{
		Settings: d.Settings, Table: d.Table, Threads: d.Budget, Log: d.Log, OpenClaim: d.openClaim, ReleaseBase: d.Git.release,
	})
	if err != nil {
		return nil, fmt.Errorf("read the copy-on-write mounts: %w", err)
	}
	d.Git.otherConsumers = d.store.BaseKeys
	return d.store.Pods(), nil
}

func (d *Overlay) openClaim() (*beneath.Dir, error) {
	claim, err := d.Bind.openClaim(d.Bind.Claim)
	if err != nil {
		return nil, ErrClaimMissing // without the cause, which would read as a missing snapshot
	}
	return claim, nil
}

// Mount implements Mounter. It never replaces a dead mount, whose overlay would still use the changes.
func (d *Overlay) Mount(ctx context.Context, g Grant) (Mount, error) {
	switch {
	case g.Dead != nil:
		return Mount{}, ErrSameStorage
	case d.store == nil:
		return Mount{}, errNoViews
	}
	if problem := overlay.Problem(); problem != "" {
		return Mount{}, &grant.Refusal{Code: grant.CodePodUnsupported, Message: problem}
	}
	id := g.Identity()
	snapshot, _ := grant.ParseSnapshotRef(id.Snapshot) // the zero value for none
	mount, warning, err := d.store.Mount(ctx, overlay.Request{
		Pod: g.Pod, Target: g.Target(), Base: grant.Mount{Kind: id.Kind, Source: id.Source, Revision: id.Revision}.Base(),
		Snapshot: snapshot, Size: id.Size, ResetAt: id.ResetAt, Owner: g.Owner(), OwnerIsExplicit: id.Owner != "", OpenBase: d.baseOpener(g),
	}, g.Flags())
	return Mount{Detached: mount, Warning: warning}, err
}

func (d *Overlay) baseOpener(g Grant) overlay.BaseOpener {
	switch g.Kind() {
	case grant.KindEmpty:
		return nil
	case grant.KindGit:
		return func(ctx context.Context, consumer, key string, owner grant.Owner) (mnt.Detached, string, error) {
			return d.Git.openBase(ctx, g, consumer, key, owner)
		}
	}
	return func(ctx context.Context, _, _ string, _ grant.Owner) (mnt.Detached, string, error) {
		base, err := d.Bind.Mount(ctx, Grant{Mount: g.AsReadOnly(), Pod: g.Pod})
		return base.Detached, "", err
	}
}

// Probe implements Mounter.
func (d *Overlay) Probe(_ context.Context, a Attachment, inRoot RootFunc) error {
	if d.store == nil {
		return errNoViews
	}
	return inRoot(func(*beneath.Dir) error { return d.store.Probe(a.Pod.UID, a.Target) })
}

// Retain implements Persistent.
func (d *Overlay) Retain(ctx context.Context, podUID string, targets []string) (discarded []string, err error) {
	if d.store == nil {
		return nil, nil
	}
	return d.store.Retain(ctx, podUID, targets)
}

// Snapshot implements Snapshotter.
func (d *Overlay) Snapshot(ctx context.Context, a Attachment, ref grant.SnapshotRef, progress func(written, total int64)) (grant.SnapshotStatus, error) {
	if info, _ := a.Identity.Kind.Info(); !info.Snapshots {
		return grant.SnapshotStatus{}, &grant.Refusal{Code: grant.CodeSnapshotFailed, Message: fmt.Sprintf("the kind %s has no snapshots", a.Identity.Kind)}
	}
	return d.store.Snapshot(ctx, a.Pod.UID, a.Target, ref, progress)
}

// Resync implements Mounter.
func (d *Overlay) Resync(ctx context.Context) {
	if d.store != nil {
		d.store.Resync(ctx)
	}
}

// Close implements Mounter.
func (d *Overlay) Close() {
	if d.store != nil {
		d.store.Close()
	}
}
