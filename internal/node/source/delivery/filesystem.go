package delivery

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// Filesystem is the mounter for filesystems that the kernel implements: NFS exports. It starts no
// process.
//
// If the server is down, calls in the sandbox block for the soft timeout and then fail with EIO;
// the mount never turns into an empty directory. The mount works again when the server is back.
type Filesystem struct {
	Defaults
	Table mnt.Table
	NFS   NFS
	// Timeout applies to connecting to the server, and again to mounting.
	Timeout time.Duration
	// Budget limits the threads that are blocked on servers.
	Budget *deadline.Budget
}

var (
	_ Mounter  = (*Filesystem)(nil)
	_ Budgeter = (*Filesystem)(nil)
)

const (
	// threadsPerServer is how many threads may be blocked on one server, for existing mounts and
	// again for new ones. Each returns after the soft timeout at the latest.
	threadsPerServer = 6
	threadsPerExport = 1
)

// Traits implements Mounter.
func (*Filesystem) Traits() Traits { return Traits{WaitingFor: "the server has not responded yet"} }

// Probe implements Mounter. It fetches the root's attributes from the server.
func (*Filesystem) Probe(_ context.Context, _ Attachment, inRoot RootFunc) error {
	return inRoot(mountcheck.Stat)
}

// BudgetKeys implements Budgeter: all mounts of a server hang together. New mounts have a separate
// budget, because mounting uses further services such as the portmapper, whose failure does not
// affect existing mounts.
func (*Filesystem) BudgetKeys(a Attachment) []deadline.Key {
	export, err := parseExport(a.Identity.Source)
	if err != nil {
		return nil
	}
	return []deadline.Key{export.key("server:")}
}

// key returns a budget key that all exports of the server share.
func (e export) key(prefix string) deadline.Key {
	return deadline.Key{Name: prefix + e.host, Limit: threadsPerServer, Shared: true}
}

// Status implements Mounter. The kernel's client resumes when the server is back.
func (*Filesystem) Status(Attachment) Status { return Status{Recovery: RecoverInPlace} }

// Mount implements Mounter.
func (f *Filesystem) Mount(ctx context.Context, g Grant) (Mount, error) {
	export, err := parseExport(g.Source())
	if err != nil {
		return Mount{}, err
	}
	addresses, err := f.NFS.resolve(ctx, export.host, f.Timeout)
	if err != nil {
		return Mount{}, err
	}
	request := nfsRequest{export: export, addresses: addresses, timeout: f.Timeout, readOnly: g.ReadOnly(), flags: g.Flags()}
	mount := func() (mnt.Detached, error) { return f.NFS.mount(f.Table, request) }
	keys := []deadline.Key{
		{Name: "export:" + g.Source(), Limit: threadsPerExport},
		export.key("mounting:"),
		mountcheck.PodKey(g.Pod.UID),
	}
	detached, err := deadline.Do(ctx, f.Budget, 2*f.Timeout, mount, mnt.Detached.Close, keys...)
	if errors.Is(err, deadline.ErrHung) {
		err = serverError(export.host, "accepts connections but does not respond: check that its NFS service is running", err)
	}
	return Mount{Detached: detached}, err
}
