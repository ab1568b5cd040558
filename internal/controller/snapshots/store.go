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
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
)

const (
	// storeTimeout limits one call on the store, such as the removal of a directory.
	storeTimeout = 20 * time.Second
	// maxStoreCalls is the number of threads that a hung shared volume can block.
	maxStoreCalls = 8

	// dirMode keeps the snapshots from other Pods that mount the shared volume.
	dirMode = 0o700
)

// store is the controller's access to the directories of snapshots and workspaces. Each call has a timeout, because the
// shared volume may hang.
type store struct {
	root    string
	timeout time.Duration
	budget  deadline.Budget
}

func dirOf(o client.Object) string { return storedir.Dir(o.GetNamespace(), string(o.GetUID())) }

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
	keys = append(keys, deadline.Key{Name: dir, Limit: 1, Shared: true}, deadline.Key{Name: "the store", Limit: maxStoreCalls, Shared: true})
	run := func() (struct{}, error) { return struct{}{}, call() }
	_, err := deadline.Do(ctx, &st.budget, st.timeout, run, nil, keys...)
	return err
}

// files returns the files of a snapshot or a workspace. Each call on them has the timeout.
func (st *store) files(ctx context.Context, dir string) generations.Dir {
	return generations.Dir{
		OpenRoot: func() (*os.Root, error) { return os.OpenRoot(path.Join(st.root, dir)) },
		Do:       func(call func() error) error { return st.call(ctx, dir, call) },
	}
}

// readDir lists a directory, which need not exist.
func readDir(root *os.Root, dir string) ([]fs.DirEntry, error) {
	entries, err := fs.ReadDir(root.FS(), dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

// writeFile creates a file and its directory. The name of the file is durable afterwards.
func writeFile(root *os.Root, name string, content []byte) error {
	if err := root.MkdirAll(path.Dir(name), dirMode); err != nil {
		return err
	}
	if err := root.WriteFile(name, content, 0o600); err != nil {
		return err
	}
	return syncDir(root, path.Dir(name))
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

func isProblem(err error) bool {
	_, is := errors.AsType[*access.Problem](err)
	return is
}

func hasReason(err error, reason string) bool {
	problem, isProblem := errors.AsType[*access.Problem](err)
	return isProblem && problem.Reason == reason
}

// storeProblem returns an error of the shared volume as an *access.Problem, or nil.
func storeProblem(doing string, err error) error {
	if err == nil || isProblem(err) {
		return err
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return access.Problemf(v1alpha1.ReasonNoSpace, "the shared volume is full (%v): delete snapshots or other files, or enlarge it", err)
	}
	return access.Problemf(v1alpha1.ReasonStoreUnavailable, "%s on the shared volume: %v", doing, err)
}
