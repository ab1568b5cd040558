package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// A mirror is the RetainedData that shows a directory. It is derived from the store, and only its annotations are
// input. They count only on the mirror that the store calls for, so one that is outdated or forged requests nothing.

// unknown fills the required fields of a mirror whose records cannot be read.
const unknown = "unknown"

// subjectOf returns the namespace of the store that a RetainedData is about.
func (r *shared) subjectOf(mirror *v1alpha1.RetainedData) string {
	if mirror.Namespace == r.releaseNamespace {
		return cmp.Or(mirror.Data.Namespace, mirror.Namespace)
	}
	return mirror.Namespace
}

// cachedMirrors returns the RetainedData about a namespace. Those in one that is not served may be another release's.
func (r *retentionReconciler) cachedMirrors(ctx context.Context, namespace string) (map[client.ObjectKey]*v1alpha1.RetainedData, error) {
	var places []string
	if r.releaseNamespace != "" {
		places = append(places, r.releaseNamespace)
	}
	if r.isServed(namespace) {
		places = append(places, namespace)
	}
	mirrors := map[client.ObjectKey]*v1alpha1.RetainedData{}
	for _, in := range places {
		var list v1alpha1.RetainedDataList
		if err := r.cache.List(ctx, &list, client.InNamespace(in), client.UnsafeDisableDeepCopy); err != nil {
			return nil, fmt.Errorf("listing the RetainedData: %w", err)
		}
		for i := range list.Items {
			if mirror := &list.Items[i]; r.subjectOf(mirror) == namespace {
				mirrors[client.ObjectKeyFromObject(mirror)] = mirror
			}
		}
	}
	return mirrors, nil
}

// mirrorOf returns the RetainedData that shows a directory without an object, or nil if none does.
func (s *sweep) mirrorOf(dir directory) *v1alpha1.RetainedData {
	isRetained := dir.state == dirFilled && !dir.object.Temporary
	if !isRetained && dir.state != dirUnreadable {
		return nil
	}
	data := describeRetained(dir)
	data.PurgeAt = optionalTime(s.purgeAt(dir))
	in := s.releaseNamespace
	switch {
	case dir.state == dirUnreadable:
		data.Reason = v1alpha1.RetainedUnreadable
	case dir.object.Cluster != s.here.cluster:
		data.Reason = v1alpha1.RetainedOtherCluster
	case !s.here.isUsable():
		data.Reason = v1alpha1.RetainedNamespaceGone
	case !s.here.has(dir.object):
		data.Reason = v1alpha1.RetainedOtherNamespace
	case s.isServed(s.namespace):
		in = s.namespace
	}
	if in == "" {
		return nil
	}
	return v1alpha1.NewRetainedData(in, data)
}

// describeRetained returns what a mirror in the directory's own namespace says, apart from the time of its purge.
func describeRetained(dir directory) v1alpha1.RetainedDirectory {
	stored := dir.object
	data := v1alpha1.RetainedDirectory{
		Kind:      v1alpha1.RetainedKind(cmp.Or(stored.Kind, records.KindWorkspace)),
		Namespace: dir.namespace, NamespaceUID: types.UID(stored.NamespaceUID), Name: cmp.Or(stored.Name, unknown), StoreID: dir.id,
		Owner: ownerOf(stored), Bytes: dir.bytes, Reason: v1alpha1.RetainedDeleted, DeletedAt: optionalTime(dir.deletedAt),
	}
	data.Owner.Policy = cmp.Or(data.Owner.Policy, unknown)
	if dir.deletedAt.IsZero() {
		data.Reason = v1alpha1.RetainedObjectMissing
	}
	if dir.state == dirUnreadable {
		return data
	}
	data.Base = describeOrigin(stored.Origin)
	if stored.Kind == records.KindWorkspace {
		data.Workspace = retainedSpec(stored)
		if dir.keep != defaultKeep() {
			data.Workspace.History = historyOf(dir.keep)
		}
	}
	return data
}

// optionalTime returns a time as the API server stores it, or nil for the zero time.
func optionalTime(t time.Time) *metav1.Time {
	if t.IsZero() {
		return nil
	}
	return new(metav1.NewTime(t).Rfc3339Copy())
}

// existingMirror returns the RetainedData in the cache that represents a directory, or nil.
func (s *sweep) existingMirror(dir directory) *v1alpha1.RetainedData {
	desired := s.mirrorOf(dir)
	if desired == nil {
		return nil
	}
	existing := s.mirrors[client.ObjectKeyFromObject(desired)]
	if existing == nil || !showsSameData(existing, desired) {
		return nil
	}
	return existing
}

// showsSameData reports whether a request that was made on one mirror may apply to another. Admission has checked it
// against the owner.
func showsSameData(a, b *v1alpha1.RetainedData) bool {
	hasSameOwner := a.Data.Owner == b.Data.Owner && a.Data.NamespaceUID == b.Data.NamespaceUID
	// A request to purge damaged data must not outlast its repair.
	isEquallyReadable := (a.Data.Reason == v1alpha1.RetainedUnreadable) == (b.Data.Reason == v1alpha1.RetainedUnreadable)
	return hasSameOwner && isEquallyReadable
}

// requestsPurge accepts a nil mirror.
func requestsPurge(mirror *v1alpha1.RetainedData) bool {
	return mirror != nil && v1alpha1.PurgeRequested(mirror)
}

// allowsAdoption reports whether an administrator has given a directory to the present namespace. Only they can write
// in the release's namespace, and the permission names the UID, so it is void for any later namespace.
func (s *sweep) allowsAdoption(mirror *v1alpha1.RetainedData, dir directory) bool {
	if mirror == nil || mirror.Namespace != s.releaseNamespace {
		return false
	}
	needsPermission := dir.state == dirFilled && !s.here.has(dir.object)
	return needsPermission && s.here.isUsable() && string(mirror.AdoptInto()) == s.here.namespaceUID
}

// writeMirrors makes the RetainedData about a namespace equal to desired. It keeps those of the IDs in unread.
func (s *sweep) writeMirrors(ctx context.Context, desired []*v1alpha1.RetainedData, unread map[string]bool) error {
	var errs []error
	isDesired := map[client.ObjectKey]bool{}
	for _, mirror := range desired {
		key := client.ObjectKeyFromObject(mirror)
		existing := s.mirrors[key]
		// One that shows other data is deleted with its requests, and that event has it created again.
		isDesired[key] = existing == nil || showsSameData(existing, mirror)
		if isDesired[key] {
			errs = append(errs, s.writeMirror(ctx, mirror, existing))
		}
	}
	for key, existing := range s.mirrors {
		if isDesired[key] || unread[existing.Data.StoreID] {
			continue
		}
		err := s.writer.Delete(ctx, existing.DeepCopy(), client.Preconditions{UID: &existing.UID})
		if client.IgnoreNotFound(err) != nil {
			errs = append(errs, fmt.Errorf("deleting the RetainedData %s: %w", key, err))
		}
	}
	return errors.Join(errs...)
}

// writeMirror creates a RetainedData if existing is nil, and otherwise updates it. If the cache is behind, an event follows.
func (s *sweep) writeMirror(ctx context.Context, desired, existing *v1alpha1.RetainedData) (err error) {
	switch {
	case existing == nil:
		err = s.writer.Create(ctx, desired)
	case !equality.Semantic.DeepEqual(existing.Data, desired.Data):
		next := existing.DeepCopy()
		next.Data = desired.Data
		err = s.writer.Patch(ctx, next, client.MergeFromWithOptions(existing, client.MergeFromWithOptimisticLock{}))
	}
	if client.IgnoreNotFound(err) != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("writing the RetainedData %s: %w", client.ObjectKeyFromObject(desired), err)
	}
	return nil
}
