package delivery

import (
	"context"
	"log/slog"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/anchor"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Config configures the mounters. The fields of a disabled delivery may be left unset.
type Config struct {
	Table  mnt.Table
	Budget *deadline.Budget
	Log    *slog.Logger
	// StorageTimeout is how long the claim or an NFS server may take to respond.
	StorageTimeout time.Duration
	// ExtraClaims are the names of the claims besides the one at ClaimPath.
	ExtraClaims []string

	// ClaimPath is the mount point of the shared volume, or "" if there is none.
	ClaimPath string

	NFS     NFS
	Secrets secret.Getter

	// Checkouts opens the store of git checkouts. It is called only after the agent has locked its
	// root directory. CloneTimeout is that store's timeout for one checkout.
	Checkouts    func(ctx context.Context) (Checkouts, error)
	CloneTimeout time.Duration

	// Overlay configures the mode cow.
	Overlay overlay.Settings

	// Holders and Pods configure the kinds volume and image.
	Holders HolderSettings
	Pods    Pods

	// Supervisor runs FUSE processes, and Runners describe them for each kind.
	Supervisor Supervisor
	Runners    map[grant.Kind]Runner
}

// HolderSettings are the fields of anchor.Config that Config lacks.
type HolderSettings struct {
	Root       string
	Processes  anchor.Processes
	HostMounts func() ([]mnt.Mount, error)
}

// Mounters holds one Mounter per delivery. It can be used by only one agent.
type Mounters map[grant.Delivery]Mounter

// NewMounters returns the mounters of all deliveries. That includes disabled ones, because mounts
// from an earlier configuration must still be probed and released.
func NewMounters(c Config) Mounters {
	bind := &Bind{Table: c.Table, Claim: c.ClaimPath, ExtraClaims: c.ExtraClaims, Timeout: c.StorageTimeout, Budget: c.Budget}
	git := &Materialize{Table: c.Table, Open: c.Checkouts, Timeout: c.CloneTimeout, Log: c.Log}
	sources := Mounters{
		grant.DeliveryBind:        bind,
		grant.DeliveryFilesystem:  &Filesystem{Table: c.Table, NFS: c.NFS, Timeout: c.StorageTimeout, Budget: c.Budget},
		grant.DeliveryMaterialize: git,
		grant.DeliveryMemory:      &Memory{Table: c.Table, Secrets: c.Secrets},
		grant.DeliveryProcess:     &Process{Table: c.Table, Supervisor: c.Supervisor, Runners: c.Runners, Budget: c.Budget, Log: c.Log},
		grant.DeliveryHolder: &Holder{Pods: c.Pods, Config: anchor.Config{
			Root: c.Holders.Root, Processes: c.Holders.Processes, HostMounts: c.Holders.HostMounts,
			Table: c.Table, Threads: c.Budget, Timeout: c.StorageTimeout, Log: c.Log,
		}},
	}
	cow := &Overlay{Sources: sources, FetchTimeout: c.CloneTimeout, Config: overlay.Config{
		Settings: c.Overlay, Table: c.Table, Threads: c.Budget, Log: c.Log, OpenClaim: bind.openFirstClaim, ReleaseBase: git.release,
		Lease: func(ref holder.Ref) context.Context {
			return sources[grant.DeliveryHolder].Status(Attachment{Holder: ref}).Lease
		},
	}}
	sources[grant.DeliveryOverlay], git.Copies = cow, cow.baseKeys
	return sources
}

// For returns the mounter of a grant. An unknown kind, from a newer agent's journal or a damaged
// one, is treated as a bind mount so that it can be unmounted.
func (m Mounters) For(id plan.Identity) Mounter {
	if mounter, ok := m[id.Delivery()]; ok {
		return mounter
	}
	return m[grant.DeliveryBind]
}

// Retainers returns the mounters that implement Retainer.
func (m Mounters) Retainers() (all []Retainer) {
	for _, mounter := range m {
		if r, ok := mounter.(Retainer); ok {
			all = append(all, r)
		}
	}
	return all
}

// Bridges returns the number of mounted bridges, and how many of them are unreachable.
func (m Mounters) Bridges() (mounted, unreachable int) {
	if p, ok := m[grant.DeliveryProcess].(*Process); ok {
		return p.Count(grant.KindBridge)
	}
	return 0, 0
}

// Copies returns the writable copies of a Pod, sorted by target and ID.
func (m Mounters) Copies(podUID string) []Copy {
	if o, ok := m[grant.DeliveryOverlay].(*Overlay); ok && o.store != nil {
		return o.store.Copies(podUID)
	}
	return nil
}

// Reserve keeps size bytes of the node's disk for a Pod. The size 0 ends that.
func (m Mounters) Reserve(podUID string, size int64) error {
	if o, ok := m[grant.DeliveryOverlay].(*Overlay); ok && o.store != nil {
		return o.store.Reserve(podUID, size)
	}
	return nil
}

// CopyOnWrite returns the node's budget for the mode cow and its use. The agent must have been started.
func (m Mounters) CopyOnWrite() (usage nodeview.CopyOnWrite) {
	if o, ok := m[grant.DeliveryOverlay].(*Overlay); ok && o.store != nil {
		usage.Budget, usage.Used = o.store.Usage()
		usage.Workspaces = o.store.Workspaces()
	}
	return usage
}
