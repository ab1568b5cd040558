package delivery

import (
	"context"
	"log/slog"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// processStartTimeout covers starting a FUSE process and its first request to a distant server.
const processStartTimeout = 15 * time.Second

// Config configures the mounters. The fields of a disabled delivery may be left unset.
type Config struct {
	Table  mnt.Table
	Budget *deadline.Budget
	Log    *slog.Logger
	// StorageTimeout is how long the claim or an NFS server may take to respond.
	StorageTimeout time.Duration
	// ExtraClaims are the names of the claims besides the one at ClaimPath.
	ExtraClaims []string

	// ClaimPath is the mount point of the shared claim, or "" if there is none.
	ClaimPath string

	NFS     NFS
	Secrets SecretReader

	// Checkouts opens the store of git checkouts. It is called only after the agent has locked its
	// root directory. CloneTimeout is that store's timeout for one checkout.
	Checkouts    func(ctx context.Context) (Checkouts, error)
	CloneTimeout time.Duration

	// Supervisor runs FUSE processes, and Runners describe them for each kind.
	Supervisor Supervisor
	Runners    map[grant.Kind]Runner
}

// Mounters holds one Mounter per delivery. It can be used by only one agent.
type Mounters map[grant.Delivery]Mounter

// NewMounters returns the mounters of all deliveries. That includes disabled ones, because mounts
// from an earlier configuration must still be probed and released.
func NewMounters(c Config) Mounters {
	return Mounters{
		grant.DeliveryBind:        &Bind{Table: c.Table, Claim: c.ClaimPath, ExtraClaims: c.ExtraClaims, Timeout: c.StorageTimeout, Budget: c.Budget},
		grant.DeliveryFilesystem:  &Filesystem{Table: c.Table, NFS: c.NFS, Timeout: c.StorageTimeout, Budget: c.Budget},
		grant.DeliveryMaterialize: &Materialize{Table: c.Table, Open: c.Checkouts, Timeout: c.CloneTimeout, Log: c.Log},
		grant.DeliveryMemory:      &Memory{Table: c.Table, Secrets: c.Secrets},
		grant.DeliveryProcess: &Process{
			Table: c.Table, Supervisor: c.Supervisor, Runners: c.Runners, StartTimeout: processStartTimeout, Budget: c.Budget, Log: c.Log,
		},
	}
}

// For returns the mounter of a kind. An unknown kind, from a newer agent's journal or a damaged
// one, is treated as a bind mount so that it can be unmounted.
func (m Mounters) For(kind grant.Kind) Mounter {
	info, _ := kind.Info()
	if mounter, ok := m[info.Delivery]; ok {
		return mounter
	}
	return m[grant.DeliveryBind]
}

// Bridges returns the number of mounted bridges, and how many of them are unreachable.
func (m Mounters) Bridges() (mounted, unreachable int) {
	if p, ok := m[grant.DeliveryProcess].(*Process); ok {
		return p.Count(grant.KindLocalBridge)
	}
	return 0, 0
}
