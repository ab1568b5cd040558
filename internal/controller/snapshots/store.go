package snapshots

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
)

const (
	// claimTimeout limits the creation or removal of one directory.
	claimTimeout = 20 * time.Second
	// maxClaimCalls is the number of threads that a hung claim can block.
	maxClaimCalls = 8

	// dirMode keeps the snapshots from other Pods that mount the claim.
	dirMode = 0o700
)

// store creates and removes the directories of snapshots on the shared claim.
type store struct {
	root    string
	timeout time.Duration
	budget  deadline.Budget
}

// create creates a snapshot's directory durably.
func (st *store) create(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	return st.do(ctx, s, func(root *os.Root, dir string) error {
		if err := root.MkdirAll(dir, dirMode); err != nil {
			return err
		}
		// kubelet creates a subPath with the mode of the volume. Some SMB mounts have no modes.
		if err := root.Chmod(".", dirMode); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
		return errors.Join(syncDir(root, path.Dir(dir)), syncDir(root, "."))
	})
}

// remove removes a snapshot's directory durably, if it exists.
func (st *store) remove(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	return st.do(ctx, s, func(root *os.Root, dir string) error {
		if err := root.RemoveAll(dir); err != nil {
			return err
		}
		if err := syncDir(root, path.Dir(dir)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

// do calls change with a timeout. While an abandoned call is blocked, no other starts for the same snapshot:
// a late mkdir would otherwise undo a removal.
func (st *store) do(ctx context.Context, s *v1alpha1.MountSnapshot, change func(root *os.Root, dir string) error) error {
	dir := snapshotdir.Dir(s.Namespace, string(s.UID))
	_, err := deadline.Do(ctx, &st.budget, st.timeout, func() (struct{}, error) {
		root, err := os.OpenRoot(st.root)
		if err != nil {
			return struct{}{}, err
		}
		defer root.Close()
		return struct{}{}, change(root, dir)
	}, nil, deadline.Key{Name: dir, Limit: 1}, deadline.Key{Name: "claim", Limit: maxClaimCalls, Shared: true})
	return err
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

func isNoSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
