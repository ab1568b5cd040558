package snapshots

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file says whose a directory is: it has the IDs, and converts between an object and its records.Object.

// idPrefix starts the ID of every directory of the objects with this kind and name. So a listing finds a workspace's
// older data without an index, and even if none of its records can be read.
func idPrefix(kind records.Kind, name string) string {
	digest := sha256.Sum256(fmt.Append(nil, kind, " ", name))
	return fmt.Sprintf("%x-", digest[:8])
}

// newID returns the ID of the directory that an object gets unless it adopts one. It is the same after a crash.
func newID(o client.Object) string {
	digest := sha256.Sum256([]byte(o.GetUID()))
	return fmt.Sprintf("%s%x", idPrefix(kindOf(o), o.GetName()), digest[:8])
}

func kindOf(o client.Object) records.Kind {
	if _, isWorkspace := o.(*v1alpha1.Workspace); isWorkspace {
		return records.KindWorkspace
	}
	return records.KindSnapshot
}

// storeIDOf returns the ID of an object's directory, or "" if its own status has none.
func storeIDOf(o client.Object) string {
	if w, isWorkspace := o.(*v1alpha1.Workspace); isWorkspace && w.Prepared() {
		return w.Status.StoreID
	}
	if s, isSnapshot := o.(*v1alpha1.MountSnapshot); isSnapshot && !s.HasRestoredStatus() {
		return s.Status.StoreID
	}
	return ""
}

// place identifies the namespace that has a name now.
type place struct {
	// cluster is the UID of the namespace kube-system. Unlike that of a CRD, it survives a reinstallation.
	cluster string
	// namespaceUID is "" if there is no such namespace.
	namespaceUID  string
	isTerminating bool
}

// has reports whether an object was in this very namespace.
func (p place) has(o records.Object) bool {
	return o.Cluster == p.cluster && o.NamespaceUID == p.namespaceUID
}

// isUsable reports whether objects can be created in the namespace.
func (p place) isUsable() bool { return p.namespaceUID != "" && !p.isTerminating }

// locate reads a namespace, which need not exist.
func (r *shared) locate(ctx context.Context, name string) (place, error) {
	if r.clusterID.Load() == nil {
		var system corev1.Namespace
		if err := r.reader.Get(ctx, client.ObjectKey{Name: metav1.NamespaceSystem}, &system); err != nil {
			return place{}, fmt.Errorf("getting the namespace that identifies the cluster: %w", err)
		}
		r.clusterID.Store(new(string(system.UID)))
	}
	var namespace corev1.Namespace
	if err := r.reader.Get(ctx, client.ObjectKey{Name: name}, &namespace); client.IgnoreNotFound(err) != nil {
		return place{}, fmt.Errorf("getting the namespace: %w", err)
	}
	return place{cluster: *r.clusterID.Load(), namespaceUID: string(namespace.UID), isTerminating: namespace.DeletionTimestamp != nil}, nil
}

// isGone asks the API server whether an object no longer exists. Its record must have been read before: an object
// precedes its record, so a later read lacks it only if it is gone.
func (c cluster) isGone(ctx context.Context, namespace string, o records.Object) (bool, error) {
	found := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: string(o.Kind)}}
	err := c.reader.Get(ctx, client.ObjectKey{Namespace: namespace, Name: o.Name}, found)
	switch {
	case apierrors.IsNotFound(err), meta.IsNoMatchError(err):
		return true, nil
	case err != nil:
		return false, fmt.Errorf("getting the %s %s: %w", o.Kind, o.Name, err)
	}
	return string(found.UID) != o.UID, nil
}

// withIdentity returns stored as the record of o, a snapshot or a workspace in the namespace here.
func withIdentity(stored records.Object, o client.Object, here place) records.Object {
	stored.Kind = kindOf(o)
	stored.Namespace = o.GetNamespace()
	stored.Name = o.GetName()
	stored.UID = string(o.GetUID())
	stored.NamespaceUID, stored.Cluster = here.namespaceUID, here.cluster
	stored.ExpiresAt = time.Time{}
	if s, isSnapshot := o.(*v1alpha1.MountSnapshot); isSnapshot {
		stored.ExpiresAt = expiryOf(s).UTC()
	}
	return withOwner(stored, access.Of(o))
}

func withOwner(stored records.Object, a v1alpha1.Access) records.Object {
	owner := v1alpha1.OwnerOf(a)
	stored.Owner, stored.OwnerIsAuthor = owner.User, owner.Author
	stored.Policy = owner.Policy
	return stored
}

func ownerOf(stored records.Object) v1alpha1.RetainedOwner {
	return v1alpha1.RetainedOwner{User: stored.Owner, Author: stored.OwnerIsAuthor, Policy: stored.Policy}
}

// expiryOf returns the end of a snapshot's TTL, or the zero time if it has none.
func expiryOf(s *v1alpha1.MountSnapshot) time.Time {
	if s.Spec.TTLSeconds == 0 {
		return time.Time{}
	}
	return s.CreationTimestamp.Add(time.Duration(s.Spec.TTLSeconds) * time.Second)
}

// describeSnapshot returns what the first record says about a snapshot's content. Its copy must have been selected.
func describeSnapshot(s *v1alpha1.MountSnapshot) records.Object {
	entry := entryOf(s)
	return records.Object{Size: entry.Size, Temporary: s.Spec.Temporary, Origin: records.Origin{Base: entry.Base(), Secret: entry.Secret}}
}

// describeWorkspace returns what the first record says about a workspace's content. Its status must have its base and
// its size.
func describeWorkspace(w *v1alpha1.Workspace) records.Object {
	entry := v1alpha1.Mount{}.Resume(w)
	origin := records.Origin{
		Base: entry.Base(), Branch: entry.Branch, Revision: w.Spec.Revision, Secret: entry.Secret,
		Snapshot: w.Status.Snapshot.Ref, SnapshotIsShared: w.Status.Snapshot.Shared,
	}
	if base := w.Status.Base; w.Spec.Snapshot != nil && base.Git != nil {
		origin.Secret = base.Git.SecretName // the entry may have that of spec.snapshot
	}
	return records.Object{Size: entry.Size, Origin: origin}
}

// withSettings returns the record of a prepared workspace with the parts of its spec that can change.
func withSettings(stored records.Object, w *v1alpha1.Workspace) records.Object {
	stored.Size = max(stored.Size, w.Status.Size.Value())
	if git := w.Spec.Git; git != nil {
		stored.Origin.Base.Source = git.URL
		stored.Origin.Secret = git.SecretName
	}
	return withOwner(stored, w.Spec.Access)
}

// retainedSpec returns the base and the size that a workspace had in its spec.
func retainedSpec(stored records.Object) *v1alpha1.RetainedWorkspaceSpec {
	spec := &v1alpha1.RetainedWorkspaceSpec{Revision: stored.Origin.Revision, Size: resource.NewQuantity(stored.Size, resource.BinarySI)}
	if ref, err := grant.ParseObjectRef(stored.Origin.Snapshot); err == nil {
		spec.Snapshot = &v1alpha1.SnapshotSource{Name: ref.Name}
		return spec
	}
	base := v1alpha1.BaseOf(stored.Origin.Base, stored.Origin.Secret)
	spec.Git, spec.Image = base.Git, base.Image
	if spec.Git != nil {
		spec.Git.Branch = stored.Origin.Branch
	}
	return spec
}

// describeOrigin names a base for a user.
func describeOrigin(origin records.Origin) string {
	if ref, err := grant.ParseObjectRef(origin.Snapshot); err == nil {
		return "the snapshot " + ref.Name
	}
	if origin.Base.Kind == grant.KindGit { // with the whole commit, which a spec needs
		return origin.Base.Source + "@" + origin.Base.Revision
	}
	return origin.Base.String()
}

// setWorkspaceContent sets what the status of a workspace says about its base and its size, from the head alone.
func setWorkspaceContent(status *v1alpha1.WorkspaceStatus, head records.Record) {
	origin := head.Object.Origin
	status.Size = resource.NewQuantity(head.Object.Size, resource.BinarySI)
	status.Base = v1alpha1.BaseOf(origin.Base, origin.Secret)
	if origin.Snapshot != "" {
		status.Snapshot = v1alpha1.BaseSnapshot{Ref: origin.Snapshot, Bytes: pack.TotalSize(head.Snapshot.Packs), DiskBytes: head.Snapshot.DiskBytes, Shared: origin.SnapshotIsShared}
	}
	setGitBase(status, head)
}

// setSnapshotContent sets what the status of a stored snapshot says about its content, from the head alone.
func setSnapshotContent(s *v1alpha1.MountSnapshot, head records.Record) {
	origin := head.Object.Origin
	base := cmp.Or(head.Base, origin.Base) // only the agent knows the digest of an image
	s.Status.Base = snapshotBase(grant.SnapshotStatus{Base: base, BaseIsStored: head.Git.Exists()}, origin.Secret)
	s.Status.DiskBytes = head.Newest().DiskBytes
	if head.Object.Size > 0 {
		s.Status.CopySize = resource.NewQuantity(head.Object.Size, resource.BinarySI)
	}
	setFile(s, head.Newest().Root.String(), pack.TotalSize(head.AllPacks()))
}
