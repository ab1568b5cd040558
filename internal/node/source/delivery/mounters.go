package delivery

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/anchor"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Config configures the mounters. The fields of a disabled delivery may be left unset.
type Config struct {
	Table  mnt.Table
	Budget *deadline.Budget
	Log    *slog.Logger
	// StorageTimeout is how long the shared volume or an NFS server may take to respond.
	StorageTimeout time.Duration
	// ExtraVolumes are the names of the shared volumes besides the one at SharedVolume.
	ExtraVolumes []string

	// SharedVolume is the mount point of the shared volume, or "" if there is none.
	SharedVolume string
	// StoreSocket is the path of the store proxy's socket, or "" if the store is on the shared volume.
	StoreSocket string
	// StoreGeneration is the setting store.generation.
	StoreGeneration int64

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

// HolderSettings are the fields of Holder and anchor.Config that Config lacks.
type HolderSettings struct {
	Root              string
	Processes         anchor.Processes
	HostMounts        func() ([]mnt.Mount, error)
	ContentStores     []string
	RuntimeNamespace  string
	AllowCachedImages bool
}

// ByDelivery has one Mounter for each delivery.
type ByDelivery map[grant.Delivery]Mounter

// Mounters holds the mounters of a node. It can be used by only one agent.
type Mounters struct {
	// ByDelivery may be changed before the agent starts, as tests do.
	ByDelivery ByDelivery

	// budget and timeout limit the calls that Mount itself makes on storage.
	budget  *deadline.Budget
	timeout time.Duration

	// These also keep something for the whole node, which the agent and its metrics ask for.
	overlay *Overlay
	process *Process
}

// NewMounters returns the mounters of all deliveries. That includes disabled ones, because mounts
// from an earlier configuration must still be probed and released.
func NewMounters(c Config) Mounters {
	bind := &Bind{Table: c.Table, SharedVolume: c.SharedVolume, ExtraVolumes: c.ExtraVolumes, Timeout: c.StorageTimeout, Budget: c.Budget}
	git := &Materialize{Table: c.Table, Open: c.Checkouts, Timeout: c.CloneTimeout, Log: c.Log}
	process := &Process{Table: c.Table, Supervisor: c.Supervisor, Runners: c.Runners, Budget: c.Budget, Log: c.Log}
	sources := ByDelivery{
		grant.DeliveryBind:        bind,
		grant.DeliveryFilesystem:  &Filesystem{Table: c.Table, NFS: c.NFS, Timeout: c.StorageTimeout, Budget: c.Budget},
		grant.DeliveryMaterialize: git,
		grant.DeliveryMemory:      &Memory{Table: c.Table, Secrets: c.Secrets},
		grant.DeliveryProcess:     process,
		grant.DeliveryHolder: &Holder{
			Pods: c.Pods, ContentStores: c.Holders.ContentStores, RuntimeNamespace: c.Holders.RuntimeNamespace, AllowCachedImages: c.Holders.AllowCachedImages,
			Config: anchor.Config{
				Root: c.Holders.Root, Processes: c.Holders.Processes, HostMounts: c.Holders.HostMounts,
				Table: c.Table, Threads: c.Budget, Timeout: c.StorageTimeout, Log: c.Log,
			},
		},
	}
	copies := &Overlay{
		Settings: c.Overlay, Table: c.Table, Budget: c.Budget, Log: c.Log, Sources: sources, Git: git,
		Store: c.newStore(bind), StoreGeneration: c.StoreGeneration,
	}
	sources[grant.DeliveryOverlay] = copies
	git.Copies = copies.baseKeys
	return Mounters{ByDelivery: sources, budget: c.Budget, timeout: c.StorageTimeout, overlay: copies, process: process}
}

func (c Config) newStore(bind *Bind) store.NodeStore {
	disk := store.NodeDisk{Space: table.Space{Dir: c.Overlay.Root, Log: c.Log}, Packs: store.NewPackCache(c.Overlay.PacksDir(), c.Overlay.Disk)}
	if c.StoreSocket != "" {
		return store.Bucket{Socket: c.StoreSocket, NodeDisk: disk}
	}
	return store.Volume{Open: bind.openFirstVolume, Threads: c.Budget, NodeDisk: disk}
}

// For returns the mounter of a grant. An unknown kind, from a newer agent's journal or a damaged
// one, is treated as a bind mount so that it can be unmounted.
func (m Mounters) For(id plan.Identity) Mounter {
	if mounter, ok := m.ByDelivery[id.Delivery()]; ok {
		return mounter
	}
	return m.ByDelivery[grant.DeliveryBind]
}

// deliveries returns the deliveries in a fixed order.
func (m Mounters) deliveries() []grant.Delivery { return slices.Sorted(maps.Keys(m.ByDelivery)) }

// implementing returns the mounters that implement the optional interface T.
func implementing[T any](m Mounters) []T {
	var found []T
	for _, d := range m.deliveries() {
		if mounter, ok := m.ByDelivery[d].(T); ok {
			found = append(found, mounter)
		}
	}
	return found
}

// Retainers returns the mounters that implement Retainer.
func (m Mounters) Retainers() []Retainer { return implementing[Retainer](m) }

// Maintainers returns the mounters that implement Maintainer.
func (m Mounters) Maintainers() []Maintainer { return implementing[Maintainer](m) }

// NodeCheckers returns the mounters that implement NodeChecker.
func (m Mounters) NodeCheckers() []NodeChecker { return implementing[NodeChecker](m) }

// Start starts each Maintainer, with the Host of its delivery.
func (m Mounters) Start(ctx context.Context, hostOf func(grant.Delivery) Host) {
	for _, d := range m.deliveries() {
		if maintainer, ok := m.ByDelivery[d].(Maintainer); ok {
			maintainer.Start(ctx, hostOf(d))
		}
	}
}

// Close closes each Closer.
func (m Mounters) Close() {
	for _, closer := range implementing[Closer](m) {
		closer.Close()
	}
}

// BudgetKeys identifies the storage that a mount shares with others. That is its filesystem, unless its mounter is a
// Budgeter.
func (m Mounters) BudgetKeys(a Attachment) []deadline.Key {
	if budgeter, ok := m.For(a.Identity).(Budgeter); ok {
		return budgeter.BudgetKeys(a)
	}
	return mountcheck.FilesystemKeys(a.Record.Dev, a.Pod.UID)
}

// Bridges returns the number of mounted bridges, and how many of them are unreachable.
func (m Mounters) Bridges() (mounted, unreachable int) { return m.process.Count(grant.KindBridge) }

// Copies returns the writable copies of a Pod, sorted by target and ID.
func (m Mounters) Copies(podUID string) []Copy { return m.overlay.describe(podUID) }

// Workspaces returns the manager of the node's workspaces. It is nil until the Retainers are loaded, and in a process
// that does not manage the node's copies.
func (m Mounters) Workspaces() *workspace.Manager { return m.overlay.workspaces }

// CutOff makes all mounts of a copy fail, with their open files, and loses none of its changes. See overlay.Copy.CutOff.
// Its errors are fit for the Pod's status.
func (m Mounters) CutOff(ctx context.Context, podUID, copyID string) error {
	return m.overlay.cutOff(ctx, podUID, copyID)
}

// Reserve keeps size bytes of the node's disk for a Pod. The size 0 ends that.
func (m Mounters) Reserve(podUID string, size int64) error { return m.overlay.reserve(podUID, size) }

// CopyOnWrite returns the node's budget for the mode cow and its use. The agent must have been started.
func (m Mounters) CopyOnWrite() nodeview.CopyOnWrite { return m.overlay.usage() }
