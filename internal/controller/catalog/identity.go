package catalog

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// IDPrefix starts the ID of every directory of the objects with this kind and name. So one listing finds a workspace's
// earlier data, even if none of its records can be read.
func IDPrefix(kind records.Kind, name string) string {
	digest := sha256.Sum256(fmt.Append(nil, kind, " ", name))
	return fmt.Sprintf("%x-", digest[:8])
}

// PrefixOf returns the [IDPrefix] of an ID.
func PrefixOf(id string) string {
	digest, _, _ := strings.Cut(id, "-")
	return digest + "-"
}

// NewID returns the ID of the directory that an object gets unless it adopts one. It is the same after a crash.
func NewID(o client.Object) string {
	digest := sha256.Sum256([]byte(o.GetUID()))
	kind := KindOf(o)
	suffix := v1alpha1.StoreIDSuffix(v1alpha1.RetainedKind(kind), o.GetName(), accessOf(o))
	return fmt.Sprintf("%s%x%s", IDPrefix(kind, o.GetName()), digest[:8], suffix)
}

func accessOf(o client.Object) v1alpha1.Access {
	if s, isSummary := o.(*Summary); isSummary {
		return s.Owner.Access()
	}
	return access.Of(o)
}

// KindOf returns the kind of a Workspace, a MountSnapshot, or the [Summary] of one.
func KindOf(o client.Object) records.Kind {
	switch o := o.(type) {
	case *Summary:
		return records.Kind(o.Kind)
	case *v1alpha1.Workspace:
		return records.KindWorkspace
	}
	return records.KindSnapshot
}

// StoreID returns the ID of the directory of a Workspace or a MountSnapshot, or "" if its own status names none.
func StoreID(o client.Object) string {
	if w, isWorkspace := o.(*v1alpha1.Workspace); isWorkspace && w.Prepared() {
		return w.Status.StoreID
	}
	if s, isSnapshot := o.(*v1alpha1.MountSnapshot); isSnapshot && !s.HasRestoredStatus() {
		return s.Status.StoreID
	}
	return ""
}

// NamespaceIdentity is the UIDs of a namespace and of its cluster.
type NamespaceIdentity struct {
	// Cluster is the UID of the namespace kube-system. Unlike that of a CRD, it survives a reinstallation.
	Cluster string
	// UID is "" if the namespace does not exist.
	UID           string
	IsTerminating bool
}

// Contains reports whether an object was in this very namespace, and not in another of the same name.
func (n NamespaceIdentity) Contains(o records.Object) bool {
	return o.Cluster == n.Cluster && o.NamespaceUID == n.UID
}

// IsActive reports whether objects can be created in the namespace.
func (n NamespaceIdentity) IsActive() bool { return n.UID != "" && !n.IsTerminating }

// Identify reads a namespace, which need not exist.
func (c *Catalog) Identify(ctx context.Context, name string) (NamespaceIdentity, error) {
	if c.clusterUID.Load() == nil {
		var system corev1.Namespace
		if err := c.Reader.Get(ctx, client.ObjectKey{Name: metav1.NamespaceSystem}, &system); err != nil {
			return NamespaceIdentity{}, fmt.Errorf("getting the namespace that identifies the cluster: %w", err)
		}
		c.clusterUID.Store(new(string(system.UID)))
	}
	var namespace corev1.Namespace
	if err := c.Reader.Get(ctx, client.ObjectKey{Name: name}, &namespace); client.IgnoreNotFound(err) != nil {
		return NamespaceIdentity{}, fmt.Errorf("getting the namespace: %w", err)
	}
	return NamespaceIdentity{Cluster: *c.clusterUID.Load(), UID: string(namespace.UID), IsTerminating: namespace.DeletionTimestamp != nil}, nil
}

// IsGone asks the API server whether the object that a record names no longer exists. The record must have been read
// first: an object is older than its record, so a later read misses the object only if it is gone.
func (c *Catalog) IsGone(ctx context.Context, namespace string, o records.Object) (bool, error) {
	found := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: string(o.Kind)}}
	err := c.Reader.Get(ctx, client.ObjectKey{Namespace: namespace, Name: o.Name}, found)
	switch {
	case apierrors.IsNotFound(err), meta.IsNoMatchError(err):
		return true, nil
	case err != nil:
		return false, fmt.Errorf("getting the %s %s: %w", o.Kind, o.Name, err)
	}
	return string(found.UID) != o.UID, nil
}

// WithIdentity returns stored with the name, the UIDs, the owner and the TTL of a Workspace or a MountSnapshot.
func WithIdentity(stored records.Object, o client.Object, namespace NamespaceIdentity) records.Object {
	stored.Kind = KindOf(o)
	stored.Namespace = o.GetNamespace()
	stored.Name = o.GetName()
	stored.UID = string(o.GetUID())
	stored.NamespaceUID, stored.Cluster = namespace.UID, namespace.Cluster
	stored.ExpiresAt = time.Time{}
	if s, isSnapshot := o.(*v1alpha1.MountSnapshot); isSnapshot {
		stored.ExpiresAt = SnapshotExpiry(s)
	}
	return WithOwner(stored, access.Of(o))
}

// WithOwner returns stored with the user and the policy of a.
func WithOwner(stored records.Object, a v1alpha1.Access) records.Object {
	owner := v1alpha1.OwnerOf(a)
	stored.Owner, stored.OwnerIsAuthor = owner.User, owner.Author
	stored.Policy = owner.Policy
	return stored
}

// SnapshotExpiry returns the end of a snapshot's TTL in UTC, or the zero time for never.
func SnapshotExpiry(s *v1alpha1.MountSnapshot) time.Time {
	if s.Spec.TTLSeconds == 0 {
		return time.Time{}
	}
	return s.CreationTimestamp.Add(time.Duration(s.Spec.TTLSeconds) * time.Second).UTC()
}

// IdleExpiry returns the end of a workspace's idle TTL, or the zero time for never. The time before the object got its
// directory does not count, so a restored workspace gets its whole TTL. If head is the zero value, the result may be
// too early, but is never too late.
//
// A sandbox's $HOME expires once its workdir is gone. The result is then the end of the time that a restore has to
// bring both back.
func IdleExpiry(w *v1alpha1.Workspace, head records.Record) time.Time {
	if w.Spec.HomeOf != "" {
		return w.CreationTimestamp.Add(time.Minute)
	}
	if w.Spec.IdleTTL() == 0 {
		return time.Time{}
	}
	starts := []time.Time{w.CreationTimestamp.Time, head.AssignedAt, head.LastUsedAt()}
	if w.Status.LastUsedAt != nil {
		starts = append(starts, w.Status.LastUsedAt.Time)
	}
	return slices.MaxFunc(starts, time.Time.Compare).Add(w.Spec.IdleTTL())
}
