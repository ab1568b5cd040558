package delivery

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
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

var _ Mounter = (*Filesystem)(nil)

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

// BudgetKeys implements Mounter: all mounts of a server hang together. New mounts have a separate
// budget, because mounting uses further services such as the portmapper, whose failure does not
// affect existing mounts.
func (*Filesystem) BudgetKeys(a Attachment) []deadline.Key {
	export, err := parseExport(a.Identity.Source)
	if err != nil {
		return nil
	}
	return []deadline.Key{export.key("server:")}
}

func (e export) key(prefix string) deadline.Key {
	return deadline.Key{Name: prefix + e.host, Limit: threadsPerServer, Shared: true}
}

// Mount implements Mounter. It replaces a dead mount only if its directory was deleted: otherwise the
// kernel's client resumes when the server is back.
func (f *Filesystem) Mount(ctx context.Context, g Grant) (Mount, error) {
	if g.Dead != nil && !g.SourceDeleted {
		return Mount{}, ErrSameStorage
	}
	export, err := parseExport(g.Source())
	if err != nil {
		return Mount{}, err
	}
	addresses, err := f.NFS.resolve(ctx, export.host, f.Timeout)
	if err != nil {
		return Mount{}, err
	}
	timeout := f.Timeout // the call may outlive Mount
	detached, err := deadline.Do(ctx, f.Budget, 2*timeout,
		func() (mnt.Detached, error) {
			return f.NFS.mount(f.Table, export, addresses, timeout, g.ReadOnly(), g.Flags())
		},
		mnt.Detached.Close,
		deadline.Key{Name: "export:" + g.Source(), Limit: threadsPerExport},
		export.key("mounting:"))
	if errors.Is(err, deadline.ErrHung) {
		err = &ServerError{Server: export.host, Reason: "accepts connections but does not respond: check that its NFS service is running", Err: err}
	}
	return Mount{Detached: detached}, err
}

// explainFilesystem is Explain for errors of NFS servers and Secrets; it returns "" for others. It
// must run first, because the errno in such an error means something different than in a mount of
// the claim.
func explainFilesystem(err error) (grant.Code, string) {
	if refused, ok := errors.AsType[*secret.RefusedError](err); ok {
		return grant.CodeSecretRefused, refused.Reason
	}
	server, ok := errors.AsType[*ServerError](err)
	switch {
	case errors.Is(err, secret.ErrUnavailable):
		return grant.CodeMountFailed, "the Secret cannot be read from the API server: the agent keeps retrying"
	case errors.Is(err, ErrNoClient):
		return grant.CodeMountFailed, ErrNoClient.Error()
	case ok && errors.Is(err, ErrServerRefused):
		return grant.CodeInvalidSource, server.Error()
	case ok:
		return grant.CodeMountFailed, server.Error()
	}
	return "", ""
}
