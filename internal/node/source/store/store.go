// Package store is the agent's access to the store, where workspaces and snapshots are kept: a directory of the shared
// volume, laid out as package storedir says. The volume can hang, so every call has a timeout, and the threads that
// stay blocked are limited.
package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	// callTimeout limits one call on the shared volume. A sync is the longest.
	callTimeout = 2 * time.Minute
	// maxHungCalls limits the threads that can be left blocked on the shared volume.
	maxHungCalls = 128
	// maxCallsPerPod is the share of one Pod. It needs a limit of its own, because a canceled call counts until it returns.
	maxCallsPerPod = 8
)

// ErrDamaged marks the refusal of stored content that will not get better with a retry.
var ErrDamaged = errors.New("the stored content is damaged")

// Store gives a Pod's mounts the directories of its namespace, and no others.
type Store interface {
	// Dir returns the directory of the snapshot or workspace with this UID. With the UID "", it returns the directory
	// of the namespace. Calls on the result end when ctx is canceled, and count against the Pod's limit.
	Dir(ctx context.Context, pod plan.Ref, uid string) generations.Dir
}

// Volume implements Store on the shared volume.
type Volume struct {
	// Open opens the root of the shared volume. It may block indefinitely.
	Open func() (*beneath.Dir, error)
	// Threads limits the threads that are blocked on storage.
	Threads *deadline.Budget
}

// Dir implements Store.
func (v Volume) Dir(ctx context.Context, pod plan.Ref, uid string) generations.Dir {
	limits := []deadline.Key{
		{Name: "store", Limit: maxHungCalls},
		{Name: "store/" + pod.UID, Limit: maxCallsPerPod, Shared: true},
	}
	return generations.Dir{
		OpenRoot: func() (*os.Root, error) { return v.openRoot(storedir.Dir(pod.Namespace, uid)) },
		Do: func(call func() error) error {
			_, err := deadline.Do(ctx, v.Threads, callTimeout, func() (struct{}, error) { return struct{}{}, call() }, nil, limits...)
			return err
		},
	}
}

func (v Volume) openRoot(name string) (*os.Root, error) {
	volume, err := v.Open()
	if err != nil {
		return nil, err
	}
	defer volume.Close()
	dir, err := volume.Open(path.Join(storedir.Root, name))
	if err != nil {
		return nil, fmt.Errorf("opening a directory of the store: %w", err)
	}
	defer dir.Close()
	return os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", dir.Fd()))
}
