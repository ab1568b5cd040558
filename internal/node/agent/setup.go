package agent

import (
	"cmp"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Defaults of a node's configuration.
const (
	DefaultMaxPerPod  = 32
	DefaultMaxPerNode = 512
	// DefaultStorageTimeout is how long the claim may take to answer.
	DefaultStorageTimeout = 5 * time.Second
)

// DefaultPolicy is the policy of a node that nobody has configured. It serves
// what is bound from the shared claim.
func DefaultPolicy(node string) plan.Policy {
	pol := plan.Policy{
		Node: node, MaxPerPod: DefaultMaxPerPod, MaxPerNode: DefaultMaxPerNode,
		VolumeName: grant.DefaultVolumeName, SandboxedRuntimes: grant.DefaultSandboxedRuntimes(),
		EnabledKinds: make(map[grant.Kind]bool),
	}
	for _, k := range grant.Kinds() {
		pol.EnabledKinds[k.Kind] = k.OnClaim()
	}
	return pol
}

// Claim is the shared filesystem claim on this node.
type Claim struct {
	Path    string        // "": there is none
	Owner   beneath.Owner // of the folders that are made
	Timeout time.Duration // how long it may take to answer
}

// way is one way to make mounts, with what the agent has to know of it.
type way struct {
	delivery.Mounter
	// asks asks the storage of a standing mount whether it answers: proof has the questions.
	asks func(root *beneath.Dir) error
	// shares says what a standing mount hangs together with, nil: with nothing.
	shares func(e journal.Entry) []deadline.Key
	// doing says what is being done while a mount is made. takesLong: no pass waits for that.
	doing     string
	takesLong bool
	// cut: whoever still has such a mount open after it was revoked has errors, and no data.
	cut bool
}

// makeWays makes the ways to mount that this agent has. A new delivery is an entry here; a
// new kind that is delivered like another is none. Each is there also where it serves
// nothing: what stands from before can be asked and released.
func (a *Agent) makeWays() {
	bound := cmp.Or(a.Claim.Timeout, DefaultStorageTimeout)
	a.claim = &delivery.Bind{
		Table: a.Table, Claim: a.Claim.Path, Owner: a.Claim.Owner, Timeout: a.Claim.Timeout, BudgetKeys: a.Keys, Budget: a.Budget,
	}
	a.contents = &delivery.Materialize{Table: a.Table}
	a.userspace = &delivery.Process{
		Table: a.Table, Supervisor: a.Supervisor, Runners: a.Runners, StartTimeout: processBound, Budget: a.Budget, Log: a.Log, Lifetime: a.life,
		OnChange: func(uid string) { a.API.Enqueue(uid) }, OnDataLoss: a.tellLost,
	}
	a.ways = map[grant.Delivery]way{
		grant.DeliveryBind: {Mounter: a.claim, asks: mountcheck.ReadDir, shares: itsFilesystem, doing: "the shared volume has not answered yet"},
		grant.DeliveryFilesystem: {
			Mounter: &delivery.Filesystem{Table: a.Table, NFS: a.NFS, Timeout: bound, Budget: a.Budget}, asks: mountcheck.Stat, shares: itsServer,
			doing: "the server has not answered yet",
		},
		grant.DeliveryMaterialize: {
			Mounter: a.contents, asks: mountcheck.ReadDir, shares: itsFilesystem, doing: "the repository is being fetched", takesLong: true,
		},
		grant.DeliveryProcess: {
			Mounter: a.userspace, asks: mountcheck.Statfs, cut: true,
			doing: "the filesystem's process is being started, and has not answered yet", takesLong: true,
		},
	}
}

func itsFilesystem(e journal.Entry) []deadline.Key {
	return []deadline.Key{mountcheck.FilesystemKey(e.Record.Dev)}
}

func itsServer(e journal.Entry) []deadline.Key { return delivery.ServerKeys(e.Identity.Source) }

// wayOf is how an entry of the journal was made. One that this agent does not know, of a
// newer one or of a damaged record, is taken away like a bind.
func (a *Agent) wayOf(e journal.Entry) way {
	if w, ok := a.ways[e.Delivery()]; ok {
		return w
	}
	return a.ways[grant.DeliveryBind]
}
