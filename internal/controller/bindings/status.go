package bindings

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/sandboxes"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

const (
	// statusWorkers is more than one, so that neither an object with thousands of Pods nor a slow claim delays the others.
	statusWorkers = 16
	// statusDelayPerPod is how long events are batched for each Pod of an object after the first, because
	// computing the status takes time for each. An object with 50 Pods waits for 25 ms.
	statusDelayPerPod = 500 * time.Microsecond
	// waitDelayPerObject extends Config.WaitReportDelay for each object that waits. In a burst all waits are long, and
	// reporting them would make them longer.
	waitDelayPerObject = 20 * time.Millisecond
)

// statusReconciler writes the status of MountBinding objects.
type statusReconciler struct {
	*shared

	mu           sync.Mutex                         // guards tracked and waitingSince; no other lock is taken under it
	waitingSince map[types.NamespacedName]time.Time // of the objects whose wait is not in their status yet
	tracked      map[types.NamespacedName]trackedTargets

	resumedAt objectMap[time.Time] // see holdBackResumes
	lifecycle sandboxes.Controller
}

// SetupWithManager registers the reconciler.
func (r *statusReconciler) SetupWithManager(mgr ctrl.Manager) error {
	onPodEvent := enqueueAfter(r.delay, r.mapPodToObjects)
	// The controller's own status writes are batched too, or each would cause the next while Pods change.
	onObjectEvent := enqueueAfter(r.delay, mapToSelf)
	b := ctrl.NewControllerManagedBy(mgr).Named("mountbindings").
		WithOptions(access.TakeTurns(controllerOptions(statusWorkers), r.client, &v1alpha1.MountBinding{})).
		WatchesRawSource(source.Func(r.waitForPolicies)).
		WatchesRawSource(r.statusTrigger.source(onPodEvent)).
		WatchesRawSource(r.objectStatusTrigger.source(onObjectEvent))
	r.Bindings.Watch(b, &handler.EnqueueRequestForObject{}, ignoreStatusUpdates())
	r.Bindings.Watch(b, onObjectEvent)
	r.Pods.Watch(b, onPodEvent)
	r.watchPolicies(b, mapToSelf)
	r.watchSnapshots(b, mapToSelf)
	if err := r.setUpSandboxes(b); err != nil {
		return err
	}
	return b.Complete(r.onceSynced(r))
}

// delay returns how long to batch events before an object's status is recomputed.
func (r *statusReconciler) delay(req ctrl.Request) time.Duration {
	furtherPods := max(r.trackedOf(req.NamespacedName).pods-1, 0)
	return min(time.Duration(furtherPods)*statusDelayPerPod, r.StatusDelay)
}

// Reconcile computes an object's status from its Pods, and writes it if it has changed.
func (r *statusReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var o v1alpha1.MountBinding
	if err := r.client.Get(ctx, req.NamespacedName, &o); err != nil {
		r.untrack(req.NamespacedName)
		r.resumedAt.delete(req.NamespacedName)
		r.lifecycle.Forget(req.NamespacedName)
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	if decode.Problem(&o) != "" {
		return r.reportUndecodable(ctx, &o, o.Status.Conditions)
	}
	results, targets, err := r.evaluatePods(ctx, &o)
	if err != nil {
		return ctrl.Result{}, err
	}
	r.track(&o, targets, len(results))
	recheckAfter := r.holdBackResumes(&o, results)
	status := r.computeStatus(ctx, &o, results)
	if o.Spec.Sandbox != nil {
		return r.reconcileSandbox(ctx, &o, status, recheckAfter)
	}
	withheldFor, err := r.writeStatus(ctx, &o, status)
	return ctrl.Result{RequeueAfter: cmp.Or(withheldFor, recheckAfter)}, ignoreOutdated(err)
}

// writeStatus gives o a status. If that only replaces one wait with another, it returns for how long it is withheld.
func (r *statusReconciler) writeStatus(ctx context.Context, o *v1alpha1.MountBinding, status v1alpha1.MountBindingStatus) (withheldFor time.Duration, _ error) {
	key := client.ObjectKeyFromObject(o)
	if equality.Semantic.DeepEqual(status, o.Status) {
		r.endWait(key)
		return 0, nil
	}
	mayBeWithheld := isWaiting(o) && !sandboxes.Advances(o, status)
	o.Status = status
	if mayBeWithheld && isWaiting(o) {
		if delay := r.remainingWait(key); delay > 0 {
			return delay, nil
		}
	}
	r.endWait(key)
	if err := r.client.Status().Update(ctx, o); err != nil {
		return 0, fmt.Errorf("writing the status: %w", err)
	}
	return 0, nil
}

// ignoreOutdated returns nil for the error of a write that was based on an outdated object, because an event follows.
func ignoreOutdated(err error) error {
	if apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// isWaiting reports whether an object's status has no result for its generation: neither success nor a failure.
func isWaiting(o *v1alpha1.MountBinding) bool {
	c := o.ReadyCondition()
	return c.Status != metav1.ConditionTrue && v1alpha1.Explain(c.Reason).State != v1alpha1.MountFailed
}

// remainingWait returns how long a status that replaces one wait with another is still withheld. Most waits end
// within moments, and each status costs a write to etcd.
func (r *statusReconciler) remainingWait(object types.NamespacedName) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waitingSince == nil {
		r.waitingSince = map[types.NamespacedName]time.Time{}
	}
	if _, known := r.waitingSince[object]; !known {
		r.waitingSince[object] = r.Clock.Now()
	}
	others := len(r.waitingSince) - 1
	delay := r.WaitReportDelay + time.Duration(others)*waitDelayPerObject
	remaining := delay - r.Clock.Since(r.waitingSince[object])
	return min(remaining, r.WaitReportDelay) // the burst may end sooner
}

// endWait records that no status of an object is withheld.
func (r *statusReconciler) endWait(object types.NamespacedName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.waitingSince, object)
}

// evaluatePods returns a result for each Pod of an object, most relevant first, and the targets to track
// by Pod name.
func (r *statusReconciler) evaluatePods(ctx context.Context, o *v1alpha1.MountBinding) (results []podResult, tracked map[string][]string, err error) {
	previous := r.previousTargets(o)
	pods, err := r.podsToEvaluate(ctx, o, previous)
	if err != nil {
		return nil, nil, fmt.Errorf("listing the Pods: %w", err)
	}
	tracked = map[string][]string{}
	for i := range pods {
		pod := &pods[i]
		if o.Spec.Sandbox != nil && !admitsClaim(o, claimLabelOf(pod)) { // an earlier Pod, which a lost node keeps for ever
			continue
		}
		desired, err := r.desiredState(ctx, pod)
		if err != nil {
			return nil, nil, err
		}
		targets, unmounting := r.pendingUnmounts(o, pod, desired.mounts, previous[pod.Name])
		targets = targets[:min(len(targets), v1alpha1.MaxStatusMounts)]
		if len(targets) > 0 {
			tracked[pod.Name] = targets
		}
		if result, isRelevant := r.resultOf(o, pod, desired, unmounting); isRelevant {
			result.Targets = targets
			results = append(results, result)
		}
	}
	slices.SortFunc(results, func(a, b podResult) int { return cmp.Or(a.rank()-b.rank(), strings.Compare(a.Name, b.Name)) })
	return results, tracked, nil
}

// resultOf returns the state of an object in a Pod, or false if the Pod neither gets nor still has any of its mounts.
func (r *statusReconciler) resultOf(o *v1alpha1.MountBinding, pod *corev1.Pod, desired desiredState, unmounting []problem) (podResult, bool) {
	if !r.selects(o, pod) || podinfo.IsTerminating(pod) {
		if len(unmounting) == 0 {
			return podResult{}, false
		}
		return r.evaluatePod(o, pod, nil, unmounting), true
	}
	if slices.Contains(desired.ignored, o.UID) {
		message := fmt.Sprintf("the author's objects ask for more than %d mounts in this Pod: delete some", maxAuthorMounts)
		desired.problems = append(desired.problems, problem{objectUID: o.UID, reason: v1alpha1.ReasonLimitExceeded, message: message})
	}
	problems := slices.Concat(r.allProblems(pod, desired), unmounting)
	return r.evaluatePod(o, pod, desired.mounts, problems), true
}

// computeStatus returns an object's new status.
func (r *statusReconciler) computeStatus(ctx context.Context, o *v1alpha1.MountBinding, results []podResult) v1alpha1.MountBindingStatus {
	status := v1alpha1.MountBindingStatus{Conditions: slices.Clone(o.Status.Conditions), TotalPods: int32(len(results)), Mounts: worstMounts(results)}
	status.Sandbox = o.Status.Sandbox
	status.Claim = boundClaim(o) // also that of an owner reference, which a deletion with --cascade=orphan removes
	for i, result := range results {
		if result.Ready {
			status.ReadyPods++
		}
		if i < v1alpha1.MaxStatusPods {
			status.Pods = append(status.Pods, result.PodStatus)
		}
	}
	status.Summary = fmt.Sprintf("%d/%d", status.ReadyPods, status.TotalPods)
	var reports grant.WorkspaceReports
	if len(results) == 1 {
		status.UnmountedCopies = results[0].unmountedCopies
		reports = results[0].workspaces
	}
	status.Workspaces = r.workspaceStatuses(o, status.Mounts, reports)
	unsaved := r.addFinalSaves(o, &status)

	ready := r.readyCondition(ctx, o, results, unsaved)
	ready.Type = v1alpha1.ConditionReady
	ready.ObservedGeneration = o.Generation
	ready.LastTransitionTime = metav1.NewTime(r.Clock.Now())
	meta.SetStatusCondition(&status.Conditions, ready)
	r.setSaved(o, &status)
	r.setChangesLost(o, &status)
	return status
}

// readyCondition describes the first result. unsaved is a target whose final save is awaited, or "".
func (r *statusReconciler) readyCondition(ctx context.Context, o *v1alpha1.MountBinding, results []podResult, unsaved string) metav1.Condition {
	ready := func(reason, message string) metav1.Condition {
		return metav1.Condition{Status: metav1.ConditionTrue, Reason: reason, Message: message}
	}
	notReady := func(reason, message string) metav1.Condition {
		return metav1.Condition{Status: metav1.ConditionFalse, Reason: reason, Message: message}
	}
	cannotResolveClaim := o.Spec.Pods.SandboxClaim != "" && !r.claimsSynced(o.Namespace)
	switch {
	case len(results) > 0 && !results[0].Ready:
		return notReady(results[0].Reason, results[0].Name+": "+results[0].Message)
	case unsaved != "":
		return notReady(v1alpha1.ReasonUnmounting, unsaved+": "+waitingForFinalSave)
	case len(results) == 0 && cannotResolveClaim:
		return notReady(v1alpha1.ReasonNoPods, "the controller cannot list Sandboxes and SandboxClaims: see its log")
	case len(results) == 0:
		return notReady(v1alpha1.ReasonNoPods, r.describeNoPods(ctx, o))
	case results[0].Reason != "": // an attachment is missing
		return ready(results[0].Reason, results[0].Name+" starts without "+results[0].Message)
	}
	return ready(v1alpha1.ReasonMounted, fmt.Sprintf("%d of %[1]d Pods have all mounts", len(results)))
}

// describeNoPods names the cause if an object's only Pod has failed, as after an eviction by kubelet.
func (r *statusReconciler) describeNoPods(ctx context.Context, o *v1alpha1.MountBinding) string {
	noMatch := "no running Pod with the gateway's label matches spec.pods"
	if claim := boundClaim(o); claim.UID != "" {
		noMatch += fmt.Sprintf(" and belongs to the SandboxClaim with the UID %s. For another claim, delete the MountBinding and create it again", claim.UID)
	}
	pods, err := r.podsFor(ctx, o)
	mayLackAccess := o.Spec.Author != nil // an author can name any Pod
	if err != nil || len(pods) != 1 || mayLackAccess {
		return noMatch
	}
	if pod := &pods[0]; r.selects(o, pod) && pod.DeletionTimestamp == nil && podProblem(pod) != "" {
		return pod.Name + ": " + podProblem(pod)
	}
	return noMatch
}

// worstMounts returns each target's state in the Pod that is furthest from ready.
func worstMounts(results []podResult) []v1alpha1.MountStatus {
	worst := map[string]v1alpha1.MountStatus{}
	for _, result := range results {
		for _, m := range result.mounts {
			if len(results) > 1 {
				m.CopyID = ""
				m.Size = nil
			}
			other, seen := worst[m.Target]
			loss := cmp.Or(m.ChangesLost, other.ChangesLost) // the Pods that wait for a workspace must not hide it
			if seen && progress(other.State) <= progress(m.State) {
				m = other
			}
			m.ChangesLost = loss
			worst[m.Target] = m
		}
	}
	mounts := slices.SortedFunc(maps.Values(worst), func(a, b v1alpha1.MountStatus) int { return strings.Compare(a.Target, b.Target) })
	return mounts[:min(len(mounts), v1alpha1.MaxStatusMounts)]
}
