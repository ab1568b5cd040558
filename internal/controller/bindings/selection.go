package bindings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Cache indexes. They keep the cost of an event independent of the number of Pods and objects.
const (
	podsBySelector     = "selector"    // by podKeys
	podsByOrigin       = "origin"      // by the uids of their grant entries
	podsBySecret       = "secret"      // by the Secrets that their grant entries read, directly or through a copy
	objectsBySelector  = "selector"    // by selectorKey, and by the uid of their grant entries
	objectsByStatusPod = "status.pods" // by the names of the Pods in their status
	objectsBySnapshot  = "snapshot"    // by snapshotKeys
	podsByUser         = "charges"     // by the IDs of the users who have copies in them
	objectsByUser      = "user"        // by the ID of their user
	objectsByPolicy    = "policy"      // by the name of their MountPolicy
)

// maxIndexedLabels is the number of Pod labels up to which each is an index key. A tenant can add thousands, so a
// Pod with more has the key manyLabels, and is compared with all objects of its namespace.
const maxIndexedLabels = 64

// Index keys that stand for no particular label.
const (
	manyLabels = "many labels" // of a Pod that has more than maxIndexedLabels
	anyLabels  = "any labels"  // of a selector that has only expressions
)

// readOnly skips the deep copy for lists whose items are not modified.
const readOnly = client.UnsafeDisableDeepCopy

type index struct {
	object client.Object
	name   string
	keys   client.IndexerFunc
}

func (s *shared) indexes() []index {
	return []index{
		{&corev1.Pod{}, podsBySelector, podKeys},
		{&corev1.Pod{}, podsByUser, s.chargedUsers},
		{&v1alpha1.MountBinding{}, objectsByUser, ownerKeys},
		{&corev1.Pod{}, podsByOrigin, func(o client.Object) (uids []string) {
			for _, m := range s.managedMounts(o.(*corev1.Pod)) {
				uids = append(uids, m.UID)
			}
			return uids
		}},
		{&corev1.Pod{}, podsBySecret, func(o client.Object) (names []string) {
			pod := o.(*corev1.Pod)
			for _, m := range s.managedMounts(pod) {
				if name := secretCopyOf(pod, m).Original; name != "" {
					names = append(names, name)
				}
			}
			return names
		}},
		{&v1alpha1.MountBinding{}, objectsBySelector, func(o client.Object) []string {
			return []string{selectorKey(o.(*v1alpha1.MountBinding).Spec.Pods), o.(*v1alpha1.MountBinding).Origin()}
		}},
		{&v1alpha1.MountBinding{}, objectsByPolicy, func(o client.Object) []string {
			return []string{o.(*v1alpha1.MountBinding).Spec.PolicyName()}
		}},
		{&v1alpha1.MountBinding{}, objectsByStatusPod, func(o client.Object) (names []string) {
			for _, p := range o.(*v1alpha1.MountBinding).Status.Pods {
				names = append(names, p.Name)
			}
			return names
		}},
		{&v1alpha1.MountBinding{}, objectsBySnapshot, snapshotKeys},
	}
}

// snapshotKeys returns the names of the MountSnapshots and Workspaces that an object depends on.
func snapshotKeys(o client.Object) (names []string) {
	binding := o.(*v1alpha1.MountBinding)
	for _, m := range binding.Spec.Mounts {
		if m.Snapshot != nil {
			names = append(names, m.Snapshot.Name)
		} else if m.Workspace != nil {
			names = append(names, m.Workspace.Name)
			if t := m.Workspace.Template; t != nil && t.Snapshot != nil {
				names = append(names, t.Snapshot.Name)
			}
		}
	}
	// A revoked workspace is no longer in the spec, and its status can confirm the final save after the Pod's last event.
	for _, w := range binding.Status.Workspaces {
		names = append(names, w.Name)
	}
	return names
}

// selectorKey returns an index key for a property that all selected Pods have: their name, their claim or
// one label.
func selectorKey(p v1alpha1.PodSelector) string {
	switch {
	case p.Name != "":
		return nameKey(p.Name)
	case p.SandboxClaim != "":
		return "claim " + p.SandboxClaim
	case p.Selector != nil && len(p.Selector.MatchLabels) > 0:
		first := slices.Min(slices.Collect(maps.Keys(p.Selector.MatchLabels)))
		return labelKey(first, p.Selector.MatchLabels[first])
	}
	return anyLabels
}

func nameKey(name string) string { return "name " + name }

func labelKey(key, value string) string { return "label " + key + " " + value }

// podKeys returns the selectorKeys that a Pod's name and labels match.
func podKeys(pod client.Object) []string {
	keys := []string{nameKey(pod.GetName())}
	if len(pod.GetLabels()) > maxIndexedLabels {
		return append(keys, manyLabels)
	}
	for key, value := range pod.GetLabels() {
		keys = append(keys, labelKey(key, value))
	}
	return keys
}

// requestOf returns the grant.Mount.Request of a MountBinding's mounts. It includes the name of the SandboxClaim, so
// that the entries that were granted for one claim do not count for another.
func requestOf(o *v1alpha1.MountBinding) string {
	if o.Spec.Pods.SandboxClaim == "" {
		return o.Origin()
	}
	return o.Origin() + "@" + o.Spec.Pods.SandboxClaim
}

// selects reports whether an object applies to a Pod. While the Pod's claim is unknown, as after a restart, or
// released, an object for that claim applies only if the Pod already has an entry of its request.
func (s *shared) selects(o *v1alpha1.MountBinding, pod *corev1.Pod) bool {
	if o.DeletionTimestamp != nil { // a finalizer must not keep the mounts
		return false
	}
	if podinfo.IsHolder(pod) { // in case a webhook has given it the gateway label
		return false
	}
	if o.Spec.Pods.SandboxClaim == "" {
		return o.Spec.Pods.Matches(pod) && admitsClaim(o, claimLabelOf(pod))
	}
	claim, known := s.claimOf(pod)
	if !known {
		claim = claimRef{name: o.Spec.Pods.SandboxClaim, uid: claimLabelOf(pod)}
	}
	if claim.name != o.Spec.Pods.SandboxClaim || !admitsClaim(o, claim.uid) {
		return false
	}
	claimOwnsPod := known && !claim.released
	return claimOwnsPod || s.hasEntryOf(pod, requestOf(o))
}

// hasEntryOf reports whether a Pod's grant has a managed entry of a request, or of one of its attachments, whose
// requests are REQUEST/INDEX.
func (s *shared) hasEntryOf(pod *corev1.Pod, request string) bool {
	return slices.ContainsFunc(s.managedMounts(pod), func(m grant.Mount) bool {
		return m.Request == request || strings.HasPrefix(m.Request, request+"/")
	})
}

func isClaim(owner metav1.OwnerReference) bool { return owner.Kind == agentsandbox.ClaimKind }

// findPods returns the Pods with a key of an index, or all if the key is anyLabels. They must not be modified.
func (s *shared) findPods(ctx context.Context, namespace, index, key string) ([]corev1.Pod, error) {
	options := []client.ListOption{client.InNamespace(namespace), readOnly}
	if key != anyLabels {
		options = append(options, client.MatchingFields{index: key})
	}
	var found corev1.PodList
	if err := s.client.List(ctx, &found, options...); err != nil {
		return nil, fmt.Errorf("listing Pods: %w", err)
	}
	return found.Items, nil
}

// podsFor returns the Pods that an object selects, and those that still have grant entries from it.
func (s *shared) podsFor(ctx context.Context, o *v1alpha1.MountBinding) ([]corev1.Pod, error) {
	keys := []string{selectorKey(o.Spec.Pods)}
	if claim, exists := s.sandboxClaims.Get(o.Namespace, o.Spec.Pods.SandboxClaim).(client.Object); exists {
		keys[0] = nameKey(s.podNamedBy(claim))
	} else if o.Spec.Pods.Selector != nil {
		keys = append(keys, manyLabels)
	}
	pods, err := s.findPods(ctx, o.Namespace, podsByOrigin, o.Origin())
	for _, key := range keys {
		candidates, listErr := s.findPods(ctx, o.Namespace, podsBySelector, key)
		pods = append(pods, slices.DeleteFunc(candidates, func(p corev1.Pod) bool { return !s.selects(o, &p) })...)
		err = errors.Join(err, listErr)
	}
	seen := make(map[string]bool, len(pods))
	return slices.DeleteFunc(pods, func(p corev1.Pod) bool {
		duplicate := seen[p.Name]
		seen[p.Name] = true
		return duplicate
	}), err
}

// objectsFor returns the objects that select a Pod, oldest first.
func (s *shared) objectsFor(ctx context.Context, pod *corev1.Pod) (objects []*v1alpha1.MountBinding, err error) {
	collect := func(options ...client.ListOption) {
		var list v1alpha1.MountBindingList
		options = append(options, client.InNamespace(pod.Namespace), readOnly)
		if listErr := s.client.List(ctx, &list, options...); listErr != nil {
			err = errors.Join(err, fmt.Errorf("listing MountBindings: %w", listErr))
		}
		for i := range list.Items {
			if o := &list.Items[i]; s.selects(o, pod) {
				objects = append(objects, o)
			}
		}
	}
	if len(pod.Labels) > maxIndexedLabels {
		collect()
	} else {
		for _, key := range s.selectorKeysOf(pod) {
			collect(client.MatchingFields{objectsBySelector: key})
		}
	}
	slices.SortFunc(objects, func(a, b *v1alpha1.MountBinding) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
	})
	return slices.CompactFunc(objects, func(a, b *v1alpha1.MountBinding) bool { return a.UID == b.UID }), err
}

// selectorKeysOf returns every key of objectsBySelector under which an object that selects pod may be.
func (s *shared) selectorKeysOf(pod *corev1.Pod) []string {
	keys := append(podKeys(pod), anyLabels)
	claim, known := s.claimOf(pod)
	switch {
	case claim.name != "":
		keys = append(keys, selectorKey(v1alpha1.PodSelector{SandboxClaim: claim.name}))
	case !known: // Until the claim is known, only the bindings of the Pod's entries can select it by that claim.
		for _, m := range s.managedMounts(pod) {
			keys = append(keys, m.UID)
		}
	}
	return keys
}

// mapObjectToPods is a handler.MapFunc from a MountBinding to the Pods that it affects.
func (s *shared) mapObjectToPods(ctx context.Context, o client.Object) []ctrl.Request {
	pods, _ := s.podsFor(ctx, o.(*v1alpha1.MountBinding)) // reads only the cache
	return requestsFor(pods)
}

func requestsFor(pods []corev1.Pod) (requests []ctrl.Request) {
	for i := range pods {
		requests = append(requests, requestFor(&pods[i]))
	}
	return requests
}

// mapObjects returns the requests of mapObject for each MountBinding that matches the filters.
func (s *shared) mapObjects(ctx context.Context, mapObject handler.MapFunc, filters ...client.ListOption) (requests []ctrl.Request) {
	var list v1alpha1.MountBindingList
	_ = s.client.List(ctx, &list, append(filters, readOnly)...) // reads only the cache
	for i := range list.Items {
		requests = append(requests, mapObject(ctx, &list.Items[i])...)
	}
	return requests
}

// mapPodToObjects is a handler.MapFunc from a Pod to the objects whose status depends on it.
func (s *shared) mapPodToObjects(ctx context.Context, pod client.Object) []ctrl.Request {
	requests := s.mapObjects(ctx, mapToSelf, client.InNamespace(pod.GetNamespace()), client.MatchingFields{objectsByStatusPod: pod.GetName()})
	objects, _ := s.objectsFor(ctx, pod.(*corev1.Pod)) // reads only the cache
	for _, o := range objects {
		requests = append(requests, requestFor(o))
	}
	return requests
}

// mapSecretToPods is a handler.MapFunc from a Secret to the Pods whose grant depends on it. A Pod that has
// no such entry yet is reconciled when it gets one.
func (s *shared) mapSecretToPods(ctx context.Context, o client.Object) []ctrl.Request {
	pods, _ := s.findPods(ctx, o.GetNamespace(), podsBySecret, o.GetName()) // reads only the cache
	return requestsFor(pods)
}
