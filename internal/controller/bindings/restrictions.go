package bindings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

const (
	// recountDelay batches the events of a namespace, because each count reads all its objects.
	recountDelay = 50 * time.Millisecond
	// maxCountWait is how long a namespace may be uncounted, as after a restart, before its authors are refused.
	maxCountWait = 30 * time.Second
	// countInterval is how often a namespace is counted without an event. A watch that fails causes none.
	countInterval = 30 * time.Second
	// anyPolicy is the v1alpha1.ObjectLimit.Policy of the default.
	anyPolicy = "*"
	// maxUserName is the limit of v1alpha1.RestrictedUser.Name, in characters.
	maxUserName = 255
)

// restrictionReconciler counts the objects of a namespace, and writes its MountRestriction, by which admission refuses
// more (docs/design/tenancy.md#limits). Its requests have only a name, which is that of the namespace.
type restrictionReconciler struct {
	*shared
	restrictions informers.Set
	failingSince sync.Map // the time.Time since which a namespace could not be counted, by its name
}

// SetupWithManager registers the reconciler and its watches.
func (r *restrictionReconciler) SetupWithManager(mgr ctrl.Manager) (err error) {
	r.restrictions, err = r.Cache.Add(informers.Resource{
		Name: v1alpha1.GroupVersion.WithResource("mountrestrictions"), Example: &v1alpha1.MountRestriction{}, ClusterScoped: true,
		Transform: cache.TransformStripManagedFields(),
	})
	if err != nil {
		return fmt.Errorf("watching MountRestrictions: %w", err)
	}
	toNamespace := enqueueAfter(func(ctrl.Request) time.Duration { return recountDelay }, func(ctx context.Context, o client.Object) []ctrl.Request {
		if !r.mayChangeRestriction(ctx, o) {
			return nil
		}
		return r.requestsFor(o.GetNamespace())
	})
	// An update changes no count, unless it replaces an object, or changes its policy or the author of a Secret.
	onUpdate := toNamespace.UpdateFunc
	toNamespace.UpdateFunc = func(ctx context.Context, e event.UpdateEvent, q queue) {
		before := ownerOf(e.ObjectOld)
		after := ownerOf(e.ObjectNew)
		if before.UserID() != after.UserID() || before.Policy != after.Policy {
			onUpdate(ctx, e, q)
		}
	}
	toSameName := handler.EnqueueRequestsFromMapFunc(func(_ context.Context, o client.Object) []ctrl.Request {
		return r.requestsFor(o.GetName())
	})
	toAll := onPolicyChange(enqueue(func(context.Context, client.Object) (requests []ctrl.Request) {
		for _, n := range r.namespaces.List() {
			requests = append(requests, r.requestsFor(n.(client.Object).GetName())...)
		}
		return requests
	}))
	b := ctrl.NewControllerManagedBy(mgr).Named("restrictions").WithOptions(controllerOptions(statusWorkers))
	r.Bindings.Watch(b, toNamespace)
	for _, set := range r.countedSets() {
		set.Watch(b, toNamespace)
	}
	r.policies.Watch(b, toAll)
	r.namespaces.Watch(b, toSameName) // which also counts each namespace at startup
	r.restrictions.Watch(b, toSameName)
	return b.Complete(r)
}

// mayChangeRestriction reports whether the creation or deletion of an object calls for a count of its whole namespace.
// The users of a service can own most of the objects there, and only those at a limit appear in the MountRestriction.
// If the cached restriction is outdated, the event of the newer one causes a count.
func (r *restrictionReconciler) mayChangeRestriction(ctx context.Context, o client.Object) bool {
	owner := ownerOf(o)
	if owner.Author != nil { // All authors share a limit.
		return true
	}
	if owner.User == "" { // No limit applies.
		return false
	}
	user := v1alpha1.RestrictedUser{Name: owner.UserName()}
	current, exists := r.restrictions.Get("", o.GetNamespace()).(*v1alpha1.MountRestriction)
	if exists && slices.ContainsFunc(current.Users, func(u v1alpha1.RestrictedUser) bool { return u.Name == user.Name }) {
		return true
	}
	count, err := r.countObjects(ctx, o.GetNamespace(), owner.UserID())
	user.Objects = int32(count)
	return err != nil || isAtLimit(user, r.objectLimits(o.GetNamespace()))
}

// requestsFor returns the request for a namespace, or none if it is not served: its MountRestriction may belong to
// another release.
func (r *restrictionReconciler) requestsFor(namespace string) []ctrl.Request {
	if !r.serves(namespace) {
		return nil
	}
	return []ctrl.Request{{NamespacedName: client.ObjectKey{Name: namespace}}}
}

// countedSets returns the informers of what is counted besides MountBindings.
func (r *restrictionReconciler) countedSets() (sets []informers.Set) {
	if r.Workspaces {
		sets = append(sets, r.snapshots, r.workspaces, r.exports)
	}
	if r.CopySecrets {
		sets = append(sets, r.secrets)
	}
	return sets
}

// Reconcile writes or deletes the MountRestriction of a namespace.
func (r *restrictionReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	retry := ctrl.Result{RequeueAfter: r.StatusDelay}
	if !r.restrictions.Synced("") {
		return retry, nil
	}
	next := &v1alpha1.MountRestriction{}
	current, exists := r.restrictions.Get("", req.Name).(*v1alpha1.MountRestriction)
	if exists {
		next = current.DeepCopy()
		delete(next.Annotations, decode.Annotation) // all of it is computed, so one that cannot be decoded is replaced
	}
	next.Name = req.Name
	var result ctrl.Result
	if r.namespaces.Get("", req.Name) != nil {
		result.RequeueAfter = countInterval
	}
	objects, err := r.listCounted(ctx, req.Name)
	if err == nil {
		r.failingSince.Delete(req.Name)
		r.restrict(next, objects)
	} else {
		since, _ := r.failingSince.LoadOrStore(req.Name, r.Clock.Now())
		if r.Clock.Since(since.(time.Time)) < maxCountWait {
			return retry, nil
		}
		result = retry
		next.AllAuthors = "the controller of node-mounts cannot count the objects in this namespace: ask an administrator to run `node-mounts verify`, and to read the controller's log"
	}
	if err := r.write(ctx, current, next); err != nil {
		return ctrl.Result{}, err
	}
	return result, nil
}

// write turns the current MountRestriction, which is nil if there is none, into next. One that restricts no user is
// deleted.
func (r *restrictionReconciler) write(ctx context.Context, current, next *v1alpha1.MountRestriction) (err error) {
	exists := current != nil
	needed := next.AllAuthors != "" || len(next.Users) > 0
	switch {
	case !needed && exists:
		err = r.client.Delete(ctx, next, client.Preconditions{ResourceVersion: &next.ResourceVersion})
	case needed && !exists:
		err = r.client.Create(ctx, next)
	case needed && !equality.Semantic.DeepEqual(next, current):
		err = r.client.Update(ctx, next)
	}
	isOutdated := apierrors.IsConflict(err) || apierrors.IsAlreadyExists(err) || apierrors.IsNotFound(err) // an event follows
	if err != nil && !isOutdated {
		return fmt.Errorf("writing the MountRestriction: %w", err)
	}
	return nil
}

// listCounted returns the objects of a namespace, and the metadata of its Secrets of bridges.
func (r *restrictionReconciler) listCounted(ctx context.Context, namespace string) (all []client.Object, _ error) {
	isUnusable := func(set informers.Set) bool { return !set.Synced(namespace) || set.Stale(namespace) }
	if !r.policiesSynced() || isUnusable(r.Bindings) || slices.ContainsFunc(r.countedSets(), isUnusable) {
		return nil, errors.New("a watch does not work")
	}
	var bindings v1alpha1.MountBindingList
	if err := r.client.List(ctx, &bindings, client.InNamespace(namespace), readOnly); err != nil {
		return nil, fmt.Errorf("listing the MountBindings: %w", err)
	}
	for i := range bindings.Items {
		all = append(all, &bindings.Items[i])
	}
	for _, set := range r.countedSets() {
		for _, o := range set.InNamespace(namespace) {
			all = append(all, o.(client.Object))
		}
	}
	return all, nil
}

// restrict fills in a MountRestriction from the result of listCounted.
func (r *restrictionReconciler) restrict(next *v1alpha1.MountRestriction, objects []client.Object) {
	next.AllAuthors = ""
	next.Users = nil
	next.ObjectLimits = r.objectLimits(next.Name)
	users, ofAuthors := countByUser(objects)
	if ofAuthors >= r.NamespaceObjects {
		next.AllAuthors = fmt.Sprintf("the users of this namespace have %d of the %d objects that the chart's controller.namespaceLimits.objects allows: "+
			"delete MountBindings, MountSnapshots or Workspaces, or ask an administrator to raise it", ofAuthors, r.NamespaceObjects)
	}
	for _, u := range users {
		// The owner of the namespace can create Secrets that name any author. They must not make this object invalid or
		// too large, which would turn the limits off.
		isValid := u.Name != "" && utf8.RuneCountInString(u.Name) <= maxUserName
		isRefusedAnyway := u.Author && next.AllAuthors != ""
		if isValid && !isRefusedAnyway && isAtLimit(u, next.ObjectLimits) {
			next.Users = append(next.Users, u)
		}
	}
	next.Users = next.Users[:min(len(next.Users), v1alpha1.MaxRestrictedUsers)]
}

// countByUser returns the count of each user, authors first, and the total of all authors.
func countByUser(objects []client.Object) (users []v1alpha1.RestrictedUser, ofAuthors int) {
	type key struct {
		name     string
		isAuthor bool
	}
	counts := map[key]v1alpha1.RestrictedUser{}
	for _, o := range objects {
		a := ownerOf(o)
		k := key{a.UserName(), a.Author != nil}
		u := counts[k]
		u.Name, u.Author = k.name, k.isAuthor
		if _, isSecret := o.(*metav1.PartialObjectMetadata); isSecret {
			u.BridgeSecrets++
		} else {
			u.Objects++
		}
		counts[k] = u
		if k.isAuthor {
			ofAuthors++
		}
	}
	users = slices.Collect(maps.Values(counts))
	slices.SortFunc(users, func(a, b v1alpha1.RestrictedUser) int {
		switch {
		case a.Author == b.Author:
			return cmp.Compare(a.Name, b.Name)
		case a.Author:
			return -1
		}
		return 1
	})
	return users, ofAuthors
}

// isAtLimit reports whether a user has reached the limit on Secrets of bridges, or any of the limits on objects.
func isAtLimit(u v1alpha1.RestrictedUser, limits []v1alpha1.ObjectLimit) bool {
	isReached := func(l v1alpha1.ObjectLimit) bool { return u.Objects >= l.Objects }
	return u.BridgeSecrets >= v1alpha1.MaxBridgeSecrets || slices.ContainsFunc(limits, isReached)
}

// objectLimits returns the limit of every policy that selects a namespace and sets one, because a user's next object
// may name any of them. The default comes last.
func (r *restrictionReconciler) objectLimits(namespace string) (limits []v1alpha1.ObjectLimit) {
	n, known := r.namespaces.Get("", namespace).(*corev1.Namespace)
	for _, o := range r.policies.List() {
		p := o.(*v1alpha1.MountPolicy)
		limitsObjects := p.Spec.Limits != nil && p.Spec.Limits.Objects != 0
		if limitsObjects && known && policy.Selects(p, n.Labels) {
			limits = append(limits, v1alpha1.ObjectLimit{Policy: p.Name, Objects: p.Spec.Limits.Objects})
		}
	}
	slices.SortFunc(limits, func(a, b v1alpha1.ObjectLimit) int { return strings.Compare(a.Policy, b.Policy) })
	return append(limits, v1alpha1.ObjectLimit{Policy: anyPolicy, Objects: int32(policy.DefaultLimits().Objects)})
}
