// Package retention retains and purges the directories of the store whose objects are gone
// (docs/design/store.md#retention). Such a directory is an orphan. Each of these steps is a commit, so that only one of
// two concurrent steps can succeed:
//
//   - An orphan is marked when a watch reports the deletion of its object (deletions.go), and is purged after the
//     retention (plan.go, purge.go). If the controller misses the deletion, the orphan is kept until a user purges it.
//     So is one whose namespace is deleted, and one whose Workspace uses another directory.
//   - A new object with the same name and owner adopts the orphan, in place of getting a new directory (adoption.go).
//   - A RetainedData shows each orphan, and takes the requests for it (retained_data.go).
//
// The unit of a reconcile is one directory (reconcile.go). A periodic sweep finds the orphans that no event has reported
// (sweep.go).
package retention

import (
	"context"
	"sync"
	"time"

	"k8s.io/client-go/util/workqueue"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
)

// Reconciler reconciles orphans. The name in its requests is the ID of a directory.
type Reconciler struct {
	*catalog.Catalog
	// Retention is how long the data of a deleted object is kept.
	Retention time.Duration
	// ReleaseNamespace contains the RetainedData that only administrators may see and decide on. If it is "", there is none.
	ReleaseNamespace string

	// deletions maps the request for a directory to the deletion that its head does not record yet.
	deletions sync.Map
	// scheduled maps the request for each orphan whose next reconcile is scheduled to the catalog.NamespaceIdentity that the
	// last reconcile has seen.
	scheduled sync.Map
}

// SetupWithManager registers the reconciler and the sweeps, and sets [catalog.Catalog.RequestRetention].
func (r *Reconciler) SetupWithManager(mgr ctrl.Manager) error {
	q := workers.NewQueue("retention", r.userOf, r.Workspaces, r.Snapshots)
	r.RequestRetention = func(namespace, id string) { q.Add(workers.Request(namespace, id)) }

	b := q.Builder(mgr, workers.Count)
	deleted := handler.Funcs{DeleteFunc: func(_ context.Context, e event.DeleteEvent, _ workqueue.TypedRateLimitingInterface[ctrl.Request]) {
		// An object that a new list merely lacks may have been lost, as by the restore of an old backup of the API server.
		s := e.Object.(*catalog.Summary)
		if e.DeleteStateUnknown {
			r.RequestRetention(s.Namespace, directoryOf(s))
		} else {
			r.NoteDeletion(s)
		}
	}}
	r.Workspaces.Watch(b, deleted)
	r.Snapshots.Watch(b, deleted)
	r.RetainedData.Watch(b, workers.Events(func(o client.Object, isInitial bool) {
		retained := o.(*v1alpha1.RetainedData)
		isRequest := v1alpha1.PurgeRequested(retained) || retained.AdoptInto() != ""
		if isRequest || !isInitial { // the first sweep covers the others
			r.RequestRetention(r.subjectOf(retained), retained.Data.StoreID)
		}
	}))
	if err := q.Complete(b, r); err != nil {
		return err
	}
	return r.setUpSweeps(mgr, q)
}

// userOf returns the owner of a directory if that is known without a read, so that one user's many deletions delay no
// other user's.
func (r *Reconciler) userOf(req ctrl.Request) string {
	if deleted := r.deletionOf(req); deleted != nil {
		return deleted.Owner.User
	}
	if shown := r.retainedDataOf(req); len(shown) > 0 {
		return shown[0].Data.Owner.User
	}
	return ""
}
