package podmounts

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/util/workqueue"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// gather is how long changes of Pods are gathered before an object tells of them.
const gather = 500 * time.Millisecond

// atOnce is how many Pods are granted their folders, and how many get sessions, at the same time.
const atOnce = 16

// maxIndexedLabels is how many labels of a Pod are looked up one by one. A tenant can add thousands.
const maxIndexedLabels = 64

// Indexes, so that a change costs the same among many Pods and objects.
const (
	podNamed  = "metadata.name" // Pods by name
	grantedBy = "grantedBy"     // Pods by the UIDs of the objects that have granted them something
	meaning   = "meaning"       // objects by what a Pod must have that they are about, and by UID
	reporting = "reporting"     // objects by the Pods in their status
)

// unchanged is for lists that are only read: they are not copied.
const unchanged = client.UnsafeDisableDeepCopy

// Controller keeps the grants of Pods as the objects say. One loop looks at Pods and writes their grants;
// another looks at objects and writes their status. An entry says which object it is of, so what an
// object has granted is found and taken away also where that has gone meanwhile: objects need no finalizer.
// A third loop has sessions for buckets, and tokens of bridges, in the Pods' Secrets. A fourth looks up
// which SandboxClaim has a Pod, so that the others need only the cache (docs/adr/0024).
type Controller struct {
	Names   grant.Names
	Labels  []string     // that sources may use
	Roles   []string     // that mounts may name
	Serves  []grant.Kind // that the agents mount
	Issuer  Issuer
	Secrets corev1client.SecretsGetter
	Uploads time.Duration // how long a session is needed after its bucket was unmounted
	// ReleaseNamespace is where the Leases that freeze Pods are created; "" freezes none.
	ReleaseNamespace string
	// RevocationGracePeriod is how long after its own or its claim's deletion a Pod keeps revoked mounts.
	RevocationGracePeriod time.Duration
	Log                   *slog.Logger // for the audit trail

	client   client.Client
	live     client.Reader    // bypasses the cache
	claims   podMap[claim]    // written by reconcileClaim
	states   podMap[podState] // written by reconcileGrants
	sessions sessions
	tracked  map[types.NamespacedName]trackedTargets // used by the status loop's one worker

	toGrant, toTell, toRenew chan event.GenericEvent // Pods whose claim or sessions have changed
}

// Add adds the loops to a manager, which serves Pods with the gateway's label alone.
func (c *Controller) Add(m ctrl.Manager) error {
	c.client, c.live, c.tracked = m.GetClient(), m.GetAPIReader(), map[types.NamespacedName]trackedTargets{}
	c.toGrant, c.toTell = make(chan event.GenericEvent), make(chan event.GenericEvent)
	ctx, index := context.Background(), m.GetFieldIndexer()
	changed := builder.WithPredicates(predicate.Funcs{UpdateFunc: func(e event.UpdateEvent) bool { // and not the status alone
		// An object that was made anew while the watch was away comes as a change of the old one.
		return e.ObjectOld.GetUID() != e.ObjectNew.GetUID() || e.ObjectOld.GetGeneration() != e.ObjectNew.GetGeneration() ||
			!reflect.DeepEqual(e.ObjectOld.GetOwnerReferences(), e.ObjectNew.GetOwnerReferences()) // see isFor
	}})
	told := after(gather, c.objectsOf)
	err := errors.Join(
		m.Add(manager.RunnableFunc(c.unfreezeAll)),
		index.IndexField(ctx, &corev1.Pod{}, podNamed, func(o client.Object) []string { return []string{o.GetName()} }),
		index.IndexField(ctx, &corev1.Pod{}, grantedBy, func(o client.Object) (uids []string) {
			for _, m := range c.entries(o.(*corev1.Pod)) {
				uids = append(uids, string(v1alpha1.OriginUID(m.UID)))
			}
			return uids
		}),
		index.IndexField(ctx, &v1alpha1.PodMounts{}, meaning, func(o client.Object) []string {
			return []string{keyOf(o.(*v1alpha1.PodMounts).Spec.Pods), uidKey(o.GetUID())}
		}),
		index.IndexField(ctx, &v1alpha1.PodMounts{}, reporting, func(o client.Object) (pods []string) {
			for _, p := range o.(*v1alpha1.PodMounts).Status.Pods {
				pods = append(pods, p.Name)
			}
			return pods
		}),
		ctrl.NewControllerManagedBy(m).Named("claims").For(&corev1.Pod{}).
			WithOptions(options(atOnce)).
			Complete(reconcile.Func(c.reconcileClaim)),
		ctrl.NewControllerManagedBy(m).Named("pods").For(&corev1.Pod{}).
			WithOptions(options(atOnce)).
			Watches(&v1alpha1.PodMounts{}, after(0, c.podsOf), changed).
			WatchesRawSource(source.Channel(c.toGrant, &handler.EnqueueRequestForObject{})).
			Complete(reconcile.Func(c.reconcileGrants)),
		ctrl.NewControllerManagedBy(m).Named("podmounts").For(&v1alpha1.PodMounts{}).
			WithOptions(options(1)).
			Watches(&corev1.Pod{}, told).
			WatchesRawSource(source.Channel(c.toTell, told)).
			Complete(reconcile.Func(c.tell)),
	)
	if err != nil || !c.needsSecrets() {
		return err
	}
	c.toRenew = make(chan event.GenericEvent)
	return ctrl.NewControllerManagedBy(m).Named("sessions").For(&corev1.Pod{}).
		WatchesRawSource(source.Channel(c.toRenew, &handler.EnqueueRequestForObject{})).
		Watches(&v1alpha1.PodMounts{}, after(0, c.podsOf), changed).
		WithOptions(options(atOnce)).
		Complete(reconcile.Func(c.renew))
}

// notify enqueues a Pod in other loops. A nil channel is that of a loop that does not run.
func notify(ctx context.Context, p *corev1.Pod, loops ...chan event.GenericEvent) {
	for _, loop := range loops {
		if loop == nil {
			continue
		}
		select {
		case loop <- event.GenericEvent{Object: p}:
		case <-ctx.Done():
		}
	}
}

// options are those of a loop. It tries again within a minute, also after a long outage.
func options(workers int) controller.Options {
	return controller.Options{
		MaxConcurrentReconciles: workers,
		RateLimiter:             workqueue.NewTypedItemExponentialFailureRateLimiter[reconcile.Request](5*time.Millisecond, time.Minute),
	}
}

// pods returns the Pods that an object selects, and those that still have grants from it.
func (c *Controller) pods(ctx context.Context, o *v1alpha1.PodMounts) ([]corev1.Pod, error) {
	only := []client.ListOption{client.InNamespace(o.Namespace), unchanged}
	switch {
	case o.Spec.Pods.Name != "":
		only = append(only, client.MatchingFields{podNamed: o.Spec.Pods.Name})
	case o.Spec.Pods.SandboxClaim != "":
		only = append(only, client.HasLabels{claimLabel})
	default:
		selector, err := metav1.LabelSelectorAsSelector(o.Spec.Pods.Selector)
		if err != nil {
			selector = labels.Nothing()
		}
		only = append(only, client.MatchingLabelsSelector{Selector: selector})
	}
	var candidates, granted corev1.PodList
	err := errors.Join(
		c.client.List(ctx, &candidates, only...),
		c.client.List(ctx, &granted, client.InNamespace(o.Namespace), client.MatchingFields{grantedBy: string(o.UID)}, unchanged),
	)
	pods := append(slices.DeleteFunc(candidates.Items, func(p corev1.Pod) bool { return !c.selects(o, &p) }), granted.Items...)
	seen := make(map[string]bool, len(pods))
	return slices.DeleteFunc(pods, func(p corev1.Pod) bool {
		duplicate := seen[p.Name]
		seen[p.Name] = true
		return duplicate
	}), err
}

// podsOf are the Pods that an object may be about, or has been.
func (c *Controller) podsOf(ctx context.Context, o client.Object) (all []reconcile.Request) {
	pods, _ := c.pods(ctx, o.(*v1alpha1.PodMounts)) // it reads the cache
	for i := range pods {
		all = append(all, request(&pods[i]))
	}
	return all
}

// objectsOf returns the objects whose status depends on a Pod.
func (c *Controller) objectsOf(ctx context.Context, p client.Object) (all []reconcile.Request) {
	objects, _ := c.objects(ctx, p.(*corev1.Pod)) // both read the cache
	var list v1alpha1.PodMountsList
	_ = c.client.List(ctx, &list, client.InNamespace(p.GetNamespace()), client.MatchingFields{reporting: p.GetName()}, unchanged)
	for _, o := range append(objects, list.Items...) {
		all = append(all, request(&o))
	}
	return all
}

// objects returns the objects that select a Pod, the oldest first. It reads only the cache and memory.
func (c *Controller) objects(ctx context.Context, p *corev1.Pod) (about []v1alpha1.PodMounts, err error) {
	list := func(options ...client.ListOption) {
		var some v1alpha1.PodMountsList
		err = errors.Join(err, c.client.List(ctx, &some, append(options, client.InNamespace(p.Namespace), unchanged)...))
		about = append(about, slices.DeleteFunc(some.Items, func(o v1alpha1.PodMounts) bool { return !c.selects(&o, p) })...)
	}
	if len(p.Labels) > maxIndexedLabels {
		list()
		slices.SortFunc(about, byAge)
		return about, err
	}
	keys := []string{keyOf(v1alpha1.PodSelector{}), keyOf(v1alpha1.PodSelector{Name: p.Name})}
	switch has, known := c.claimOf(p); {
	case has.name != "":
		keys = append(keys, keyOf(v1alpha1.PodSelector{SandboxClaim: has.name}))
	case !known:
		for _, m := range c.entries(p) {
			keys = append(keys, uidKey(v1alpha1.OriginUID(m.UID)))
		}
	}
	for key, value := range p.Labels {
		keys = append(keys, keyOf(v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(labels.Set{key: value})}))
	}
	for _, key := range keys {
		list(client.MatchingFields{meaning: key})
	}
	slices.SortFunc(about, byAge)
	return slices.CompactFunc(about, func(a, b v1alpha1.PodMounts) bool { return a.UID == b.UID }), err
}

// byAge sorts the oldest object first.
func byAge(a, b v1alpha1.PodMounts) int {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
}

func uidKey(uid types.UID) string { return "uid " + string(uid) }

// keyOf is something that each of the Pods has, as far as that can be said.
func keyOf(p v1alpha1.PodSelector) string {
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

func request(o client.Object) reconcile.Request {
	return reconcile.Request{NamespacedName: client.ObjectKeyFromObject(o)}
}

// after looks at what changes are about after a time, so that many Pods of one object cost it one look. At
// the start everything is looked at anyway.
func after(d time.Duration, which func(context.Context, client.Object) []reconcile.Request) handler.Funcs {
	add := func(ctx context.Context, q workqueue.TypedRateLimitingInterface[reconcile.Request], all ...client.Object) {
		for _, o := range all {
			for _, r := range which(ctx, o) {
				q.AddAfter(r, d)
			}
		}
	}
	return handler.Funcs{
		CreateFunc: func(ctx context.Context, e event.CreateEvent, q workqueue.TypedRateLimitingInterface[reconcile.Request]) {
			if !e.IsInInitialList {
				add(ctx, q, e.Object)
			}
		},
		UpdateFunc: func(ctx context.Context, e event.UpdateEvent, q workqueue.TypedRateLimitingInterface[reconcile.Request]) {
			add(ctx, q, e.ObjectOld, e.ObjectNew)
		},
		DeleteFunc: func(ctx context.Context, e event.DeleteEvent, q workqueue.TypedRateLimitingInterface[reconcile.Request]) {
			add(ctx, q, e.Object)
		},
		GenericFunc: func(ctx context.Context, e event.GenericEvent, q workqueue.TypedRateLimitingInterface[reconcile.Request]) {
			add(ctx, q, e.Object)
		},
	}
}

// entries are those of this controller in a Pod's grants.
func (c *Controller) entries(p *corev1.Pod) []grant.Mount {
	return slices.DeleteFunc(grant.Decode(p.Annotations[c.Names.Mounts]).Mounts, func(m grant.Mount) bool { return !isOurs(m.UID) })
}

func isEnding(p *corev1.Pod) bool { return p.DeletionTimestamp != nil || isFinished(p) }

func isFinished(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
}
