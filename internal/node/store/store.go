// Package store gives the agent access to the store, where workspaces and snapshots are kept: a directory of the shared
// volume or a bucket, with the layout of package storedir. Both can hang, so every call has a timeout. The number of
// threads that stay blocked on the volume is limited.
package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/table"
)

const (
	// callTimeout limits one call of a Pod. A commit is the longest.
	callTimeout = 2 * time.Minute
	// nodeCallTimeout limits one call on NodeStore.Whole.
	nodeCallTimeout = 10 * time.Second
	// maxHungCalls limits the threads that can be left blocked on the shared volume.
	maxHungCalls = 128
	// maxCallsPerPod is the share of one Pod. It needs a limit of its own, because a canceled call counts until it returns.
	maxCallsPerPod = 8
)

// ErrDamaged marks the refusal of stored content that will not get better with a retry.
var ErrDamaged = errors.New("the stored content is damaged")

// Store gives a Pod's mounts the directories of its namespace, and no others.
type Store interface {
	// Series returns the records of the snapshot or workspace with this ID. Its Storage is the directory of the Pod's
	// namespace, in which the ID is the name of a directory. Calls on that count against the Pod's limit.
	Series(pod plan.Ref, kind records.Kind, id string) records.Series
	// FreeBytes returns how much more the storage of that directory can take. A quota may allow less.
	// Errors: errors.ErrUnsupported.
	FreeBytes(ctx context.Context, pod plan.Ref, id string) (int64, error)
	// Tables returns where the node keeps the tables that grow with the content of a directory.
	Tables() table.Space
}

// NodeStore is the Store, and the node's own access to it.
type NodeStore interface {
	Store
	// Whole returns all of the store. It must never be used for a Pod.
	Whole() storage.Storage
	// Cache returns the cache of all Series.
	Cache() *PackCache
}

// NodeDisk is what a Store keeps on the node's disk.
type NodeDisk struct {
	Space table.Space
	Packs *PackCache
}

// Tables implements Store.
func (d NodeDisk) Tables() table.Space { return d.Space }

// Cache implements NodeStore.
func (d NodeDisk) Cache() *PackCache { return d.Packs }

// series returns the records of a directory in a storage, which is that of the Pod's namespace.
func (d NodeDisk) series(namespace storage.Storage, pod plan.Ref, id string) records.Series {
	return records.Series{Storage: counted{namespace}, Dir: id, Tables: d.Space, Cache: d.Packs.Of(pod.Namespace)}
}

// BelongsTo reports whether a record is one of the object that a Pod's grant names. A policy allows a name, so an ID
// must not lead to the data of another object, nor to a directory that was copied from another namespace.
func BelongsTo(r records.Record, pod plan.Ref, kind records.Kind, name string) bool {
	return r.Object.Kind == kind && r.Object.Namespace == pod.Namespace && r.Object.Name == name
}

// Volume implements NodeStore on the shared volume.
type Volume struct {
	// Open opens the root of the shared volume. It may block indefinitely.
	Open func() (*beneath.Dir, error)
	// Threads limits the threads that are blocked on storage.
	Threads *deadline.Budget
	NodeDisk
}

// Series implements Store.
func (v Volume) Series(pod plan.Ref, kind records.Kind, id string) records.Series {
	namespace := storage.Dir{
		OpenRoot:     func() (*os.Root, error) { return v.openRoot(pod.Namespace) },
		Do:           func(ctx context.Context, call func() error) error { return v.call(ctx, pod, call) },
		RequireLinks: kind == records.KindWorkspace, // only a workspace has a lock
	}
	return v.series(namespace, pod, id)
}

// FreeBytes implements Store.
func (v Volume) FreeBytes(ctx context.Context, pod plan.Ref, id string) (int64, error) {
	var usage unix.Statfs_t
	err := v.call(ctx, pod, func() error {
		dir, err := v.openDir(storedir.Dir(pod.Namespace, id))
		if err != nil {
			return err
		}
		defer dir.Close()
		return os.NewSyscallError("fstatfs", unix.Fstatfs(dir.Fd(), &usage))
	})
	if err != nil { // an abandoned call may still write to usage
		return 0, err
	}
	return int64(usage.Bavail) * usage.Bsize, nil
}

// Whole implements NodeStore. A hung shared volume blocks at most one thread there.
func (v Volume) Whole() storage.Storage {
	return storage.Dir{
		OpenRoot: func() (*os.Root, error) { return v.openRoot(".") },
		Do: func(ctx context.Context, call func() error) error {
			return deadline.Call(ctx, v.Threads, nodeCallTimeout, call, deadline.Key{Name: "store of the node", Limit: 1, Shared: true})
		},
	}
}

// call runs one call of a Pod on the shared volume.
func (v Volume) call(ctx context.Context, pod plan.Ref, call func() error) error {
	ofNode := deadline.Key{Name: "store", Limit: maxHungCalls}
	ofPod := deadline.Key{Name: "store/" + pod.UID, Limit: maxCallsPerPod, Shared: true}
	err := deadline.Call(ctx, v.Threads, callTimeout, call, ofNode, ofPod)
	if errors.Is(err, deadline.ErrHung) || errors.Is(err, unix.EIO) || errors.Is(err, unix.ENOTCONN) {
		return storage.UnavailableError{Err: err}
	}
	return err
}

func (v Volume) openDir(name string) (*beneath.Dir, error) {
	volume, err := v.Open()
	if err != nil {
		return nil, err
	}
	defer volume.Close()
	dir, err := volume.Open(path.Join(storedir.Root, name))
	if err != nil {
		return nil, fmt.Errorf("opening a directory of the store: %w", err)
	}
	return dir, nil
}

func (v Volume) openRoot(name string) (*os.Root, error) {
	dir, err := v.openDir(name)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", dir.Fd()))
}
