package delivery

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/plan"
)

// unpackTimeout is how long a fork may be pending while its snapshot is unpacked.
const unpackTimeout = 10 * time.Minute

// Overlay is the mounter for the mode cow, and wraps the other mounters. Its mounts are bind mounts of views (package
// overlay), whose bases are read-only mounts of their sources.
type Overlay struct {
	Defaults
	// Config has an empty Root if this process does not manage the node's views.
	Config  overlay.Config
	Sources ByDelivery
	// FetchTimeout is how long a source may take to fetch a base.
	FetchTimeout time.Duration

	store *overlay.Store // set by Load
}

var (
	_ Mounter     = (*Overlay)(nil)
	_ Maintainer  = (*Overlay)(nil)
	_ Closer      = (*Overlay)(nil)
	_ Retainer    = (*Overlay)(nil)
	_ Snapshotter = (*Overlay)(nil)
)

var errNoViews = errors.New("copy-on-write mounts are not enabled on this agent")

// Traits implements Mounter.
func (d *Overlay) Traits() Traits {
	return Traits{
		WaitingFor: "the base is being fetched, or the stored changes read from the shared volume", Slow: true, ExtraTimeout: d.FetchTimeout + unpackTimeout, OwnFilesystem: true,
		MapsIDs: true,
	}
}

// Load implements Retainer.
func (d *Overlay) Load() (pods []plan.Ref, err error) {
	if d.Config.Root == "" {
		return nil, nil
	}
	if d.store, err = overlay.Open(d.Config); err != nil {
		return nil, fmt.Errorf("read the copy-on-write mounts: %w", err)
	}
	return d.store.Pods(), nil
}

// Start implements Maintainer.
func (d *Overlay) Start(_ context.Context, h Host) {
	if d.store != nil {
		d.store.Start(h.Lifetime, overlay.Host{Node: h.Node, Clock: h.Clock, AuditLog: h.AuditLog, Enqueue: h.Enqueue, RestartSplices: h.RestartSplices})
	}
}

// baseKeys implements Materialize.Copies.
func (d *Overlay) baseKeys() map[string]string {
	if d.store == nil {
		return map[string]string{}
	}
	return d.store.BaseKeys()
}

func (d *Overlay) describe(podUID string) []Copy {
	if d.store == nil {
		return nil
	}
	return d.store.Copies(podUID)
}

func (d *Overlay) reserve(podUID string, size int64) error {
	if d.store == nil {
		return nil
	}
	return d.store.Reserve(podUID, size)
}

func (d *Overlay) usage() (usage nodeview.CopyOnWrite) {
	if d.store != nil {
		usage.Budget, usage.Used = d.store.Usage()
		usage.Workspaces = d.store.Workspaces()
	}
	return usage
}

// source returns the mounter of a kind's bases, or nil if they are empty.
func (d *Overlay) source(kind grant.Kind) Mounter {
	if info, _ := kind.Info(); info.Delivery != grant.DeliveryOverlay {
		return d.Sources[info.Delivery]
	}
	return nil
}

// Mount implements Mounter.
func (d *Overlay) Mount(ctx context.Context, g Grant) (Mount, error) {
	if d.store == nil {
		return Mount{}, errNoViews
	}
	if problem := overlay.Problem(); problem != "" {
		return Mount{}, &Error{Code: grant.CodePodUnsupported, Reason: problem}
	}
	id := g.Identity()
	r := overlay.Request{
		Pod: g.Pod, Key: g.CopyKey(), Base: g.CopyKey().Base, Branch: id.Branch, Size: id.Size, Owner: g.Owner(), OwnerIsExplicit: id.Owner != "",
	}
	r.Base.Depth, r.Secret, r.IDs = id.Depth, id.Secret, g.IDs
	r.SaveInterval, r.Takeover = g.WorkspaceSettings()
	r.MinRecord = g.MinRecord()
	source, baseGrant := d.source(id.Kind), Grant{Mount: g.AsReadOnly(), Pod: g.Pod, Credential: g.Credential}
	var base Mount
	var err error
	switch {
	case source == nil:
	case source.Traits().Movable:
		if base, err = source.Mount(ctx, baseGrant); err != nil {
			return Mount{}, err
		}
		defer base.Close()
		err = pin(&r, base)
		if id.Workspace != "" {
			r.Holder = base.Holder
		}
	default:
		r.OpenBase = func(ctx context.Context, request overlay.BaseRequest) (_ overlay.Base, err error) {
			baseGrant.Copy = &request
			base, err = source.Mount(ctx, baseGrant)
			return overlay.Base{Detached: base.Detached, ContentID: base.ContentID, Hooks: base.CopyHooks}, err
		}
	}
	var view overlay.Mount
	if err == nil {
		view, err = d.store.Mount(ctx, r, g.Flags())
	}
	if err != nil && base.Done != nil {
		base.Done(false)
	}
	switch refusal, ok := errors.AsType[*grant.Refusal](err); {
	case errors.Is(err, overlay.ErrDamaged): // each attempt reads all of it
		err = &Error{Code: refusal.Code, Reason: refusal.Message, MinBackoff: time.Minute, MaxBackoff: time.Hour}
	case ok && refusal.Code == grant.CodeWorkspaceInUse: // no event announces the release
		err = &Error{Code: refusal.Code, Reason: refusal.Message, MinBackoff: 50 * time.Millisecond, MaxBackoff: 2 * time.Second}
	}
	return Mount{Detached: view.Detached, Copy: view.Copy, Warning: view.Warning, Note: base.Note, Holder: base.Holder, Done: base.Done}, err
}

// pin makes r name its base by the content ID, because changes must never be applied to the other content that the
// grant may resolve to later.
func pin(r *overlay.Request, base Mount) error {
	if base.ContentID == "" {
		return &Error{
			Code:   grant.CodeInvalidSource,
			Reason: "the node does not reveal which digest the tag resolves to, and a copy-on-write mount needs one: write the source as repository@sha256:…",
		}
	}
	r.OpenBase = func(context.Context, overlay.BaseRequest) (overlay.Base, error) {
		return overlay.Base{Detached: base.Detached, Hooks: base.CopyHooks}, nil
	}
	r.Base.Source = base.ContentID
	return nil
}

// Status implements Mounter. A view dies with the lease of its base, and only then is it replaced.
func (d *Overlay) Status(a Attachment) (status Status) {
	if source := d.source(a.Identity.Kind); source != nil {
		status = source.Status(a)
	}
	if status.Err == nil {
		status.Recovery = RecoverInPlace
	}
	return status
}

// Probe implements Mounter.
func (d *Overlay) Probe(_ context.Context, a Attachment, inRoot RootFunc) error {
	if d.store == nil {
		return errNoViews
	}
	err := inRoot(func(*beneath.Dir) error { return d.store.Probe(a.Pod.UID, a.Copy) })
	if errors.Is(err, mountcheck.ErrDeleted) { // not wrapped: a view is not moved to a restored directory
		return &Error{Code: grant.CodeMountDead, Reason: "its base directory was deleted: copy your changes out, and reset it"}
	}
	return err
}

// Retain implements Retainer.
func (d *Overlay) Retain(ctx context.Context, podUID string, used Used) error {
	if d.store == nil {
		return nil
	}
	return d.store.Retain(ctx, podUID, used.Retention)
}

// Snapshot implements Snapshotter.
func (d *Overlay) Snapshot(ctx context.Context, a Attachment, ref grant.ObjectRef, maxBytes int64, progress func(written, total int64)) (grant.SnapshotStatus, error) {
	if info, _ := a.Identity.Kind.Info(); !info.Snapshots {
		return grant.SnapshotStatus{}, &grant.Refusal{Code: grant.CodeSnapshotFailed, Message: fmt.Sprintf("the kind %s has no snapshots", a.Identity.Kind)}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if lease := d.Status(a).Lease; lease != nil { // a renamed directory is read from the base, which would seem empty without it
		defer context.AfterFunc(lease, cancel)()
	}
	status, err := d.store.Snapshot(ctx, a.Pod.UID, a.Copy, ref, maxBytes, progress)
	if err != nil && d.Status(a).Err != nil {
		err = &grant.Refusal{Code: grant.CodeSnapshotFailed, Message: "the holder Pod of the image was killed: take another snapshot once the mount is ready again"}
	}
	return status, err
}

// Save implements Snapshotter.
func (d *Overlay) Save(ctx context.Context, a Attachment) (grant.Checkpoint, error) {
	return d.store.Save(ctx, a.Pod.UID, a.Copy)
}

// Resync implements Maintainer.
func (d *Overlay) Resync(ctx context.Context) {
	if d.store != nil {
		d.store.Resync(ctx)
	}
}

// Close implements Closer.
func (d *Overlay) Close() {
	if d.store != nil {
		d.store.Close()
	}
}
