package delivery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/copy/gitbase"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/unpacked"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/plan"
)

// unpackTimeout is how long a copy may be pending while its lower layers are unpacked.
const unpackTimeout = 10 * time.Minute

// Overlay is the mounter for the mode cow, and wraps the other mounters. Its mounts are bind mounts of copies, whose bases
// are read-only mounts of their sources. It connects four packages: overlay has the copies, workspace saves and
// resumes them, unpacked brings their stored layers to the node, and gitbase stores and restores the bases that are commits.
type Overlay struct {
	Defaults
	// Settings have an empty Root if this process does not manage the node's copies.
	Settings overlay.Settings
	Table    mnt.Table
	Budget   *deadline.Budget
	Log      *slog.Logger
	Store    store.NodeStore
	// StoreGeneration is the setting store.generation.
	StoreGeneration int64
	Sources         ByDelivery
	// Git is the only one of the Sources that keeps bases on the node for their copies.
	Git *Materialize

	// Load sets these, unless Settings.Root is empty.
	copies     *overlay.Copies
	pinned     *unpacked.Trees
	snapshots  *unpacked.Trees
	bases      *gitbase.Bases
	workspaces *workspace.Manager
}

var (
	_ Mounter    = (*Overlay)(nil)
	_ Maintainer = (*Overlay)(nil)
	_ Closer     = (*Overlay)(nil)
	_ Retainer   = (*Overlay)(nil)
)

var errNoCopies = errors.New("copy-on-write mounts are not enabled on this agent")

// Traits implements Mounter.
func (d *Overlay) Traits() Traits {
	return Traits{
		WaitingFor: "the base is being fetched, or the stored changes read from the store", Slow: true, ExtraTimeout: d.Git.Timeout + unpackTimeout, OwnFilesystem: true,
		MapsIDs: true,
	}
}

// Load implements Retainer.
func (d *Overlay) Load() ([]plan.Ref, error) {
	if d.Settings.Root == "" {
		return nil, nil
	}
	// A fork continues its owner's own work, whereas a snapshot can come from another user.
	d.pinned = d.newTrees(unpacked.Config{Name: "pinned", SetID: true, DirOf: func(rec overlay.Record) string { return rec.PinnedDir }})
	d.snapshots = d.newTrees(unpacked.Config{Name: "snapshots", DirOf: func(rec overlay.Record) string { return rec.SnapshotDir }})
	bases := d.newTrees(unpacked.Config{Name: "bases", DirOf: func(rec overlay.Record) string { return rec.BaseDir }})
	d.bases = &gitbase.Bases{Trees: bases, Checkouts: d.Git, Store: d.Store}
	copies, err := overlay.Open(overlay.Config{
		Settings: d.Settings, Table: d.Table, Threads: d.Budget, Log: d.Log, Lease: d.lease,
		ReleaseLayers: func(name string) {
			d.Git.release(name)
			for _, trees := range d.allTrees() {
				trees.Release(name)
			}
		},
	})
	if err != nil {
		return nil, fmt.Errorf("reading the copy-on-write mounts: %w", err)
	}
	d.copies = copies
	for _, trees := range d.allTrees() {
		trees.Adopt()
	}
	d.workspaces = workspace.NewManager(workspace.Config{
		Disk: workspace.NodeDisk(copies), Store: stored.New(d.Store, d.StoreGeneration), SaveBase: d.bases.Save, Log: d.Log, MaxPause: copies.MaxPause(),
	})
	return copies.Pods(), nil
}

// newTrees returns a cache of lower layers, which must not be used before d.copies is set.
func (d *Overlay) newTrees(cfg unpacked.Config) *unpacked.Trees {
	cfg.Settings, cfg.Log = d.Settings, d.Log
	cfg.Records = func() []overlay.Record { return d.copies.Records() }
	return unpacked.New(cfg)
}

func (d *Overlay) allTrees() []*unpacked.Trees {
	return []*unpacked.Trees{d.pinned, d.snapshots, d.bases.Trees}
}

func (d *Overlay) isLoaded() bool { return d.copies != nil }

// lease returns a context that is canceled before the holder's image loses its content.
func (d *Overlay) lease(ref holder.Ref) context.Context {
	return d.Sources[grant.DeliveryHolder].Status(Attachment{Holder: ref}).Lease
}

// Start implements Maintainer.
func (d *Overlay) Start(_ context.Context, h Host) {
	if !d.isLoaded() {
		return
	}
	d.copies.Start(h.RestartSplices)
	d.workspaces.Start(h.Lifetime, workspace.Host{Node: h.Node, Clock: h.Clock, AuditLog: h.AuditLog, Enqueue: h.Enqueue})
}

// baseKeys implements Materialize.Copies.
func (d *Overlay) baseKeys() map[string]string {
	keys := map[string]string{}
	if !d.isLoaded() {
		return keys
	}
	for _, rec := range d.copies.Records() {
		if rec.BaseKey != "" {
			keys[rec.Name()] = rec.BaseKey
		}
	}
	return keys
}

// describe implements Mounters.Copies.
func (d *Overlay) describe(podUID string) []Copy {
	if !d.isLoaded() {
		return nil
	}
	var copies []Copy
	for _, info := range d.copies.Describe(podUID) {
		if info.Holder.ID != "" && d.lease(info.Holder).Err() != nil {
			info.Holder = holder.Ref{} // its image is gone, so the saves have no use for it
		}
		copies = append(copies, Copy{Info: info, Status: d.workspaces.Status(podUID, info.ID)})
	}
	return copies
}

// reserve implements Mounters.Reserve.
func (d *Overlay) reserve(podUID string, size int64) error {
	if !d.isLoaded() {
		return nil
	}
	return d.copies.Reserve(podUID, size)
}

// usage implements Mounters.CopyOnWrite. What is used cannot be freed without discarding a copy or ending a Pod. The
// budget is that plus what the disk can still give.
func (d *Overlay) usage() nodeview.CopyOnWrite {
	if !d.isLoaded() {
		return nodeview.CopyOnWrite{}
	}
	used := d.copies.Used()
	for _, trees := range d.allTrees() {
		used += trees.Used()
	}
	return nodeview.CopyOnWrite{Used: used, Budget: used + d.Settings.Disk.Available(), Workspaces: d.workspaces.Metrics()}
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
	if !d.isLoaded() {
		return Mount{}, errNoCopies
	}
	if problem := overlay.Problem(); problem != "" {
		return Mount{}, &Error{Code: grant.CodePodUnsupported, Reason: problem}
	}
	origin := &unpacked.Origin{Store: d.Store}
	r := d.newCopyRequest(g, origin)
	source := d.source(g.Identity().Kind)
	baseGrant := Grant{Mount: g.AsReadOnly(), Pod: g.Pod, Credential: g.Credential, ReadCredential: g.ReadCredential}
	var base Mount // the zero value until the source has mounted it
	var err error
	switch {
	case source == nil:
	case g.Identity().MayHaveStoredBase():
		r.OpenBase = func(ctx context.Context, request overlay.BaseRequest) (overlay.Base, error) {
			baseGrant.Copy = &request
			return d.openGitBase(ctx, baseGrant, origin)
		}
	case source.Traits().Movable:
		// Which copy the grant means depends on the content, so the base comes first.
		base, err = source.Mount(ctx, baseGrant)
		if err != nil {
			return Mount{}, err
		}
		defer base.Close()
		if err := pinBase(&r, base); err != nil {
			endLease(base)
			return Mount{}, err
		}
	default:
		r.OpenBase = func(ctx context.Context, request overlay.BaseRequest) (_ overlay.Base, err error) {
			baseGrant.Copy = &request
			base, err = source.Mount(ctx, baseGrant)
			return overlay.Base{Detached: base.Detached, ContentID: base.ContentID, Hooks: base.CopyHooks}, err
		}
	}
	mounted, err := d.mountCopy(ctx, g, r, func(read *stored.Head) { *origin = unpacked.Origin{Store: d.Store, Head: read.Record()} })
	if err != nil {
		endLease(base)
		return Mount{}, withBackoff(overlay.ExplainDiskFull(unpacked.ExplainParent(err)))
	}
	return Mount{Detached: mounted.Detached, Copy: mounted.Copy, Warning: mounted.Warning, Note: base.Note, Holder: base.Holder, Done: base.Done}, nil
}

// newCopyRequest returns the request for a grant's copy, with an empty base.
func (d *Overlay) newCopyRequest(g Grant, origin *unpacked.Origin) overlay.Request {
	id := g.Identity()
	base := g.CopyKey().Base
	base.Depth = id.Depth
	saveInterval, _ := g.WorkspaceSettings()
	return overlay.Request{
		Pod: g.Pod, Key: g.CopyKey(), Base: base, Branch: id.Branch, Secret: id.Secret, Size: id.Size, Flags: g.Flags(),
		Owner: g.Owner(), OwnerIsExplicit: id.Owner != "", IDs: g.IDs, SaveInterval: saveInterval,
		OpenPinned: func(ctx context.Context, rec overlay.Record) (string, error) {
			return origin.OpenPinned(ctx, d.pinned, rec)
		},
		OpenSnapshot: func(ctx context.Context, rec overlay.Record) (overlay.Snapshot, error) {
			return origin.OpenSnapshot(ctx, d.snapshots, rec)
		},
	}
}

func (d *Overlay) mountCopy(ctx context.Context, g Grant, r overlay.Request, beforeOpen func(*stored.Head)) (overlay.Mount, error) {
	if r.Key.Workspace == "" {
		return d.copies.Mount(ctx, r)
	}
	_, takeover := g.WorkspaceSettings()
	return d.workspaces.Mount(ctx, workspace.Request{Request: r, Takeover: takeover, MinRecord: g.MinRecord(), BeforeOpen: beforeOpen})
}

// endLease reports to the source of a mount that it will not be attached.
func endLease(m Mount) {
	if m.Done != nil {
		m.Done(false)
	}
}

// withBackoff gives a refusal its own delays between attempts, where the default ones do not suit it.
func withBackoff(err error) error {
	refusal, ok := errors.AsType[*grant.Refusal](err)
	switch {
	case !ok:
		return err
	case errors.Is(err, store.ErrDamaged): // each attempt reads the damaged content again
		return &Error{Code: refusal.Code, Reason: refusal.Message, MinBackoff: time.Minute, MaxBackoff: 10 * time.Minute}
	case refusal.Code == grant.CodeWorkspaceInUse: // no event announces the release
		return &Error{Code: refusal.Code, Reason: refusal.Message, MinBackoff: 50 * time.Millisecond, MaxBackoff: 2 * time.Second}
	}
	return err
}

// pinBase makes r name its base by the content ID, because changes must never be applied to the other content that the
// grant may resolve to later.
func pinBase(r *overlay.Request, base Mount) error {
	if base.ContentID == "" {
		return &Error{
			Code:   grant.CodeInvalidSource,
			Reason: "the node does not reveal which digest the tag resolves to, and a copy-on-write mount needs one: write the source as repository@sha256:…",
		}
	}
	r.OpenBase = func(context.Context, overlay.BaseRequest) (overlay.Base, error) {
		return overlay.Base{Detached: base.Detached, CloneLayers: base.CloneLayers, Hooks: base.CopyHooks}, nil
	}
	r.Base.Source = base.ContentID
	if r.Key.Workspace != "" { // its final save reads the base after the Pod's mount is gone
		r.Holder = base.Holder
	}
	return nil
}

// Status implements Mounter. A copy dies with the lease of its base, and only then is it replaced.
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
	if !d.isLoaded() {
		return errNoCopies
	}
	err := inRoot(func(*beneath.Dir) error {
		c, err := d.copies.Find(a.Pod.UID, a.Copy)
		if err != nil {
			return err
		}
		if err := d.workspaces.Check(a.Pod.UID, a.Copy); err != nil {
			return err
		}
		return c.Probe()
	})
	// This error is not wrapped, or the agent would mount the copy again on a directory that is restored.
	if errors.Is(err, mountcheck.ErrDeleted) {
		return &Error{Code: grant.CodeMountDead, Reason: "its base directory was deleted: copy your changes out, and reset it"}
	}
	return err
}

// Retain implements Retainer.
func (d *Overlay) Retain(ctx context.Context, podUID string, used Used) error {
	if !d.isLoaded() {
		return nil
	}
	d.workspaces.Retain(podUID, used.Retention)
	return d.copies.Retain(ctx, podUID, used.Retention)
}

// cutOff implements Mounters.CutOff.
func (d *Overlay) cutOff(ctx context.Context, podUID, copyID string) error {
	if !d.isLoaded() {
		return errNoCopies
	}
	c, err := d.copies.Find(podUID, copyID)
	if err == nil {
		err = c.CutOff(ctx)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, overlay.ErrBeingRead), errors.Is(err, overlay.ErrBeingWritten):
		return fmt.Errorf("%w: %w", ErrCutOffDelayed, err)
	case errors.Is(err, overlay.ErrCannotFence):
		return fmt.Errorf("it cannot be cut off: %w", err)
	}
	d.Log.Error("cutting off a copy", "copy", copyID, "error", err) // it can name the node's paths
	return errors.New("cutting it off has failed: see the log of the node agent")
}

// Resync implements Maintainer.
func (d *Overlay) Resync(ctx context.Context) {
	if !d.isLoaded() {
		return
	}
	d.copies.Resync(ctx)
	for _, trees := range d.allTrees() {
		trees.Resync(ctx)
	}
}

// Close implements Closer.
func (d *Overlay) Close() {
	if !d.isLoaded() {
		return
	}
	d.workspaces.Close()
	for _, trees := range d.allTrees() {
		trees.Close()
	}
}
