package delivery

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/secret"
)

// Filesystem delivers kinds that the kernel mounts itself: NFS exports. Nothing
// runs afterwards.
//
// What the sandbox sees when the server goes: calls wait for the soft timeout and
// then say EIO. Nothing becomes an empty folder. When the server is back, so is the
// mount.
type Filesystem struct {
	Table mnt.Table
	NFS   NFS
	// Timeout is how long a server may take to accept a connection, and then to mount.
	Timeout time.Duration
	// Budget counts the threads that servers hang.
	Budget *deadline.Budget
}

var _ Mounter = (*Filesystem)(nil)

const (
	// threadsPerServer is how many threads one server may cost while it hangs: each comes
	// back after the soft timeout at the latest. That many for what is mounted, and again
	// for what is being mounted.
	threadsPerServer = 6
	threadsPerExport = 1
)

// ServerKeys is what a thread is charged to that hangs in a standing mount of an export: all
// that is mounted of the server hangs with it. What is being mounted has a budget of its
// own: it asks more of the server, its portmapper for one, and that this is silent says
// nothing of what stands.
func ServerKeys(source string) []deadline.Key {
	export, err := parseExport(source)
	if err != nil {
		return nil
	}
	return []deadline.Key{export.key("server:")}
}

func (e export) key(of string) deadline.Key {
	return deadline.Key{Name: of + e.host, Limit: threadsPerServer, Shared: true}
}

// Mount implements Maker. A mount that does not answer is never made anew: the kernel's
// client goes on by itself when the server is back.
func (f *Filesystem) Mount(ctx context.Context, g Grant) (Mount, error) {
	if g.Dead != nil {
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
	timeout := f.Timeout // the call may outlive Make
	made, err := deadline.Do(ctx, f.Budget, 2*timeout,
		func() (mnt.Detached, error) {
			return f.NFS.mount(f.Table, export, addresses, timeout, g.ReadOnly(), g.Flags())
		},
		mnt.Detached.Close,
		deadline.Key{Name: "export:" + g.Source(), Limit: threadsPerExport},
		export.key("mounting:"))
	if errors.Is(err, deadline.ErrHung) {
		err = &ServerError{Server: export.host, Reason: "accepts connections but does not answer: see whether its NFS service runs", Err: err}
	}
	return Mount{Detached: made}, err
}

// explainFilesystem is Explain for what servers and Secrets are refused by, "" for
// other errors. It comes first: the errno that such an error carries means
// something else there than in a mount of the claim.
func explainFilesystem(err error) (grant.Code, string) {
	if refused, ok := errors.AsType[*secret.RefusedError](err); ok {
		return grant.CodeSecretRefused, refused.Reason
	}
	server, ok := errors.AsType[*ServerError](err)
	switch {
	case errors.Is(err, secret.ErrUnavailable):
		return grant.CodeMountFailed, "the API server does not answer for the Secret: the agent goes on trying"
	case errors.Is(err, ErrNoClient):
		return grant.CodeMountFailed, ErrNoClient.Error()
	case ok && errors.Is(err, ErrServerRefused):
		return grant.CodeInvalidSource, server.Error()
	case ok:
		return grant.CodeMountFailed, server.Error()
	}
	return "", ""
}
