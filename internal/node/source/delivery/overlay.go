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
	"github.com/datalayer/node-mounts/internal/node/source/anchor"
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
	Holder   *Holder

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

// Mount implements Mounter. It replaces a dead mount only if the base is an image that now has another holder.
func (d *Overlay) Mount(ctx context.Context, g Grant) (Mount, error) {
	switch {
	case g.Dead != nil && g.Kind() != grant.KindImage:
		return Mount{}, ErrSameStorage
	case d.store == nil:
		return Mount{}, errNoViews
	}
	if problem := overlay.Problem(); problem != "" {
		return Mount{}, &grant.Refusal{Code: grant.CodePodUnsupported, Message: problem}
	}
	id := g.Identity()
	snapshot, _ := grant.ParseSnapshotRef(id.Snapshot) // the zero value for none
	r := overlay.Request{
		Pod: g.Pod, Target: g.Target(), Base: grant.Mount{Kind: id.Kind, Source: id.Source, Revision: id.Revision, Depth: id.Depth}.Base(),
		Branch: id.Branch, Snapshot: snapshot, Size: id.Size, ResetAt: id.ResetAt, Owner: g.Owner(), OwnerIsExplicit: id.Owner != "",
	}
	if g.Kind() == grant.KindImage {
		return d.Holder.fromAnchor(ctx, g, func(a *anchor.Anchor) (Mount, error) { return d.mountImage(ctx, g, r, a) })
	}
	r.OpenBase = d.baseOpener(g)
	return d.mount(ctx, g, r)
}

func (d *Overlay) mount(ctx context.Context, g Grant, r overlay.Request) (Mount, error) {
	mount, warning, err := d.store.Mount(ctx, r, g.Flags())
	return Mount{Detached: mount, Warning: warning}, err
}

// mountImage mounts a view whose base is the anchor's image. The base is named by its digest, because changes
// must never be applied to the other content that a tag may resolve to later.
func (d *Overlay) mountImage(ctx context.Context, g Grant, r overlay.Request, a *anchor.Anchor) (_ Mount, err error) {
	switch ref := a.Ref(); {
	case ref.ID == g.DeadHolder.ID:
		return Mount{}, ErrSameStorage
	case ref.Digest == "":
		return Mount{}, &grant.Refusal{
			Code:    grant.CodeInvalidSource,
			Message: "the node does not reveal which digest the tag resolves to, and a copy-on-write mount needs one: write the source as repository@sha256:…",
		}
	}
	r.Base.Source = grant.PinImage(g.Source(), a.Ref().Digest)
	if r.BaseRoot, err = d.Holder.rootOf(a); err != nil {
		return Mount{}, err
	}
	r.OpenBase = func(ctx context.Context, _, _ string, _ grant.Owner, _ int) (mnt.Detached, string, error) {
		base, err := d.Holder.clone(ctx, a, Grant{Mount: g.AsReadOnly(), Pod: g.Pod})
		return base.Detached, "", err
	}
	return d.mount(ctx, g, r)
}

func (d *Overlay) baseOpener(g Grant) overlay.BaseOpener {
	switch g.Kind() {
	case grant.KindEmpty:
		return nil
	case grant.KindGit:
		return func(ctx context.Context, consumer, key string, owner grant.Owner, depth int) (mnt.Detached, string, error) {
			return d.Git.openBase(ctx, g, consumer, key, owner, depth)
		}
	}
	return func(ctx context.Context, _, _ string, _ grant.Owner, _ int) (mnt.Detached, string, error) {
		base, err := d.Bind.Mount(ctx, Grant{Mount: g.AsReadOnly(), Pod: g.Pod})
		return base.Detached, "", err
	}
}

// Status implements Mounter. A view dies with the holder of its base.
func (d *Overlay) Status(a Attachment) Status { return d.Holder.Status(a) }

// Probe implements Mounter.
func (d *Overlay) Probe(_ context.Context, a Attachment, inRoot RootFunc) error {
	if d.store == nil {
		return errNoViews
	}
	if err := d.Status(a).Err; err != nil {
		return err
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
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if a.Holder.ID != "" { // a renamed directory is read from the base, which would seem empty without its holder
		defer context.AfterFunc(d.Holder.anchors.Running(a.Holder), cancel)()
	}
	status, err := d.store.Snapshot(ctx, a.Pod.UID, a.Target, ref, progress)
	if err != nil && d.Status(a).Err != nil {
		err = &grant.Refusal{Code: grant.CodeSnapshotFailed, Message: "the holder Pod of the image was killed: take another snapshot once the mount is ready again"}
	}
	return status, err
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
