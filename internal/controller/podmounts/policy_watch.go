package podmounts

import (
	"context"
	"errors"
	"maps"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	toolscache "k8s.io/client-go/tools/cache"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// addPolicyInformers sets s.policies and s.namespaces.
func (s *shared) addPolicyInformers(mgr ctrl.Manager) error {
	var policiesErr, namespacesErr error
	s.policies, policiesErr = informers.AddTyped(mgr, nil, "mountpolicies", &v1alpha1.MountPolicy{}, cache.TransformStripManagedFields())
	s.namespaces, namespacesErr = informers.AddTyped(mgr, nil, "namespaces", &corev1.Namespace{}, func(o any) (any, error) {
		if n, ok := o.(*corev1.Namespace); ok {
			n.ObjectMeta = metav1.ObjectMeta{Name: n.Name, ResourceVersion: n.ResourceVersion, Labels: n.Labels}
		}
		return o, nil
	})
	return errors.Join(policiesErr, namespacesErr, mgr.Add(manager.RunnableFunc(s.notifyOnceSynced)))
}

func (s *shared) policiesSynced() bool { return s.policies.Synced("") && s.namespaces.Synced("") }

// notifyOnceSynced reconciles all Pods when their policies become known. A missing policy causes no event.
func (s *shared) notifyOnceSynced(ctx context.Context) error {
	if toolscache.WaitForCacheSync(ctx.Done(), s.policiesSynced) {
		var pods corev1.PodList
		_ = s.client.List(ctx, &pods, readOnly) // reads only the cache
		s.notifyAll(ctx, pods.Items)
	}
	return nil
}

// watchPolicies makes b reconcile what mapObject returns for each object whose policy or namespace changes.
func (s *shared) watchPolicies(b *builder.Builder, mapObject handler.MapFunc) *builder.Builder {
	forObjects := func(filter func(name string) client.ListOption) handler.Funcs {
		return onPolicyChange(enqueue(func(ctx context.Context, changed client.Object) (requests []ctrl.Request) {
			var list v1alpha1.PodMountsList
			_ = s.client.List(ctx, &list, filter(changed.GetName()), readOnly) // reads only the cache
			for i := range list.Items {
				requests = append(requests, mapObject(ctx, &list.Items[i])...)
			}
			return requests
		}))
	}
	s.policies.Watch(b, forObjects(func(name string) client.ListOption { return client.MatchingFields{objectsByPolicy: name} }))
	return s.namespaces.Watch(b, forObjects(func(name string) client.ListOption { return client.InNamespace(name) }))
}

// onPolicyChange drops the updates of a policy or a namespace that change no decision, such as of the status.
func onPolicyChange(h handler.Funcs) handler.Funcs {
	update := h.UpdateFunc
	h.UpdateFunc = func(ctx context.Context, e event.UpdateEvent, q queue) {
		before, after := e.ObjectOld, e.ObjectNew
		if before.GetUID() != after.GetUID() || before.GetGeneration() != after.GetGeneration() || !maps.Equal(before.GetLabels(), after.GetLabels()) {
			update(ctx, e, q)
		}
	}
	return h
}
