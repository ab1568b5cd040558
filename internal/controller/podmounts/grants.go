package podmounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/revocation"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const (
	// reasonRefused is the reason of the Event for a refusal.
	reasonRefused = "NodeMountRefused"
	// maxEventLength limits the refusal's message in an Event, in characters. It may quote a long source.
	maxEventLength = 700
)

// errStale means that a revocation was computed from an outdated annotation.
var errStale = errors.New("the Pod's grants have changed since they were read")

// grantReconciler writes the grant and attachments annotations of Pods.
type grantReconciler struct {
	*shared
	graceStart podMap[time.Time] // when the Pod or its claim was deleted; set by the first revocation
	reported   podMap[[]problem] // the current refusals that are already in the audit log and in Events
}

// SetupWithManager registers the reconciler, and the removal of stale freeze Leases at startup.
func (r *grantReconciler) SetupWithManager(mgr ctrl.Manager) error {
	if err := mgr.Add(manager.RunnableFunc(r.unfreezeAll)); err != nil {
		return err
	}
	b := ctrl.NewControllerManagedBy(mgr).Named("pods").For(&corev1.Pod{}).
		WithOptions(controllerOptions(podWorkers)).
		Watches(&v1alpha1.PodMounts{}, enqueue(r.mapObjectToPods), ignoreStatusUpdates()).
		WatchesRawSource(r.grantTrigger.source(&handler.EnqueueRequestForObject{}))
	r.watchPolicies(b, r.mapObjectToPods)
	return r.snapshots.Watch(b, handler.EnqueueRequestsFromMapFunc(r.mapSnapshotToPods)).Complete(r)
}

// Reconcile makes a Pod's annotations match the objects that select it.
func (r *grantReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var pod corev1.Pod
	err := r.client.Get(ctx, req.NamespacedName, &pod)
	if apierrors.IsNotFound(err) {
		r.graceStart.delete(req.NamespacedName)
		r.reported.delete(req.NamespacedName)
		return ctrl.Result{}, r.revokeUnlabelled(ctx, req.NamespacedName)
	}
	if err != nil {
		return ctrl.Result{}, err
	}
	desired, err := r.desiredState(ctx, &pod)
	if err != nil {
		return ctrl.Result{}, err
	}
	if entries := r.toRevoke(&pod, desired.mounts); len(entries) > 0 || len(toSuspend(desired.mounts)) > 0 {
		if remaining := r.remainingGrace(ctx, &pod); remaining > 0 {
			return ctrl.Result{RequeueAfter: remaining}, nil
		}
		if err := r.confirmDiscard(ctx, &pod, entries); err != nil {
			return ctrl.Result{}, err
		}
	}
	err = r.writeGrant(ctx, &pod, desired.mounts)
	if errors.Is(err, errStale) {
		return ctrl.Result{RequeueAfter: time.Second}, nil
	}
	if !isTerminating(&pod) {
		r.reportRefusals(&pod, r.allProblems(&pod, desired))
		err = errors.Join(err, r.writeAttachments(ctx, &pod, desired))
	}
	return ctrl.Result{}, err
}

// toRevoke returns the managed entries of a Pod's grant that are no longer desired. A pinned entry that is
// out of date is not among them: it stays until it can be replaced, or is suspended.
func (r *grantReconciler) toRevoke(pod *corev1.Pod, desired []desiredMount) []grant.Mount {
	keep := r.grantable(pod, desired)
	return slices.DeleteFunc(r.managedMounts(pod), func(entry grant.Mount) bool {
		return containsMount(keep, entry) ||
			slices.ContainsFunc(desired, func(m desiredMount) bool { return m.spec.pinned != nil && m.spec.pinned.Target == entry.Target })
	})
}

// toSuspend returns the suspended form of the pinned entries that are mounted although they are not allowed.
func toSuspend(desired []desiredMount) (entries []grant.Mount) {
	for _, m := range desired {
		if m.spec.suspend {
			entries = append(entries, *m.spec.pinned)
		}
	}
	return entries
}

// remainingGrace returns how long a revocation must still wait for a Pod that is shutting down. An object is
// often deleted together with its Pod or claim, while the Pod saves its files on SIGTERM. The grace period
// starts once per Pod and does not depend on the Pod's own, so a tenant cannot extend it.
func (r *grantReconciler) remainingGrace(ctx context.Context, pod *corev1.Pod) time.Duration {
	start, _ := r.graceStart.get(pod)
	switch claim, _ := r.claimOf(pod); {
	case !start.IsZero():
	case pod.DeletionTimestamp != nil: // the timestamp is the end of the Pod's own grace period
		start = pod.DeletionTimestamp.Add(-time.Duration(ptr.Deref(pod.DeletionGracePeriodSeconds, 0)) * time.Second)
	case claim.name != "":
		deleted, err := r.claimDeleted(ctx, pod.Namespace, claim)
		if err != nil {
			log.FromContext(ctx).Error(err, "revoking without a grace period")
		}
		if deleted {
			start = r.Clock.Now()
		}
	}
	now := r.Clock.Now()
	if start.After(now) { // clock skew, or a grace period that overflows a Duration
		start = now
	}
	r.graceStart.set(pod, start)
	return start.Add(r.RevocationGracePeriod).Sub(now)
}

// revokeUnlabelled revokes the grants of a Pod that left the cache because it lost the gateway label. Its
// agent would otherwise keep them mounted.
func (r *grantReconciler) revokeUnlabelled(ctx context.Context, name types.NamespacedName) error {
	var pod corev1.Pod
	if err := r.apiReader.Get(ctx, name, &pod); err != nil {
		return client.IgnoreNotFound(err)
	}
	if _, labelled := pod.Labels[r.Names.Label]; labelled {
		return nil
	}
	return r.revoke(ctx, &pod, r.managedMounts(&pod), nil)
}

// writeGrant replaces the managed entries of a Pod's grant. A tenant can make adding entries fail in many
// ways; the entries that are no longer desired are then revoked or suspended in a separate write.
func (r *grantReconciler) writeGrant(ctx context.Context, pod *corev1.Pod, desired []desiredMount) (err error) {
	current := r.managedMounts(pod)
	if !isTerminating(pod) && slices.ContainsFunc(r.grantable(pod, desired), func(m grant.Mount) bool { return !slices.Contains(current, m) }) {
		var written bool
		if written, err = r.replaceGrant(ctx, pod, desired); written {
			return nil
		}
	}
	return errors.Join(err, r.revoke(ctx, pod, r.toRevoke(pod, desired), toSuspend(desired)))
}

// replaceGrant writes the full desired set, unless the Pod has changed since it was read.
func (r *grantReconciler) replaceGrant(ctx context.Context, pod *corev1.Pod, desired []desiredMount) (written bool, err error) {
	current := r.managedMounts(pod)
	if slices.ContainsFunc(desired, func(m desiredMount) bool {
		return m.spec.object.Spec.Pods.SandboxClaim != "" && !containsMount(current, m.Mount)
	}) {
		// If the Pod's claim was deleted, its name may now belong to another user's claim.
		claim, _ := r.claimOf(pod)
		if claim.name == "" {
			return false, nil
		}
		if deleted, err := r.claimDeleted(ctx, pod.Namespace, claim); deleted || err != nil {
			return false, err
		}
	}
	text, err := r.mergeGrant(pod, r.grantable(pod, desired))
	if err == nil {
		written, err = r.annotate(ctx, pod, map[string]string{r.Names.Mounts: text, r.Names.Ready: ""})
	}
	if _, refused := errors.AsType[*grant.Refusal](err); refused || apierrors.IsInvalid(err) {
		return false, nil // too large for the Pod; the objects' status reports it
	}
	return written, err
}

// revoke removes entries from a Pod's grant, and replaces others with their suspended form. The patch does not
// conflict with other writes to the Pod, and it never grows the annotations, so their size limit cannot block it
// either.
func (r *grantReconciler) revoke(ctx context.Context, pod *corev1.Pod, entries, suspended []grant.Mount) error {
	if len(entries) == 0 && len(suspended) == 0 {
		return nil
	}
	text, err := grant.Merge(pod.Annotations[r.Names.Mounts], suspended, targetsOf(entries)...)
	if err != nil {
		return err
	}
	patch := revocation.Patch(pod, r.Names, &text)
	err = r.writeOrFreeze(ctx, pod, func(ctx context.Context) error { return r.patch(ctx, pod, types.JSONPatchType, patch) })
	if revocation.IsStale(err) {
		return errStale
	}
	return client.IgnoreNotFound(err)
}

// writeAttachments updates the Pod's attachments annotation, and keeps the entries of other writers.
func (r *grantReconciler) writeAttachments(ctx context.Context, pod *corev1.Pod, desired desiredState) error {
	if pod.Annotations[datalayer.AttachmentsAnnotation] == "" && len(desired.attachments) == 0 {
		return nil
	}
	current := datalayer.PodAttachments(pod)
	updated := slices.DeleteFunc(slices.Clone(current), func(a datalayer.Attachment) bool { return isManaged(a.AttachedBy) })
	problems := slices.Concat(desired.problems, r.credentialProblems(pod, desired.mounts))
	for _, a := range desired.attachments {
		for _, p := range problems {
			if v1alpha1.OriginUID(a.AttachedBy) == p.objectUID && a.Target == p.target {
				a.Code = p.code
			}
		}
		updated = append(updated, a)
	}
	if slices.Equal(current, updated) {
		return nil
	}
	var text []byte
	if len(updated) > 0 {
		var err error
		if text, err = json.Marshal(updated); err != nil {
			return err
		}
	}
	_, err := r.annotate(ctx, pod, map[string]string{datalayer.AttachmentsAnnotation: string(text)})
	return err
}

// annotate sets annotations of a Pod, and removes those whose value is empty. If the Pod has changed since it
// was read, nothing is written; that change triggers another reconcile.
func (r *grantReconciler) annotate(ctx context.Context, pod *corev1.Pod, values map[string]string) (written bool, err error) {
	annotations := map[string]any{}
	for name, value := range values {
		annotations[name] = nil
		if value != "" {
			annotations[name] = value
		}
	}
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{"resourceVersion": pod.ResourceVersion, "annotations": annotations}})
	if err == nil {
		err = r.patch(ctx, pod, types.MergePatchType, body)
	}
	if apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

// patch patches a Pod and, on success, replaces *pod with the response.
func (r *grantReconciler) patch(ctx context.Context, pod *corev1.Pod, patchType types.PatchType, body []byte) error {
	var patched corev1.Pod
	patched.Namespace, patched.Name = pod.Namespace, pod.Name
	if err := r.client.Patch(ctx, &patched, client.RawPatch(patchType, body)); err != nil {
		return err
	}
	*pod = patched
	return nil
}

// reportRefusals audits each refusal that is new since the previous reconcile, and emits an Event for it. A
// refusal that only has a new message gets only an Event.
func (r *grantReconciler) reportRefusals(pod *corev1.Pod, problems []problem) {
	previous, _ := r.reported.get(pod)
	problems = slices.DeleteFunc(problems, func(p problem) bool { return p.code == "" })
	for _, p := range problems {
		if !slices.ContainsFunc(previous, func(old problem) bool { return old.mount == p.mount && old.code == p.code }) {
			audit.Log(r.AuditLog, audit.Record{
				Action: audit.Refuse, Node: pod.Spec.NodeName, Namespace: pod.Namespace, Pod: pod.Name, PodUID: string(pod.UID), Mount: p.mount, Code: p.code,
				Policy: p.policy, User: p.user,
			})
		}
		if r.Events != nil && !slices.Contains(previous, p) {
			message := fmt.Sprintf("%.*s", maxEventLength, p.target+": "+p.message)
			r.Events.Eventf(pod, corev1.EventTypeWarning, reasonRefused, "%s (%s, PodMounts %s)", message, p.code, p.objectName)
		}
	}
	r.reported.set(pod, problems)
}
