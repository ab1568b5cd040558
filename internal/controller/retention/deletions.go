package retention

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
)

// deletion is a Workspace or a MountSnapshot whose deletion a watch has reported.
type deletion struct {
	*catalog.Summary
	seenAt time.Time
}

// NoteDeletion starts the retention of an object's directory, or its purge if the object has asked for that.
func (r *Reconciler) NoteDeletion(s *catalog.Summary) {
	id := directoryOf(s)
	r.deletions.Store(workers.Request(s.Namespace, id), &deletion{Summary: s, seenAt: r.Clock.Now()})
	r.RequestRetention(s.Namespace, id)
}

// directoryOf returns the ID of an object's directory, or of the one that it may have created without a status.
func directoryOf(s *catalog.Summary) string { return cmp.Or(s.StoreID, catalog.NewID(s)) }

// deletionOf returns the deletion that may concern a directory, or nil.
func (r *Reconciler) deletionOf(req ctrl.Request) *deletion {
	found, _ := r.deletions.Load(req)
	deleted, _ := found.(*deletion)
	return deleted
}

// concerns reports whether d, which may be nil, is the deletion of a directory's object. If the store or the API server
// was restored from a backup, the head names another UID, and only the status relates the two.
func (d *deletion) concerns(dir catalog.Directory) bool {
	if d == nil {
		return false
	}
	return dir.BelongsTo(d) || d.StoreID == dir.ID
}

// requestsPurge reports whether d, which may be nil, is the deletion of the head's very object, and asks for a purge.
func (d *deletion) requestsPurge(dir catalog.Directory) bool {
	return d != nil && d.PurgeRequested && dir.BelongsTo(d)
}

// passToNamesakes passes the deletion of an object whose status names no directory to all directories of its name. The
// object may have adopted one of them just before, or have postponed a purge by waiting for one.
func (r *Reconciler) passToNamesakes(ctx context.Context, req ctrl.Request, d *deletion) error {
	if d == nil || d.StoreID != "" || req.Name != directoryOf(d.Summary) {
		return nil
	}
	ids, err := r.ListByPrefix(ctx, req.Namespace, catalog.PrefixOf(req.Name))
	if err != nil {
		return err
	}
	for _, id := range ids {
		if id != req.Name {
			r.deletions.LoadOrStore(workers.Request(req.Namespace, id), d)
			r.RequestRetention(req.Namespace, id)
		}
	}
	return nil
}

// wentWithItsCRD reports whether an object was deleted together with its CRD, which shows nothing about its data.
func (r *Reconciler) wentWithItsCRD(ctx context.Context, o client.Object) (bool, error) {
	name := strings.ToLower(string(catalog.KindOf(o))) + "s." + v1alpha1.GroupVersion.Group
	crd := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: "apiextensions.k8s.io/v1", Kind: "CustomResourceDefinition"}}
	err := r.Reader.Get(ctx, client.ObjectKey{Name: name}, crd)
	if client.IgnoreNotFound(err) != nil {
		return false, fmt.Errorf("getting the CRD: %w", err)
	}
	isMissing := err != nil
	isReinstalled := crd.CreationTimestamp.After(o.GetCreationTimestamp().Time)
	return isMissing || isReinstalled || crd.DeletionTimestamp != nil, nil
}
