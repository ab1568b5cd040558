package podmounts

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Cache indexes. They keep the cost of an event independent of the number of Pods and objects.
const (
	podsByName         = "metadata.name"
	podsByOrigin       = "origin"      // by the UIDs of the objects that their grant entries come from
	podsBySecret       = "secret"      // by the Secrets that their grant entries read, directly or through a copy
	objectsBySelector  = "selector"    // by selectorKey and by uidKey
	objectsByStatusPod = "status.pods" // by the names of the Pods in their status
	objectsBySnapshot  = "snapshot"    // by the names of the MountSnapshots that their mounts start from
	objectsByPolicy    = "policy"      // by the name of their MountPolicy
)

// maxIndexedLabels is the number of Pod labels up to which each is looked up in the index. Above it, all
// objects of the namespace are scanned instead, because a tenant can add thousands of labels.
const maxIndexedLabels = 64

// readOnly skips the deep copy for lists whose items are not modified.
const readOnly = client.UnsafeDisableDeepCopy

type index struct {
	object client.Object
	name   string
	keys   client.IndexerFunc
}

func (s *shared) indexes() []index {
	return []index{
		{&corev1.Pod{}, podsByName, func(o client.Object) []string { return []string{o.GetName()} }},
		{&corev1.Pod{}, podsByOrigin, func(o client.Object) (uids []string) {
			for _, m := range s.managedMounts(o.(*corev1.Pod)) {
				uids = append(uids, string(v1alpha1.OriginUID(m.UID)))
			}
			return uids
		}},
		{&corev1.Pod{}, podsBySecret, func(o client.Object) (names []string) {
			pod := o.(*corev1.Pod)
			for _, m := range s.managedMounts(pod) {
				if name := originalOf(pod, m); name != "" {
					names = append(names, name)
				}
			}
			return names
		}},
		{&v1alpha1.PodMounts{}, objectsBySelector, func(o client.Object) []string {
			return []string{selectorKey(o.(*v1alpha1.PodMounts).Spec.Pods), uidKey(o.GetUID())}
		}},
		{&v1alpha1.PodMounts{}, objectsByPolicy, func(o client.Object) []string {
			return []string{o.(*v1alpha1.PodMounts).Spec.PolicyName()}
		}},
		{&v1alpha1.PodMounts{}, objectsByStatusPod, func(o client.Object) (names []string) {
			for _, p := range o.(*v1alpha1.PodMounts).Status.Pods {
				names = append(names, p.Name)
			}
			return names
		}},
		{&v1alpha1.PodMounts{}, objectsBySnapshot, func(o client.Object) (names []string) {
			for _, m := range o.(*v1alpha1.PodMounts).Spec.Mounts {
				if m.Snapshot != "" {
					names = append(names, m.Snapshot)
				}
			}
			return names
		}},
	}
}

// selectorKey returns an index key for a property that all selected Pods have: their name, their claim or
// one label. It returns "any" for a selector that has only expressions.
func selectorKey(p v1alpha1.PodSelector) string {
	switch {
	case p.Name != "":
		return "name " + p.Name
	case p.SandboxClaim != "":
		return "claim " + p.SandboxClaim
	case p.Selector != nil && len(p.Selector.MatchLabels) > 0:
		first := slices.Min(slices.Collect(maps.Keys(p.Selector.MatchLabels)))
		return "label " + first + " " + p.Selector.MatchLabels[first]
	}
	return "any"
}

func uidKey(uid types.UID) string { return "uid " + string(uid) }

// selects reports whether an object applies to a Pod. Until the Pod's claim has been looked up, as after a
// restart, an object for a claim applies only if the Pod already has an entry from it. The entry's uid
// includes a digest of the claim's name, so it stops matching when spec.pods.sandboxClaim changes.
func (s *shared) selects(o *v1alpha1.PodMounts, pod *corev1.Pod) bool {
	if o.DeletionTimestamp != nil { // a finalizer must not keep the mounts
		return false
	}
	if podinfo.IsHolder(pod) { // in case a webhook has given it the gateway label
		return false
	}
	if o.Spec.Pods.SandboxClaim == "" {
		return o.Spec.Pods.Matches(pod)
	}
	if claim, known := s.claimOf(pod); known {
		return selectsClaim(o, claim)
	}
	_, digest, _ := strings.Cut(o.Origin(), "@")
	return selectsClaim(o, claimRef{o.Spec.Pods.SandboxClaim, types.UID(pod.Labels[agentsandbox.ClaimUIDLabel])}) &&
		slices.ContainsFunc(s.managedMounts(pod), func(m grant.Mount) bool {
			return v1alpha1.OriginUID(m.UID) == o.UID && strings.HasSuffix(m.UID, "@"+digest)
		})
}

// selectsClaim reports whether an object names a claim. An object that is owned by a claim never applies
// to a later claim of the same name, even if it has not been garbage collected yet.
func selectsClaim(o *v1alpha1.PodMounts, claim claimRef) bool {
	return claim.name != "" && claim.name == o.Spec.Pods.SandboxClaim && !slices.ContainsFunc(o.OwnerReferences, func(owner metav1.OwnerReference) bool {
		return owner.Kind == agentsandbox.ClaimKind && owner.UID != claim.uid
	})
}

// podsFor returns the Pods that an object selects, and those that still have grant entries from it.
func (s *shared) podsFor(ctx context.Context, o *v1alpha1.PodMounts) ([]corev1.Pod, error) {
	var candidates []corev1.Pod
	var err error
	list := func(filter client.ListOption) []corev1.Pod {
		var found corev1.PodList
		err = errors.Join(err, s.client.List(ctx, &found, client.InNamespace(o.Namespace), filter, readOnly))
		return found.Items
	}
	switch {
	case o.Spec.Pods.Name != "":
		candidates = list(client.MatchingFields{podsByName: o.Spec.Pods.Name})
	case o.Spec.Pods.SandboxClaim != "": // a Pod whose claim is not known yet is selected only if it has an entry
		for _, pod := range s.claims.find(func(claim claimRef) bool { return claim.name == o.Spec.Pods.SandboxClaim }) {
			candidates = append(candidates, list(client.MatchingFields{podsByName: pod.Name})...)
		}
	default:
		selector, invalid := metav1.LabelSelectorAsSelector(o.Spec.Pods.Selector)
		if invalid != nil {
			selector = labels.Nothing()
		}
		candidates = list(client.MatchingLabelsSelector{Selector: selector})
	}
	pods := slices.DeleteFunc(candidates, func(p corev1.Pod) bool { return !s.selects(o, &p) })
	pods = append(pods, list(client.MatchingFields{podsByOrigin: string(o.UID)})...)
	seen := make(map[string]bool, len(pods))
	return slices.DeleteFunc(pods, func(p corev1.Pod) bool {
		duplicate := seen[p.Name]
		seen[p.Name] = true
		return duplicate
	}), err
}

// objectsFor returns the objects that select a Pod, oldest first.
func (s *shared) objectsFor(ctx context.Context, pod *corev1.Pod) (objects []v1alpha1.PodMounts, err error) {
	collect := func(options ...client.ListOption) {
		var list v1alpha1.PodMountsList
		err = errors.Join(err, s.client.List(ctx, &list, append(options, client.InNamespace(pod.Namespace), readOnly)...))
		objects = append(objects, slices.DeleteFunc(list.Items, func(o v1alpha1.PodMounts) bool { return !s.selects(&o, pod) })...)
	}
	if len(pod.Labels) > maxIndexedLabels {
		collect()
	} else {
		for _, key := range s.selectorKeysOf(pod) {
			collect(client.MatchingFields{objectsBySelector: key})
		}
	}
	slices.SortFunc(objects, func(a, b v1alpha1.PodMounts) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
	})
	return slices.CompactFunc(objects, func(a, b v1alpha1.PodMounts) bool { return a.UID == b.UID }), err
}

// selectorKeysOf returns every key of objectsBySelector under which an object that selects pod may be.
func (s *shared) selectorKeysOf(pod *corev1.Pod) []string {
	keys := []string{selectorKey(v1alpha1.PodSelector{}), selectorKey(v1alpha1.PodSelector{Name: pod.Name})}
	switch claim, known := s.claimOf(pod); {
	case claim.name != "":
		keys = append(keys, selectorKey(v1alpha1.PodSelector{SandboxClaim: claim.name}))
	case !known:
		for _, m := range s.managedMounts(pod) {
			keys = append(keys, uidKey(v1alpha1.OriginUID(m.UID)))
		}
	}
	for key, value := range pod.Labels {
		keys = append(keys, selectorKey(v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(labels.Set{key: value})}))
	}
	return keys
}

// mapObjectToPods is a handler.MapFunc from a PodMounts to the Pods that it affects.
func (s *shared) mapObjectToPods(ctx context.Context, o client.Object) (requests []ctrl.Request) {
	pods, _ := s.podsFor(ctx, o.(*v1alpha1.PodMounts)) // reads only the cache
	for i := range pods {
		requests = append(requests, requestFor(&pods[i]))
	}
	return requests
}

// mapPodToObjects is a handler.MapFunc from a Pod to the objects whose status depends on it.
func (s *shared) mapPodToObjects(ctx context.Context, pod client.Object) (requests []ctrl.Request) {
	objects, _ := s.objectsFor(ctx, pod.(*corev1.Pod)) // both calls read only the cache
	var reporting v1alpha1.PodMountsList
	_ = s.client.List(ctx, &reporting, client.InNamespace(pod.GetNamespace()), client.MatchingFields{objectsByStatusPod: pod.GetName()}, readOnly)
	for _, o := range append(objects, reporting.Items...) {
		requests = append(requests, requestFor(&o))
	}
	return requests
}

// mapSecretToPods is a handler.MapFunc from a Secret to the Pods whose grant depends on it. A Pod that has
// no such entry yet is reconciled when it gets one.
func (s *shared) mapSecretToPods(ctx context.Context, o client.Object) (requests []ctrl.Request) {
	var pods corev1.PodList
	_ = s.client.List(ctx, &pods, client.InNamespace(o.GetNamespace()), client.MatchingFields{podsBySecret: o.GetName()}, readOnly) // reads only the cache
	for i := range pods.Items {
		requests = append(requests, requestFor(&pods.Items[i]))
	}
	return requests
}
