package bindings

import (
	"context"
	"fmt"
	"maps"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	toolscache "k8s.io/client-go/tools/cache"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// maxPolicyWait is the longest that the status reconcilers wait for their informers after a start.
const maxPolicyWait = 10 * time.Second

// addPolicyInformers sets s.policies and s.namespaces.
func (s *shared) addPolicyInformers(mgr ctrl.Manager) (err error) {
	s.policies, err = s.Cache.Add(informers.Resource{
		Name: v1alpha1.GroupVersion.WithResource("mountpolicies"), Example: &v1alpha1.MountPolicy{}, ClusterScoped: true,
		Transform: cache.TransformStripManagedFields(),
	})
	if err != nil {
		return fmt.Errorf("watching MountPolicies: %w", err)
	}
	s.namespaces, err = s.Cache.Add(informers.Resource{
		Name: corev1.SchemeGroupVersion.WithResource("namespaces"), Example: &corev1.Namespace{}, ClusterScoped: true,
		Transform: stripNamespace,
	})
	if err != nil {
		return fmt.Errorf("watching namespaces: %w", err)
	}
	return s.notifyWhenSynced(mgr, s.policies, s.namespaces)
}

// notifyWhenSynced reconciles the Pods again when one of the informers has finished its initial list. Their mounts may
// have been waiting for that, and it causes no event.
func (s *shared) notifyWhenSynced(mgr ctrl.Manager, sets ...informers.Set) error {
	for _, set := range sets {
		if err := mgr.Add(set.OnSynced(s.notifyNamespace)); err != nil {
			return fmt.Errorf("registering the wait for an informer: %w", err)
		}
	}
	return nil
}

// stripNamespace is a cache transform that keeps only what policies select by.
func stripNamespace(o any) (any, error) {
	if n, ok := o.(*corev1.Namespace); ok {
		n.ObjectMeta = metav1.ObjectMeta{Name: n.Name, ResourceVersion: n.ResourceVersion, Labels: n.Labels}
	}
	return o, nil
}

func (s *shared) policiesSynced() bool { return s.policies.Synced("") && s.namespaces.Synced("") }

// notifyNamespace reconciles the Pods of a namespace, or of all if it is "". A Pod that is not cached yet is reconciled
// when it arrives.
func (s *shared) notifyNamespace(ctx context.Context, namespace string) {
	var pods corev1.PodList
	_ = s.client.List(ctx, &pods, client.InNamespace(namespace), readOnly) // reads only the cache
	s.notifyAll(ctx, pods.Items)
}

// waitForPolicies is a source without events that delays the start of a reconciler, so that a restart does not
// turn statuses into "waiting" and back. It gives up, so that a missing ClusterRole or CRD shows in them.
func (s *shared) waitForPolicies(ctx context.Context, _ queue) error {
	ctx, cancel := context.WithTimeout(ctx, maxPolicyWait)
	defer cancel()
	toolscache.WaitForCacheSync(ctx.Done(), s.policiesSynced)
	return nil
}

// watchPolicies makes b reconcile what mapObject returns for each object whose policy or namespace changes.
func (s *shared) watchPolicies(b *builder.Builder, mapObject handler.MapFunc) *builder.Builder {
	forObjects := func(filter func(name string) client.ListOption) handler.Funcs {
		h := enqueue(func(ctx context.Context, changed client.Object) []ctrl.Request {
			return s.mapObjects(ctx, mapObject, filter(changed.GetName()))
		})
		// Both versions have the same name. Enqueuing for each would reconcile Pods twice, perhaps from a stale cache.
		h.UpdateFunc = func(ctx context.Context, e event.UpdateEvent, q queue) {
			h.Generic(ctx, event.GenericEvent{Object: e.ObjectNew}, q)
		}
		return onPolicyChange(h)
	}
	s.policies.Watch(b, forObjects(func(name string) client.ListOption { return client.MatchingFields{objectsByPolicy: name} }))
	return s.namespaces.Watch(b, forObjects(func(name string) client.ListOption { return client.InNamespace(name) }))
}

// onPolicyChange drops the updates of a policy or a namespace that change no decision, such as of the status.
func onPolicyChange(h handler.Funcs) handler.Funcs {
	update := h.UpdateFunc
	h.UpdateFunc = func(ctx context.Context, e event.UpdateEvent, q queue) {
		if specChanged(e.ObjectOld, e.ObjectNew) || !maps.Equal(e.ObjectOld.GetLabels(), e.ObjectNew.GetLabels()) {
			update(ctx, e, q)
		}
	}
	return h
}
