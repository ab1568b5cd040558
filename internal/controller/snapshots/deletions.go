package snapshots

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// deletion describes a snapshot or a workspace whose deletion a watch has reported.
type deletion struct {
	uid               string
	createdAt, seenAt time.Time
	// purge is true if its user has asked for that.
	purge bool
	// isDependent is true for a snapshot with an owner reference.
	isDependent bool
	// expiresAt is the end of a snapshot's TTL, which may have changed since its record was written.
	expiresAt time.Time
}

// deletionsByKey has each deletion under the UID of its object, and under its status.storeID.
type deletionsByKey map[string]deletion

// of returns the deletion of a directory's object.
func (d deletionsByKey) of(dir directory) (deletion, bool) {
	if found, exists := d[dir.object.UID]; exists {
		return found, true
	}
	// The record has another UID if the store or the API server was restored from a backup.
	found, exists := d[dir.id]
	found.purge = false
	return found, exists
}

// deletions holds what a sweep has yet to record in the store. If the controller dies before that, the directories
// are kept until they are adopted or purged on request. The zero value is empty.
type deletions struct {
	mu          sync.Mutex // guards byNamespace
	byNamespace map[string]deletionsByKey
}

func (d *deletions) add(o client.Object, now time.Time) {
	seen := deletion{
		uid: string(o.GetUID()), createdAt: o.GetCreationTimestamp().Time, seenAt: now, purge: v1alpha1.PurgeRequested(o),
		isDependent: kindOf(o) == records.KindSnapshot && len(o.GetOwnerReferences()) > 0,
	}
	if s, isSnapshot := o.(*v1alpha1.MountSnapshot); isSnapshot {
		seen.expiresAt = expiryOf(s).UTC()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byNamespace == nil {
		d.byNamespace = map[string]deletionsByKey{}
	}
	if d.byNamespace[o.GetNamespace()] == nil {
		d.byNamespace[o.GetNamespace()] = deletionsByKey{}
	}
	d.byNamespace[o.GetNamespace()][seen.uid] = seen
	if id := storeIDOf(o); id != "" {
		d.byNamespace[o.GetNamespace()][id] = seen
	}
}

// in returns a copy of the deletions in a namespace.
func (d *deletions) in(namespace string) deletionsByKey {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.byNamespace[namespace])
}

// of returns the deletion of a directory's object.
func (d *deletions) of(dir directory) (deletion, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.byNamespace[dir.namespace].of(dir)
}

// remove forgets deletions that a sweep has recorded.
func (d *deletions) remove(namespace string, recorded deletionsByKey) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.byNamespace[namespace], func(key string, seen deletion) bool { return recorded[key].uid == seen.uid })
	if len(d.byNamespace[namespace]) == 0 {
		delete(d.byNamespace, namespace)
	}
}

// wentWithItsCRD reports whether an object was deleted together with its CRD, which says nothing about its data.
func (c cluster) wentWithItsCRD(ctx context.Context, kind records.Kind, seen deletion) (bool, error) {
	resource := "mountsnapshots"
	if kind == records.KindWorkspace {
		resource = "workspaces"
	}
	crd := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: "apiextensions.k8s.io/v1", Kind: "CustomResourceDefinition"}}
	err := c.reader.Get(ctx, client.ObjectKey{Name: resource + "." + v1alpha1.GroupVersion.Group}, crd)
	if client.IgnoreNotFound(err) != nil {
		return false, fmt.Errorf("getting the CRD: %w", err)
	}
	isMissing := err != nil
	isReinstalled := crd.CreationTimestamp.After(seen.createdAt)
	return isMissing || isReinstalled || crd.DeletionTimestamp != nil, nil
}
