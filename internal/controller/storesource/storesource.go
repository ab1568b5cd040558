// Package storesource opens the store, on the shared volume or in a bucket, for the workspace controller and the export
// server.
package storesource

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
	"github.com/datalayer/node-mounts/internal/store/table"
)

const (
	// CallTimeout limits one call on the store.
	CallTimeout = 20 * time.Second
	// namespaceListFactor multiplies CallTimeout for the listing of a whole namespace in a bucket, which takes one
	// request after another for each 1,000 directories. The store proxy still fails it early if the bucket is away.
	namespaceListFactor = 15
	// MaxVolumeCalls is the number of threads that a hung shared volume can block, for each Volume.
	MaxVolumeCalls = 8

	// rootMode keeps the store from other Pods that mount the shared volume.
	rootMode = 0o700
)

// Source provides the store.
type Source interface {
	// StorageFor returns the whole storage, for calls that concern one of its directories. Each call has a timeout.
	// Concurrent calls beyond a limit for that directory wait.
	StorageFor(dir string) storage.Storage
	// Tables is the records.Series.Tables of its directories.
	Tables() table.Space
}

// Bucket is the store in a bucket. No call on it blocks a thread, so there is no limit for all directories together.
type Bucket struct {
	// Socket is the path of the store proxy's socket.
	Socket string
	// TempDir, unless it is "", is where a reader keeps what it has fetched, which saves it most of its round trips.
	TempDir string
}

// Tables implements Source.
func (b Bucket) Tables() table.Space { return table.Space{Dir: b.TempDir} }

// StorageFor implements Source.
func (b Bucket) StorageFor(dir string) storage.Storage {
	return bucketStorage{proxy.Client{Socket: b.Socket, Dir: ".", Caller: dir, Timeout: CallTimeout}}
}

// bucketStorage gives the listing of a namespace more time than other calls.
type bucketStorage struct{ proxy.Client }

func (s bucketStorage) List(ctx context.Context, dir string) ([]storage.Entry, error) {
	client := s.Client
	if isNamespace := !strings.ContainsAny(dir, "./"); isNamespace {
		client.Timeout *= namespaceListFactor
	}
	return client.List(ctx, dir)
}

// Volume is the store on the shared volume, which may hang.
type Volume struct {
	// Root is where storedir.Root of the shared volume is mounted.
	Root string
	// Timeout limits one call.
	Timeout time.Duration

	budget    deadline.Budget
	isPrivate atomic.Bool // the root has rootMode
}

// Tables implements Source. They are on the heap.
func (v *Volume) Tables() table.Space { return table.Space{} }

// StorageFor implements Source. One directory that hangs blocks only one thread.
func (v *Volume) StorageFor(dir string) storage.Storage {
	keys := []deadline.Key{{Name: dir, Limit: 1, Shared: true}, {Name: "the store", Limit: MaxVolumeCalls, Shared: true}}
	return storage.Dir{OpenRoot: v.openRoot, Do: func(ctx context.Context, call func() error) error {
		return deadline.Call(ctx, &v.budget, v.Timeout, call, keys...)
	}}
}

// openRoot never returns fs.ErrNotExist. That would make the store look empty, and workspaces would start without
// their retained data.
func (v *Volume) openRoot() (*os.Root, error) {
	root, err := os.OpenRoot(v.Root)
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
