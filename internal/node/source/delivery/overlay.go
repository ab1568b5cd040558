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
	d.Store.Cache().Adopt() // first, so that the disk evicts it first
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
	d.workspaces.Start(h.Lifetime, workspace.Host{
		Node: h.Node, Clock: h.Clock, AuditLog: h.AuditLog, Enqueue: h.Enqueue, Observe: h.ObserveWorkspace,
	})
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
