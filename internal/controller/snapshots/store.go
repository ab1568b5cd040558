package snapshots

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
)

const (
	// claimTimeout limits one call on the claim, such as the removal of a directory.
	claimTimeout = 20 * time.Second
	// maxClaimCalls is the number of threads that a hung claim can block.
	maxClaimCalls = 8

	// dirMode keeps the snapshots from other Pods that mount the claim.
	dirMode = 0o700
	// indexDir has a file "CRD-UID_NAMESPACE_UID_USER-ID" for each directory, with its audit.Record.
	indexDir = ".index"
)

// store creates and removes the directories of snapshots and workspaces on the shared volume.
type store struct {
	root    string
	timeout time.Duration
	budget  deadline.Budget
}

func dirOf(o client.Object) string { return snapshotdir.Dir(o.GetNamespace(), string(o.GetUID())) }

// do calls change with a timeout. While a call for dir runs or is blocked, no other starts: a late mkdir would
// otherwise undo a removal.
func (st *store) do(ctx context.Context, dir string, change func(*os.Root) error, keys ...deadline.Key) error {
	return st.call(ctx, dir, func() error {
		root, err := os.OpenRoot(st.root)
		if err != nil {
			return err
		}
		defer root.Close()
		return change(root)
	}, keys...)
}

func (st *store) call(ctx context.Context, dir string, call func() error, keys ...deadline.Key) error {
	_, err := deadline.Do(ctx, &st.budget, st.timeout, func() (struct{}, error) { return struct{}{}, call() }, nil,
		append(keys, deadline.Key{Name: dir, Limit: 1, Shared: true}, deadline.Key{Name: "claim", Limit: maxClaimCalls, Shared: true})...)
	return err
}

// files returns the files of a snapshot or a workspace. Each call on them has the timeout.
func (st *store) files(ctx context.Context, dir string) generations.Dir {
	return generations.Dir{
		OpenRoot: func() (*os.Root, error) { return os.OpenRoot(path.Join(st.root, dir)) },
		Do:       func(call func() error) error { return st.call(ctx, dir, call) },
	}
}

// removeDir removes a snapshot's directory durably, if it exists.
func removeDir(root *os.Root, dir string) error {
	if err := root.RemoveAll(dir); err != nil {
		return err
	}
	if err := syncDir(root, path.Dir(dir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func syncDir(root *os.Root, name string) error {
	dir, err := root.Open(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	// fsync(2) returns EINVAL on filesystems that cannot sync a directory.
	if err := dir.Sync(); !errors.Is(err, syscall.EINVAL) && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}

// claimProblem returns an error of the shared volume as an *access.Problem, or nil.
func claimProblem(doing string, err error) error {
	if _, isProblem := errors.AsType[*access.Problem](err); isProblem || err == nil {
		return err
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return access.Problemf(v1alpha1.ReasonNoSpace, "the shared volume is full (%v): delete snapshots or other files, or enlarge it", err)
	}
	return access.Problemf(v1alpha1.ReasonClaimUnavailable, "%s on the shared volume: %v", doing, err)
}
