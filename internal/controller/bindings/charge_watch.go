package bindings

import (
	"context"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/predicate"

	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// growingPods holds the Pods in which a user wants more node disk. Only their desired state depends on the charges of
// the user's other Pods. Reconciling all Pods of the user instead would cost the square of their number.
//
// A Pod is added before the other charges are read, so a change is either seen by that read or finds the Pod here.
// The change removes the Pod, and the next reconcile adds it again if it still wants more.
type growingPods struct {
	mu    sync.Mutex                    // guards users; no other lock is taken under it
	users map[client.ObjectKey][]string // the IDs of the users who want more, by Pod
}

func (g *growingPods) add(pod client.ObjectKey, user string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.users == nil {
		g.users = map[client.ObjectKey][]string{}
	}
	if !slices.Contains(g.users[pod], user) {
		g.users[pod] = append(g.users[pod], user)
	}
}

func (g *growingPods) delete(pod client.ObjectKey) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.users, pod)
}

// take removes and returns the Pods of a namespace in which a user wants more.
func (g *growingPods) take(namespace, user string) (pods []client.ObjectKey) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for pod, users := range g.users {
		if pod.Namespace == namespace && slices.Contains(users, user) {
			pods = append(pods, pod)
			delete(g.users, pod)
		}
	}
	return pods
}

// watchCharges reconciles the growing Pods of each user whose charges change. It notifies all reconcilers that compute
// a desired state, so only one builder needs it.
func (s *shared) watchCharges(b *builder.Builder) *builder.Builder {
	notifyGrowing := func(ctx context.Context, changed client.Object) []ctrl.Request {
		for _, user := range s.chargedUsers(changed) {
			for _, key := range s.growing.take(changed.GetNamespace(), user) {
				if pod, exists := s.Pods.Get(key.Namespace, key.Name).(*corev1.Pod); exists {
					notify(ctx, pod, s.grantTrigger, s.statusTrigger, s.credentialTrigger, s.secretCopyTrigger)
				}
			}
		}
		return nil
	}
	return s.Pods.Watch(b, enqueue(notifyGrowing), s.ifChargesChange())
}

// ifChargesChange filters out the updates of a Pod that cannot change the result of recordedCharges.
func (s *shared) ifChargesChange() predicate.Predicate {
	return predicate.Funcs{UpdateFunc: func(e event.UpdateEvent) bool {
		before, after := e.ObjectOld.(*corev1.Pod), e.ObjectNew.(*corev1.Pod)
		return before.Annotations[s.Names.Charges] != after.Annotations[s.Names.Charges] || podinfo.IsFinished(before) != podinfo.IsFinished(after)
	}}
}
