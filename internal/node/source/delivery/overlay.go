package delivery

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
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
	Sources Mounters
	// FetchTimeout is how long a source may take to fetch a base.
	FetchTimeout time.Duration

	store *overlay.Store // set by Load
}

var (
	_ Mounter     = (*Overlay)(nil)
	_ Retainer    = (*Overlay)(nil)
	_ Snapshotter = (*Overlay)(nil)
)

var errNoViews = errors.New("copy-on-write mounts are not enabled on this agent")

// Traits implements Mounter.
func (d *Overlay) Traits() Traits {
	return Traits{
		WaitingFor: "the base is being fetched, or the snapshot unpacked", Slow: true, ExtraTimeout: d.FetchTimeout + unpackTimeout, OwnFilesystem: true,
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

// baseKeys implements Materialize.Copies.
func (d *Overlay) baseKeys() map[string]string {
	if d.store == nil {
		return map[string]string{}
	}
	return d.store.BaseKeys()
}

// source returns the mounter of a kind's bases, or nil if they are empty.
func (d *Overlay) source(kind grant.Kind) Mounter {
	if info, _ := kind.Info(); info.Delivery != grant.DeliveryOverlay {
		return d.Sources[info.Delivery]
	}
	return nil
}

// Mount implements Mounter. It opens the base only if the view needs it, so a view outlasts its source's outages.
func (d *Overlay) Mount(ctx context.Context, g Grant) (Mount, error) {
	if d.store == nil {
		return Mount{}, errNoViews
	}
	if problem := overlay.Problem(); problem != "" {
		return Mount{}, &Error{Code: grant.CodePodUnsupported, Reason: problem}
	}
	id := g.Identity()
	snapshot, _ := grant.ParseSnapshotRef(id.Snapshot) // the zero value for none
	r := overlay.Request{
		Pod: g.Pod, Target: g.Target(), Base: grant.Mount{Kind: id.Kind, Source: id.Source, Revision: id.Revision, Depth: id.Depth}.Base(),
		Branch: id.Branch, Snapshot: snapshot, Size: id.Size, ResetAt: id.ResetAt, Owner: g.Owner(), OwnerIsExplicit: id.Owner != "",
	}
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
		err = d.pin(&r, base)
	default:
		r.OpenBase = func(ctx context.Context, request overlay.BaseRequest) (_ overlay.Base, err error) {
			baseGrant.Copy = &request
			base, err = source.Mount(ctx, baseGrant)
			return overlay.Base{Detached: base.Detached, ContentID: base.ContentID, Hooks: base.CopyHooks}, err
		}
	}
	var mount Mount
	if err == nil {
		mount.Detached, mount.Warning, err = d.store.Mount(ctx, r, g.Flags())
	}
	mount.Note, mount.Holder, mount.Done = base.Note, base.Holder, base.Done
	if err != nil && base.Done != nil {
		base.Done(false)
	}
	if errors.Is(err, overlay.ErrDamaged) { // each attempt reads the whole snapshot
		code, reason := Explain(err)
		err = &Error{Code: code, Reason: reason, MinBackoff: time.Minute, MaxBackoff: time.Hour}
	}
	return mount, err
}

// pin makes r name its base by the content ID, because changes must never be applied to the other content that the
// grant may resolve to later.
func (d *Overlay) pin(r *overlay.Request, base Mount) (err error) {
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
	r.BaseRoot, err = mnt.StatRoot(d.Config.Table, base.Detached)
	return err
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
	err := inRoot(func(*beneath.Dir) error { return d.store.Probe(a.Pod.UID, a.Target) })
	if errors.Is(err, mountcheck.ErrDeleted) { // not wrapped: a view is not moved to a restored directory
		return &Error{Code: grant.CodeMountDead, Reason: "its base directory was deleted: copy your changes out, and reset it"}
	}
	return err
}

// Retain implements Retainer.
func (d *Overlay) Retain(ctx context.Context, podUID string, used Used) (discarded []string, err error) {
	if d.store == nil || used.Set == nil {
		return nil, nil
	}
	return d.store.Retain(ctx, podUID, used.Set.Targets())
}

// Snapshot implements Snapshotter.
func (d *Overlay) Snapshot(ctx context.Context, a Attachment, ref grant.SnapshotRef, progress func(written, total int64)) (grant.SnapshotStatus, error) {
	if info, _ := a.Identity.Kind.Info(); !info.Snapshots {
		return grant.SnapshotStatus{}, &grant.Refusal{Code: grant.CodeSnapshotFailed, Message: fmt.Sprintf("the kind %s has no snapshots", a.Identity.Kind)}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if lease := d.Status(a).Lease; lease != nil { // a renamed directory is read from the base, which would seem empty without it
		defer context.AfterFunc(lease, cancel)()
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
