package bindings

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// confirmTimeout limits the requests of confirmNewMounts, and so how long they can delay a revocation in the same Pod.
const confirmTimeout = 5 * time.Second

// entryID identifies an entry of a Pod's grant across changes to its mount.
type entryID struct{ origin, target string }

func idOf(m grant.Mount) entryID { return entryID{m.UID, m.Target} }

// grantedEntries has the entries that a Pod has had, each with the generation of its MountBinding at that time.
type grantedEntries map[entryID]int64

// rememberGranted adds a Pod's entries to those that it has had. One is forgotten only when the cache shows that its
// MountBinding has changed, and not when it is no longer desired, which a tenant can cause with a label.
func (r *grantReconciler) rememberGranted(ctx context.Context, pod *corev1.Pod) {
	cachedGeneration := func(id entryID) (generation int64, exists bool) {
		var o v1alpha1.MountBinding
		err := r.client.Get(ctx, client.ObjectKey{Namespace: pod.Namespace, Name: v1alpha1.OriginName(id.origin)}, &o, readOnly)
		return o.Generation, err == nil
	}
	previous, _ := r.granted.get(pod)
	granted := grantedEntries{}
	for id, then := range previous {
		if now, exists := cachedGeneration(id); exists && now == then {
			granted[id] = now
		}
	}
	for _, m := range r.managedMounts(pod) {
		if now, exists := cachedGeneration(idOf(m)); exists {
			granted[idOf(m)] = now
		}
	}
	r.granted.set(pod, granted)
}

func hasEntry(mounts []grant.Mount, id entryID) bool {
	return slices.ContainsFunc(mounts, func(m grant.Mount) bool { return idOf(m) == id })
}

// confirmNewMounts reports whether a Pod's new mounts may be granted as the cache describes them. It asks the API server
// only if there is a reason to doubt the cache:
//
//   - One of the watches is known to fail.
//   - The Pod has had the entry and lost it, as by `node-mounts revoke --force`. An administrator runs that when a
//     deletion has had no effect, which may be before the controller has noticed that a watch hangs.
//
// If the cache is behind, the event that it still lacks causes the next reconcile.
func (r *grantReconciler) confirmNewMounts(ctx context.Context, pod *corev1.Pod, desired []desiredMount) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	watchFails := r.Bindings.Stale(pod.Namespace) || r.policies.Stale("") || r.namespaces.Stale("")
	granted, _ := r.granted.get(pod)
	current := r.managedMounts(pod)
	confirmed := map[string]bool{} // by the name of the MountBinding
	for _, m := range desired {
		isNew := !keepsMount(current, m.Mount)
		_, wasGranted := granted[idOf(m.Mount)]
		wasRemoved := wasGranted && !hasEntry(current, idOf(m.Mount))
		cacheIsSuspect := watchFails || wasRemoved
		inDoubt := isNew && cacheIsSuspect
		if !inDoubt || confirmed[m.spec.object.Name] {
			continue
		}
		upToDate, err := r.isUpToDate(ctx, m.spec)
		if err != nil {
			return false, fmt.Errorf("confirming the MountBinding %s: %w", m.spec.object.Name, err)
		}
		if !upToDate {
			log.FromContext(ctx).Info("granting nothing new until the cache has caught up", "binding", m.spec.object.Name)
			return false, nil
		}
		confirmed[m.spec.object.Name] = true
	}
	return true, nil
}

// isUpToDate reports whether the cached objects that allow a mount are as the API server has them: its MountBinding,
// its MountPolicy, and the namespace, whose labels the policy selects.
func (r *grantReconciler) isUpToDate(ctx context.Context, spec mountSpec) (bool, error) {
	namespace, isCached := r.namespaces.Get("", spec.object.Namespace).(*corev1.Namespace)
	if !isCached || spec.permission.policy == nil {
		return false, nil
	}
	sameSpec := func(cached, stored client.Object) bool {
		isDeleted := stored.GetUID() != cached.GetUID() || stored.GetDeletionTimestamp() != nil
		return !isDeleted && stored.GetGeneration() == cached.GetGeneration()
	}
	sameLabels := func(cached, stored client.Object) bool { return maps.Equal(cached.GetLabels(), stored.GetLabels()) }
	ours := v1alpha1.GroupVersion.String()
	checks := []struct {
		kind   metav1.TypeMeta
		cached client.Object
		same   func(cached, stored client.Object) bool
	}{
		{metav1.TypeMeta{APIVersion: ours, Kind: "MountBinding"}, spec.object, sameSpec},
		{metav1.TypeMeta{APIVersion: ours, Kind: "MountPolicy"}, spec.permission.policy, sameSpec},
		{metav1.TypeMeta{APIVersion: "v1", Kind: "Namespace"}, namespace, sameLabels},
	}
	for _, check := range checks {
		stored := &metav1.PartialObjectMetadata{TypeMeta: check.kind}
		err := r.apiReader.Get(ctx, client.ObjectKeyFromObject(check.cached), stored)
		switch {
		case apierrors.IsNotFound(err):
			return false, nil
		case err != nil:
			return false, fmt.Errorf("getting the %s: %w", check.kind.Kind, err)
		case !check.same(check.cached, stored):
			return false, nil
		}
	}
	return true, nil
}
