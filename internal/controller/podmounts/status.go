package podmounts

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

const (
	// maxStatusPods limits the length of status.pods.
	maxStatusPods = 20
	// maxMessageLength limits a Pod's message, in characters. The API server rejects very long ones.
	maxMessageLength = 2000

	// statusWorkers is more than one, so that an object with thousands of Pods does not delay the others.
	statusWorkers = 4
	// statusDelayPerPod is how long events are batched for each Pod of an object after the first, because
	// computing the status takes time for each. An object with 50 Pods waits for 25 ms.
	statusDelayPerPod = 500 * time.Microsecond
)

// The Ready condition. Its reason is one of these, or a grant.Code.
const (
	conditionReady = "Ready"
	reasonMounted  = "Mounted"
	reasonNoPods   = "NoPods"
	reasonWaiting  = "Waiting"
)

// validReason matches the codes that the API server accepts as a reason. Any other would block status updates.
var validReason = regexp.MustCompile(`^[A-Z][A-Z0-9_]{0,126}[A-Z0-9]$`)

// statusReconciler writes the status of PodMounts objects.
type statusReconciler struct {
	*shared

	mu      sync.Mutex // guards tracked; no other lock is taken under it
	tracked map[types.NamespacedName]trackedTargets
}

// SetupWithManager registers the reconciler.
func (r *statusReconciler) SetupWithManager(mgr ctrl.Manager) error {
	onPodEvent := enqueueAfter(r.delay, r.mapPodToObjects)
	// The controller's own status writes are batched too, or each would cause the next while Pods change.
	onObjectEvent := enqueueAfter(r.delay, mapToSelf)
	b := ctrl.NewControllerManagedBy(mgr).Named("podmounts").For(&v1alpha1.PodMounts{}, ignoreStatusUpdates()).
		WithOptions(controllerOptions(statusWorkers)).
		Watches(&v1alpha1.PodMounts{}, onObjectEvent).
		Watches(&corev1.Pod{}, onPodEvent).
		WatchesRawSource(r.statusTrigger.source(onPodEvent))
	r.watchPolicies(b, mapToSelf)
	return r.snapshots.Watch(b, handler.EnqueueRequestsFromMapFunc(r.mapSnapshotToObjects)).Complete(r)
}

// delay returns how long to batch events before an object's status is recomputed.
func (r *statusReconciler) delay(req ctrl.Request) time.Duration {
	return min(time.Duration(max(r.trackedOf(req.NamespacedName).pods-1, 0))*statusDelayPerPod, r.StatusDelay)
}

// Reconcile computes an object's status from its Pods, and writes it if it has changed.
func (r *statusReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var o v1alpha1.PodMounts
	if err := r.client.Get(ctx, req.NamespacedName, &o); err != nil {
		r.untrack(req.NamespacedName)
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	results, targets, err := r.evaluatePods(ctx, &o)
	if err != nil {
		return ctrl.Result{}, err
	}
	r.track(&o, targets, len(results))
	status := computeStatus(&o, results, metav1.NewTime(r.Clock.Now()))
	if reflect.DeepEqual(status, o.Status) {
		return ctrl.Result{}, nil
	}
	o.Status = status
	if err := r.client.Status().Update(ctx, &o); !apierrors.IsConflict(err) { // the newer version triggers another reconcile
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	return ctrl.Result{}, nil
}

// podResult is an entry of status.pods with the code of its first failure.
type podResult struct {
	v1alpha1.PodStatus
	code grant.Code
}

// rank sorts Pods that are not ready before ready ones, and within each group those with a failure first.
func (p podResult) rank() int {
	rank := 0
	if p.Ready {
		rank += 2
	}
	if p.code == "" {
		rank++
	}
	return rank
}

// evaluatePods returns a result for each Pod of an object, most relevant first, and the targets to track
// by Pod name.
func (r *statusReconciler) evaluatePods(ctx context.Context, o *v1alpha1.PodMounts) (results []podResult, tracked map[string][]string, err error) {
	previous := r.previousTargets(o)
	pods, err := r.podsToEvaluate(ctx, o, previous)
	if err != nil {
		return nil, nil, err
	}
	tracked = map[string][]string{}
	for i := range pods {
		pod := &pods[i]
		desired, err := r.desiredState(ctx, pod)
		if err != nil {
			return nil, nil, err
		}
		targets, unmounting := r.pendingUnmounts(o, pod, desired.mounts, previous[pod.Name])
		if len(targets) > 0 {
			tracked[pod.Name] = targets
		}
		var result podResult
		switch {
		case r.selects(o, pod) && !isTerminating(pod):
			result = r.evaluatePod(o, pod, desired.mounts, slices.Concat(r.allProblems(pod, desired), unmounting))
		case len(unmounting) > 0:
			result = r.evaluatePod(o, pod, nil, unmounting)
		default:
			continue
		}
		result.Targets = targets
		results = append(results, result)
	}
	slices.SortFunc(results, func(a, b podResult) int { return cmp.Or(a.rank()-b.rank(), strings.Compare(a.Name, b.Name)) })
	return results, tracked, nil
}

// evaluatePod compares an object's desired mounts with the status that the Pod's agent reports. It ignores
// the mounts and problems of other objects.
func (r *statusReconciler) evaluatePod(o *v1alpha1.PodMounts, pod *corev1.Pod, desired []desiredMount, problems []problem) podResult {
	result := podResult{PodStatus: v1alpha1.PodStatus{Name: pod.Name, Ready: true}}
	var messages []string
	report := func(message string, code grant.Code, optional bool) {
		messages = append(messages, message)
		result.code, result.Ready = cmp.Or(result.code, code), result.Ready && optional
	}
	hasProblem := map[string]bool{} // by target
	for _, p := range problems {
		if p.objectUID != o.UID {
			continue
		}
		hasProblem[p.target] = true
		if p.message != "" {
			report(p.target+": "+p.message, p.code, p.optional)
		}
	}
	granted := r.managedMounts(pod)
	status, upToDate := r.agentStatus(pod)
	if !upToDate {
		report("waiting for the agent of its node", "", false)
	}
	for _, m := range desired {
		if !upToDate || m.spec.object.UID != o.UID || hasProblem[m.spec.Target] {
			continue
		}
		key, mounted := m.Target, slices.Contains(status.Mounted, m.Target)
		if status.Failed[key] == "" && !mounted {
			key = grant.WholeSet
		}
		switch code := status.Failed[key]; {
		case !containsMount(granted, m.Mount), code == "" && !mounted: // the target may still hold a different mount
			report(m.Target+": not mounted yet", "", false)
		case code != "": // CodeHeld on a mounted target means that a process still holds the mount it replaced
			report(m.Target+": "+cmp.Or(status.Messages[key], string(code)), code, m.spec.optional && !code.Transient() && code != grant.CodeHeld)
		}
	}
	if result.code != "" && !validReason.MatchString(string(result.code)) {
		result.code = grant.CodeMountFailed
	}
	result.Message = fmt.Sprintf("%.*s", maxMessageLength, strings.Join(messages, "; "))
	return result
}

// computeStatus returns an object's new status. The Ready condition describes the first result.
func computeStatus(o *v1alpha1.PodMounts, results []podResult, now metav1.Time) v1alpha1.PodMountsStatus {
	status := v1alpha1.PodMountsStatus{Conditions: slices.Clone(o.Status.Conditions)}
	ready := 0
	for i, result := range results {
		if result.Ready {
			ready++
		}
		if i < maxStatusPods {
			status.Pods = append(status.Pods, result.PodStatus)
		}
	}
	status.Summary = fmt.Sprintf("%d/%d", ready, len(results))

	c := metav1.Condition{Type: conditionReady, Status: metav1.ConditionFalse, ObservedGeneration: o.Generation, LastTransitionTime: now}
	switch {
	case len(results) == 0:
		c.Reason, c.Message = reasonNoPods, "no running Pod with the gateway's label matches spec.pods"
	case ready < len(results):
		c.Reason, c.Message = string(cmp.Or(results[0].code, reasonWaiting)), fmt.Sprintf("%s: %s", results[0].Name, results[0].Message)
	case results[0].Message != "": // an attachment is missing
		c.Status, c.Reason, c.Message = metav1.ConditionTrue, string(results[0].code), fmt.Sprintf("%s starts without %s", results[0].Name, results[0].Message)
	default:
		c.Status, c.Reason, c.Message = metav1.ConditionTrue, reasonMounted, fmt.Sprintf("%d of %d Pods have all mounts", ready, len(results))
	}
	meta.SetStatusCondition(&status.Conditions, c)
	return status
}
