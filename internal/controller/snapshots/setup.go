// Package snapshots takes MountSnapshots. A snapshot is a copy of a workspace's checkpoint, so no node takes part:
//
//  1. It gets the ID of its directory in an annotation (snapshot.go).
//  2. If its MountPolicy allows its user to read the workspace, the checkpoint is selected (take.go).
//  3. It waits for its user's other snapshots (slots.go), and its directory is created. Under a limit on stored bytes,
//     it may take all of the room that the user's other directories leave.
//  4. The content is copied, and the result is written to the status. After a failure, the directory is purged.
//
// A snapshot that is restored from a backup adopts its directory instead (directory.go).
package snapshots

import (
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// Reconciler takes and deletes snapshots.
type Reconciler struct {
	*catalog.Catalog
	Retention *retention.Reconciler

	slots slots
}

// SetupWithManager registers the reconciler.
func (r *Reconciler) SetupWithManager(mgr ctrl.Manager) error {
	q := r.NewQueue("snapshots", records.KindSnapshot)
	b := q.Builder(mgr, workers.Count)
	r.Watch(b, q, records.KindSnapshot)
	return q.Complete(b, r)
}
