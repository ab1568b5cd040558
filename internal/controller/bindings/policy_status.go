package bindings

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	toolscache "k8s.io/client-go/tools/cache"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// countDelays is how long changes to the counts of a policy are batched, as a multiple of Config.StatusDelay. Nothing
// waits for these counts.
const countDelays = 10

// The reasons of a MountPolicy's Ready condition.
const (
	reasonValid           = "Valid"
	reasonInvalidSelector = "InvalidSelector"
	reasonUnlistedLabel   = "UnlistedLabel"
)

// policyStatusReconciler writes the status of MountPolicies. It does not react to status updates, so that the
// controllers of two releases, which count different namespaces, do not overwrite each other endlessly.
type policyStatusReconciler struct {
	*shared
	// written has the last status that was written to each policy, by name, because the cache may not have it yet. It
	// needs no lock: there is one worker.
	written map[string]v1alpha1.MountPolicyStatus
}

// SetupWithManager registers the reconciler.
func (r *policyStatusReconciler) SetupWithManager(mgr ctrl.Manager) error {
	r.written = map[string]v1alpha1.MountPolicyStatus{}
	batched := func(mapFunc handler.MapFunc) handler.Funcs {
		return enqueueAfter(func(ctrl.Request) time.Duration { return countDelays * r.StatusDelay }, mapFunc)
	}
	b := ctrl.NewControllerManagedBy(mgr).Named("policies").WithOptions(controllerOptions(1)).
		WatchesRawSource(source.Func(r.waitForBindings))
	onBindingEvent := batched(func(_ context.Context, o client.Object) []ctrl.Request {
		return []ctrl.Request{{NamespacedName: types.NamespacedName{Name: o.(*v1alpha1.MountBinding).Spec.PolicyName()}}}
	})
	// The initial list counts too, because a namespace may sync after the policies were reconciled.
	onBindingEvent.CreateFunc = func(ctx context.Context, e event.CreateEvent, q queue) {
		onBindingEvent.Generic(ctx, event.GenericEvent{Object: e.Object}, q)
	}
	r.Bindings.Watch(b, onBindingEvent, ignoreStatusUpdates())
	r.namespaces.Watch(b, onPolicyChange(batched(r.mapNamespaceToPolicies)))
	self := &handler.EnqueueRequestForObject{}
	r.policies.Watch(b, onPolicyChange(handler.Funcs{CreateFunc: self.Create, UpdateFunc: self.Update, DeleteFunc: self.Delete}))
	return b.Complete(r)
}

// mapNamespaceToPolicies is a handler.MapFunc from a served namespace to the policies that select it.
func (r *policyStatusReconciler) mapNamespaceToPolicies(_ context.Context, namespace client.Object) (requests []ctrl.Request) {
	if !r.serves(namespace.GetName()) {
		return nil
	}
	for _, o := range r.policies.List() {
		if p := o.(*v1alpha1.MountPolicy); policy.Selects(p, namespace.GetLabels()) {
			requests = append(requests, requestFor(p))
		}
	}
	return requests
}

// waitForBindings is a source without events that delays the start of the reconciler, so that a restart does not turn
// the counts to zero and back. It gives up on a namespace that cannot be listed.
func (r *policyStatusReconciler) waitForBindings(ctx context.Context, _ queue) error {
	ctx, cancel := context.WithTimeout(ctx, maxPolicyWait)
	defer cancel()
	toolscache.WaitForCacheSync(ctx.Done(), r.Bindings.AllSynced)
	return nil
}

func (s *shared) serves(namespace string) bool {
	return len(s.Namespaces) == 0 || slices.Contains(s.Namespaces, namespace)
}

// Reconcile writes a policy's status if it has changed.
func (r *policyStatusReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	if !r.policiesSynced() {
		return ctrl.Result{RequeueAfter: r.StatusDelay}, nil
	}
	p, exists := r.policies.Get("", req.Name).(*v1alpha1.MountPolicy)
	if !exists {
		delete(r.written, req.Name)
		return ctrl.Result{}, nil
	}
	if decode.Problem(p) != "" {
		delete(r.written, req.Name)
		return r.reportUndecodable(ctx, p, p.Status.Conditions)
	}
	status, err := r.computeStatus(ctx, p)
	if err != nil {
		return ctrl.Result{}, err
	}
	last, hasWritten := r.written[p.Name]
	differsFromLast := hasWritten && !equality.Semantic.DeepEqual(status, last)
	if equality.Semantic.DeepEqual(status, p.Status) && !differsFromLast {
		return ctrl.Result{}, nil
	}
	body, err := json.Marshal(map[string]any{"status": status})
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("encoding the status: %w", err)
	}
	err = r.client.Status().Patch(ctx, p.DeepCopy(), client.RawPatch(types.MergePatchType, body))
	if apierrors.IsNotFound(err) {
		return ctrl.Result{}, nil
	}
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("writing the status: %w", err)
	}
	r.written[p.Name] = status
	return ctrl.Result{}, nil
}

func (r *policyStatusReconciler) computeStatus(ctx context.Context, p *v1alpha1.MountPolicy) (v1alpha1.MountPolicyStatus, error) {
	status := v1alpha1.MountPolicyStatus{Conditions: slices.Clone(p.Status.Conditions)}
	for _, namespace := range r.namespaces.List() {
		if n := namespace.(*corev1.Namespace); r.serves(n.Name) && policy.Selects(p, n.Labels) {
			status.Namespaces++
		}
	}
	var objects v1alpha1.MountBindingList
	if err := r.client.List(ctx, &objects, client.MatchingFields{objectsByPolicy: p.Name}, readOnly); err != nil {
		return status, fmt.Errorf("listing the policy's MountBindings: %w", err)
	}
	users := map[string]bool{}
	for i := range objects.Items {
		if user := objects.Items[i].Spec.UserName(); user != "" {
			users[user] = true
		}
	}
	status.Bindings = int32(len(objects.Items))
	status.Users = int32(len(users))
	c := metav1.Condition{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, ObservedGeneration: p.Generation}
	c.LastTransitionTime = metav1.NewTime(r.Clock.Now()).Rfc3339Copy() // as the API server stores it
	c.Reason, c.Message = r.validate(p)
	if c.Reason == reasonValid {
		c.Status = metav1.ConditionTrue
	}
	meta.SetStatusCondition(&status.Conditions, c)
	return status, nil
}

// validate describes the first part of a policy that can never match. If there is none, the reason is reasonValid.
func (r *policyStatusReconciler) validate(p *v1alpha1.MountPolicy) (reason, message string) {
	if _, err := metav1.LabelSelectorAsSelector(&p.Spec.NamespaceSelector); err != nil {
		return reasonInvalidSelector, fmt.Sprintf("correct namespaceSelector, which selects nothing: %.*s", v1alpha1.MaxStatusMessage, err.Error())
	}
	for i := range p.Spec.Allow {
		rule := p.Spec.Allow[i].Flat()
		for _, pattern := range slices.Concat([]v1alpha1.Pattern{rule.Source}, rule.Secrets, rule.Snapshots, rule.Workspaces) {
			for _, key := range policy.LabelKeys(pattern) {
				if !slices.Contains(r.Labels, key) {
					return reasonUnlistedLabel, fmt.Sprintf("allow[%d]: %s matches nothing: list the label %s in the chart's controller.labels", i, pattern, key)
				}
			}
		}
	}
	return reasonValid, "the policy is in effect"
}
