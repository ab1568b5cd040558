package snapshots

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

const (
	// storeTimeout limits one call on the shared volume.
	storeTimeout = 20 * time.Second
	// maxStoreCalls is the number of threads that a hung shared volume can block.
	maxStoreCalls = 8

	// rootMode keeps the store from other Pods that mount the shared volume.
	rootMode = 0o700
)

// sharedVolume provides the store in a directory. Each call has a timeout, because the volume may hang.
type sharedVolume struct {
	root      string
	timeout   time.Duration
	budget    deadline.Budget
	isPrivate atomic.Bool // the root has rootMode
}

// storageFor implements store.storageFor. One directory that hangs blocks only one thread.
func (v *sharedVolume) storageFor(dir string) storage.Storage {
	keys := []deadline.Key{{Name: dir, Limit: 1, Shared: true}, {Name: "the store", Limit: maxStoreCalls, Shared: true}}
	return storage.Dir{OpenRoot: v.openRoot, Do: func(ctx context.Context, call func() error) error {
		run := func() (struct{}, error) { return struct{}{}, call() }
		_, err := deadline.Do(ctx, &v.budget, v.timeout, run, nil, keys...)
		return err
	}}
}

// openRoot never returns fs.ErrNotExist. That would make the store look empty, and workspaces would start without
// their retained data.
func (v *sharedVolume) openRoot() (*os.Root, error) {
	root, err := os.OpenRoot(v.root)
	if err != nil {
		return nil, errors.New(err.Error())
	}
	// kubelet creates a subPath with the mode of the volume. Some SMB mounts have no modes.
	if !v.isPrivate.Load() {
		err := root.Chmod(".", rootMode)
		v.isPrivate.Store(err == nil || errors.Is(err, errors.ErrUnsupported))
	}
	return root, nil
}

// store is the controller's access to the directories of snapshots and workspaces.
type store struct {
	// storageFor returns the whole storage, for calls that concern one of its directories.
	storageFor func(dir string) storage.Storage
}

// series returns the records of a directory.
func (st *store) series(namespace, id string) records.Series {
	dir := storedir.Dir(namespace, id)
	return records.Series{Storage: st.storageFor(dir), Dir: dir}
}

// seriesOf returns the records of a snapshot or a workspace, which must have its status.storeID.
func (st *store) seriesOf(o client.Object) records.Series {
	return st.series(o.GetNamespace(), storeIDOf(o))
}

// subdirectories lists the IDs in a namespace, or the namespaces in ".".
func (st *store) subdirectories(ctx context.Context, dir string) ([]string, error) {
	entries, err := st.storageFor(dir).List(ctx, dir)
	if err != nil {
		return nil, fmt.Errorf("listing the directories of the store: %w", err)
	}
	var names []string
	for _, entry := range entries {
		if entry.IsDir {
			names = append(names, entry.Name)
		}
	}
	return names, nil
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
	if errors.Is(err, storage.ErrFull) {
		return access.Problemf(v1alpha1.ReasonNoSpace, "the shared volume is full: purge snapshots or retained data, delete other files, or enlarge it")
	}
	return access.Problemf(v1alpha1.ReasonStoreUnavailable, "%s on the shared volume: %v", doing, err)
}
