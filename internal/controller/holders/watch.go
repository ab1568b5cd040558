package holders

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

const claimKind = "PersistentVolumeClaim"

// addInformers watches holders, Warning events and claims. Holders are indexed like tenants, and events by the
// UID of their object.
func (s *shared) addInformers() (err error) {
	core := corev1.SchemeGroupVersion
	s.holders, err = s.Cache.Add(informers.Resource{
		Name: core.WithResource("pods"), Example: &corev1.Pod{}, LabelSelector: holder.Label, Transform: stripHolder, Index: indexHolder,
	})
	if err != nil {
		return fmt.Errorf("watching holders: %w", err)
	}
	s.warnings, err = s.Cache.Add(informers.Resource{
		Name: core.WithResource("events"), Example: &corev1.Event{}, FieldSelector: "type=" + corev1.EventTypeWarning, Transform: stripWarning, Index: indexWarning,
	})
	if err != nil {
		return fmt.Errorf("watching Events: %w", err)
	}
	if !slices.Contains(s.EnabledKinds, grant.KindVolume) {
		return nil
	}
	s.claims, err = s.Cache.Add(informers.Resource{
		Name: core.WithResource("persistentvolumeclaims"), Example: &corev1.PersistentVolumeClaim{}, Transform: stripClaim,
	})
	if err != nil {
		return fmt.Errorf("watching PersistentVolumeClaims: %w", err)
	}
	return nil
}

func identity(m metav1.ObjectMeta) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Namespace: m.Namespace, Name: m.Name, UID: m.UID, ResourceVersion: m.ResourceVersion,
		CreationTimestamp: m.CreationTimestamp, DeletionTimestamp: m.DeletionTimestamp,
	}
}

func stripHolder(o any) (any, error) {
	p, ok := o.(*corev1.Pod)
	if !ok {
		return o, nil
	}
	if !podinfo.IsHolder(p) { // anyone may be able to set the label
		return &corev1.Pod{ObjectMeta: identity(p.ObjectMeta)}, nil
	}
	p.ManagedFields, p.OwnerReferences = nil, nil
	p.Spec = corev1.PodSpec{NodeName: p.Spec.NodeName, Volumes: p.Spec.Volumes, Containers: p.Spec.Containers}
	for i, c := range p.Spec.Containers {
		p.Spec.Containers[i] = corev1.Container{Name: c.Name, Image: c.Image, VolumeMounts: c.VolumeMounts}
	}
	return p, nil
}

func indexHolder(o client.Object) []string {
	p := o.(*corev1.Pod)
	if !podinfo.IsHolder(p) {
		return nil
	}
	h := podinfo.ReadHolder(p)
	values := []string{h.KeyID, h.Source, nodeIndex(p.Spec.NodeName), accountIndex(p.Labels[holder.UserLabel]), accountIndex(p.Labels[holder.PodLabel])}
	if source := h.DigestSource(); source != "" {
		values = append(values, digestIndex(p.Spec.NodeName, source))
	}
	return values
}

// nodeIndex returns the index value under which the holders on a node are found.
func nodeIndex(node string) string { return "node " + node }

// stripWarning keeps the content only of events about a claim or a holder. The watch has to deliver all others too,
// because no field selector matches the prefix of a name.
func stripWarning(o any) (any, error) {
	e, ok := o.(*corev1.Event)
	if !ok {
		return o, nil
	}
	stripped := &corev1.Event{ObjectMeta: identity(e.ObjectMeta)}
	about := e.InvolvedObject
	isAboutHolder := about.Kind == "Pod" && strings.HasPrefix(about.Name, holder.NamePrefix)
	if about.Kind == claimKind || isAboutHolder {
		stripped.InvolvedObject, stripped.Reason, stripped.Message = about, e.Reason, e.Message
	}
	return stripped, nil
}

func indexWarning(o client.Object) []string {
	if uid := o.(*corev1.Event).InvolvedObject.UID; uid != "" {
		return []string{string(uid)}
	}
	return nil
}

func stripClaim(o any) (any, error) {
	if c, ok := o.(*corev1.PersistentVolumeClaim); ok {
		node := c.Annotations[selectedNodeAnnotation]
		class := storageClassOf(c)
		c.ObjectMeta = identity(c.ObjectMeta)
		c.Status = corev1.PersistentVolumeClaimStatus{Phase: c.Status.Phase}
		c.Spec = corev1.PersistentVolumeClaimSpec{AccessModes: c.Spec.AccessModes, VolumeName: c.Spec.VolumeName, VolumeMode: c.Spec.VolumeMode, StorageClassName: &class}
		if node != "" {
			c.Annotations = map[string]string{selectedNodeAnnotation: node}
		}
	}
	return o, nil
}

// holdersOf returns the holders of a key's ID or Source. They must not be modified.
func (s *shared) holdersOf(namespace, idOrSource string) (all []*corev1.Pod) {
	for _, o := range s.holders.Find(namespace, idOrSource) {
		all = append(all, o.(*corev1.Pod))
	}
	return all
}

// cachedClaim returns the claim that a key's Source names, or nil.
func (s *shared) cachedClaim(namespace, source string) *corev1.PersistentVolumeClaim {
	name, isVolume := strings.CutPrefix(source, claimSource(""))
	if !isVolume {
		return nil
	}
	claim, _ := s.claims.Get(namespace, name).(*corev1.PersistentVolumeClaim)
	return claim
}

func claimSource(name string) string { return holder.Key{Kind: grant.KindVolume, Name: name}.Source() }

// requestFor returns the request of holderReconciler for a key's ID.
func requestFor(namespace, id string) ctrl.Request {
	return ctrl.Request{NamespacedName: types.NamespacedName{Namespace: namespace, Name: id}}
}

func (s *shared) mapTenant(ctx context.Context, o client.Object) (requests []ctrl.Request) {
	for _, key := range s.keysOf(o.(*corev1.Pod)) {
		requests = append(requests, requestFor(key.Namespace, key.ID()))
		requests = append(requests, s.competingKeys(ctx, key.Namespace, key.Source())...)
		requests = append(requests, s.keysOfDigest(ctx, key.Namespace, key.Node, key.Source())...)
	}
	return requests
}

func (s *shared) mapHolder(ctx context.Context, o client.Object) []ctrl.Request {
	p := o.(*corev1.Pod)
	if !podinfo.IsHolder(p) {
		return nil
	}
	h := podinfo.ReadHolder(p)
	related := slices.Concat(s.competingKeys(ctx, p.Namespace, h.Source), s.keysOfDigest(ctx, p.Namespace, p.Spec.NodeName, h.DigestSource()))
	return append(related, requestFor(p.Namespace, h.KeyID))
}

func (s *shared) mapClaim(ctx context.Context, o client.Object) []ctrl.Request {
	return s.keysOfSource(ctx, o.GetNamespace(), claimSource(o.GetName()))
}

func (s *shared) mapWarning(ctx context.Context, o client.Object) []ctrl.Request {
	about := o.(*corev1.Event).InvolvedObject
	if about.Kind == claimKind {
		return s.keysOfSource(ctx, o.GetNamespace(), claimSource(about.Name))
	}
	if p, ok := s.holders.Get(o.GetNamespace(), about.Name).(*corev1.Pod); ok {
		return s.mapHolder(ctx, p)
	}
	return nil
}

// competingKeys returns all keys of a ReadWriteOncePod claim. The keys of other sources are independent.
func (s *shared) competingKeys(ctx context.Context, namespace, source string) []ctrl.Request {
	if claim := s.cachedClaim(namespace, source); claim != nil && isExclusive(claim) {
		return s.keysOfSource(ctx, namespace, source)
	}
	return nil
}

func (s *shared) keysOfSource(ctx context.Context, namespace, source string) []ctrl.Request {
	return s.keysInIndex(ctx, namespace, source, source)
}

// keysInIndex returns the keys of the holders with an index value, and the keys for a source of the tenants with that value.
func (s *shared) keysInIndex(ctx context.Context, namespace, value, source string) (requests []ctrl.Request) {
	tenants, _ := s.tenantsOf(ctx, namespace, value) // reads only the cache
	for _, tenant := range tenants {
		for _, key := range s.keysOf(tenant) {
			if key.Source() == source {
				requests = append(requests, requestFor(namespace, key.ID()))
			}
		}
	}
	for _, h := range s.holdersOf(namespace, value) {
		requests = append(requests, requestFor(namespace, h.Labels[holder.Label]))
	}
	return requests
}
