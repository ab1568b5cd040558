// Package catalog relates the directories of the store to the Workspaces and MountSnapshots that own them. It is the
// foundation of the workspace controller, the only controller that uses the store. These packages build on it:
//
//   - workspaces prepares Workspaces, reports on them, and passes their requests on.
//   - snapshots takes MountSnapshots.
//   - retention looks after the directories whose objects are gone, and lets new objects adopt them.
//   - checks reads all stored data, to find damage.
//
// Every step can be repeated, so the controller may be killed at any point. It then forgets only the deletions that it
// has yet to record, whose data is kept until a user purges it.
//
// The informers keep only a [Summary] of each object, and mainly trigger reconciles. A decision that is final is based
// on a read from the API server and on the head, which is the newest record in the store. No head is cached.
package catalog

import (
	"log/slog"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"k8s.io/client-go/tools/record"
	"k8s.io/utils/clock"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/controller/storesource"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// Catalog is the reconcilers' access to the API server and to the store. It is safe for concurrent use.
type Catalog struct {
	// Names are the keys of the annotations and of the gateway label.
	Names grant.Names
	// Reader reads from the API server, without a cache.
	Reader client.Reader
	Writer client.Client
	Store  storesource.Source
	// StoreName identifies the store, and StoreSameAs is an earlier name of the same one. Either may be "".
	StoreName, StoreSameAs string
	// StoreGeneration is raised by an administrator who has replaced the store (docs/design/store.md#a-replaced-store).
	StoreGeneration int64

	// NamespaceStored is how many bytes all authors of a namespace may store together.
	NamespaceStored int64
	// GitCheckoutSize is how many bytes a workspace is charged for a Git base that is not stored yet.
	GitCheckoutSize int64

	AuditLog *slog.Logger
	Events   record.EventRecorder // nil emits none
	Clock    clock.PassiveClock

	Informers
	// RequestRetention asks package retention to reconcile a directory. That package sets it.
	RequestRetention func(namespace, id string)
	// RequestWorkspace asks package workspaces to reconcile a Workspace. That package sets it.
	RequestWorkspace func(ctrl.Request)
	// IndexMemory is shared by the snapshots, checks, rewinds and drops that the controller carries out itself.
	IndexMemory indexmemory.Budget
	// MergeSlots limits the large merges of snapshots and promotions, each of which may take a quarter of the default memory
	// limit. nil means no limit.
	MergeSlots *semaphore.Weighted

	clusterUID atomic.Pointer[string]
	// pendingCommits maps the path of a directory to the number of its last record whose commit had no clear result.
	pendingCommits sync.Map
	// ledgers maps the name of a namespace to its *ledger.
	ledgers    sync.Map
	pinChanges pinChanges
}

// Series returns the records of a directory.
func (c *Catalog) Series(namespace, id string) records.Series {
	dir := storedir.Dir(namespace, id)
	return records.Series{Storage: c.Store.StorageFor(dir), Dir: dir, Tables: c.Store.Tables()}
}

// SeriesOf returns the records of a Workspace or a MountSnapshot whose status names its directory.
func (c *Catalog) SeriesOf(o client.Object) records.Series {
	return c.Series(o.GetNamespace(), StoreID(o))
}
