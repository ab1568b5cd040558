package store

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
)

// Bucket implements NodeStore with the store proxy, which limits the calls of each Pod.
type Bucket struct {
	// Socket is the path of the store proxy's socket.
	Socket string
	NodeDisk
}

// Series implements Store.
func (b Bucket) Series(pod plan.Ref, _ records.Kind, id string) records.Series {
	namespace := proxy.Client{Socket: b.Socket, Dir: pod.Namespace, Caller: pod.UID, Timeout: callTimeout}
	return b.series(namespace, pod, id)
}

// FreeBytes implements Store. A bucket reports no free space.
func (Bucket) FreeBytes(context.Context, plan.Ref, string) (int64, error) {
	return 0, errors.ErrUnsupported
}

// Whole implements NodeStore.
func (b Bucket) Whole() storage.Storage {
	return proxy.Client{Socket: b.Socket, Dir: ".", Caller: "node", Timeout: nodeCallTimeout}
}
