package bindings

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/revocation"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const (
	// reasonRefused is the reason of the Event for a refusal.
	reasonRefused = "NodeMountRefused"
	// maxEventLength limits the refusal's message in an Event, in characters. It may quote a long source.
	maxEventLength = 700
)

// grantReconciler writes the grant annotation of Pods, and the annotations that accompany it: attachments, discards,
// snapshots and charges. Its fields hold what it remembers of each Pod between two reconciles.
type grantReconciler struct {
	*shared
	graceStart objectMap[time.Time]      // when the Pod or its SandboxClaim was deleted; set by the first revocation
	orphanedAt objectMap[time.Time]      // since when the Pod has entries of a deleted MountBinding
	reported   objectMap[[]problem]      // the current refusals that are already in the audit log and in Events
	granted    objectMap[grantedEntries] // the entries that the Pod has had; see confirmNewMounts
	unrevoked  objectMap[time.Time]      // since when a revocation in the Pod has been failing
}

// SetupWithManager registers the reconciler, its metric, and the removal of stale freeze Leases at startup.
func (r *grantReconciler) SetupWithManager(mgr ctrl.Manager) error {
	if err := mgr.Add(manager.RunnableFunc(r.unfreezeAll)); err != nil {
		return fmt.Errorf("registering the removal of stale Leases: %w", err)
	}
	if err := r.Metrics.Register(r.unrevokedGauge()); err != nil {
		return fmt.Errorf("registering the metric of revocations: %w", err)
	}
	b := r.reconcilePods(mgr, "pods", &r.grantTrigger)
	return r.watchCharges(b).Complete(r.onceSynced(r))
}

// Reconcile makes a Pod's annotations match the MountBindings that select it.
func (r *grantReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var pod corev1.Pod
	err := r.client.Get(ctx, req.NamespacedName, &pod)
	if apierrors.IsNotFound(err) {
		r.forget(req.NamespacedName)
		return ctrl.Result{}, r.revokeUnlabelled(ctx, req.NamespacedName)
	}
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("getting the Pod: %w", err)
	}
	desired, err := r.desiredState(ctx, &pod)
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("computing the desired mounts: %w", err)
	}
	defer r.rememberGranted(ctx, &pod) // Each write below replaces pod with the response.

	mounts := desired.withMissing(r.grantable(&pod, desired.mounts))
	current := r.managedMounts(&pod)
	kept := slices.DeleteFunc(slices.Clone(current), func(m grant.Mount) bool { return !keepsMount(mounts, m) })
	needsRevocation := len(kept) < len(current)
	hasNewEntry := slices.ContainsFunc(mounts, func(m grant.Mount) bool { return !slices.Contains(current, m) })

	replaceDelay := r.remainingReplaceDelay(ctx, &pod, mounts)
	if needsRevocation {
		grace := r.remainingGrace(ctx, &pod)
		if delay := max(replaceDelay, grace); delay > 0 {
			return ctrl.Result{RequeueAfter: delay}, nil
		}
	}

	var replaced bool
	var replaceErr, revokeErr error
	if hasNewEntry && !podinfo.IsTerminating(&pod) {
		if !r.reserve(ctx, &pod, desired) {
			// The next attempt refuses the copy that no longer fits, so this cannot starve a revocation.
			return ctrl.Result{RequeueAfter: time.Millisecond}, nil
		}
		replaced, replaceErr = r.replaceGrant(ctx, &pod, desired, mounts)
	}
	// A tenant can make replaceGrant fail in many ways, so a revocation must not depend on it.
	if needsRevocation && !replaced {
		revokeErr = r.revoke(ctx, &pod, desired.withMissing(kept), kept)
	}
	r.recordRevocation(&pod, revokeErr)
	if errors.Is(revokeErr, revocation.ErrStale) {
		return ctrl.Result{RequeueAfter: time.Second}, nil
	}

	var annotateErr error
	if !podinfo.IsTerminating(&pod) {
		r.reportRefusals(&pod, r.allProblems(&pod, desired))
		annotations := r.otherAnnotations(&pod, desired, r.managedMounts(&pod))
		_, annotateErr = r.annotate(ctx, &pod, annotations)
	}
	if err := errors.Join(replaceErr, revokeErr, annotateErr); err != nil {
		return ctrl.Result{}, err
	}
	if slices.ContainsFunc(desired.problems, func(p problem) bool { return p.code == grant.CodeLimitExceeded }) {
		return ctrl.Result{RequeueAfter: limitRetryInterval}, nil
	}
	return ctrl.Result{}, nil
}

// forget drops what is remembered of a Pod that has left the cache. revokeUnlabelled decides about r.unrevoked.
func (r *grantReconciler) forget(pod types.NamespacedName) {
	r.graceStart.delete(pod)
	r.orphanedAt.delete(pod)
	r.reported.delete(pod)
	r.granted.delete(pod)
	r.growing.delete(pod)
}

// remainingReplaceDelay returns how long the entries of deleted objects may still stay, if removing them is the only
// change to a Pod's mounts. `kubectl replace --force` deletes an object and creates it again, and a remount would
// take the working directory from the Pod's processes.
func (r *grantReconciler) remainingReplaceDelay(ctx context.Context, pod *corev1.Pod, mounts []grant.Mount) time.Duration {
	isOrphan := func(m grant.Mount) bool {
		if containsMount(mounts, m) {
			return false
		}
		key := client.ObjectKey{Namespace: pod.Namespace, Name: v1alpha1.OriginName(m.UID)}
		err := r.client.Get(ctx, key, &v1alpha1.MountBinding{})
		return apierrors.IsNotFound(err)
	}
	current := r.managedMounts(pod)
	withoutOrphans := slices.DeleteFunc(slices.Clone(current), isOrphan)
	removesOnlyOrphans := len(withoutOrphans) < len(current) && sameMounts(withoutOrphans, mounts)
	if !removesOnlyOrphans {
		r.orphanedAt.delete(client.ObjectKeyFromObject(pod))
		return 0
	}
	start, known := r.orphanedAt.get(pod)
	if !known {
		start = r.Clock.Now()
		r.orphanedAt.set(pod, start)
	}
	return r.ReplaceDelay - r.Clock.Since(start)
}

// remainingGrace returns how long a revocation must still wait for a Pod that is shutting down. An object is
// often deleted together with its Pod or claim, while the Pod saves its files on SIGTERM. The grace period
// starts once per Pod and does not depend on the Pod's own, so a tenant cannot extend it.
func (r *grantReconciler) remainingGrace(ctx context.Context, pod *corev1.Pod) time.Duration {
	start, _ := r.graceStart.get(pod)
	if start.IsZero() {
		start = r.shutdownStart(ctx, pod)
	}
	now := r.Clock.Now()
	if start.After(now) { // clock skew, or a grace period that overflows a Duration
		start = now
	}
	r.graceStart.set(pod, start)
	return start.Add(r.RevocationGracePeriod).Sub(now)
}

// shutdownStart returns when a Pod was deleted, or the current time if only its SandboxClaim was. It returns the zero
// time if neither is known to be deleted.
func (r *grantReconciler) shutdownStart(ctx context.Context, pod *corev1.Pod) time.Time {
	if pod.DeletionTimestamp != nil { // The timestamp is the end of the Pod's own grace period.
		ownGrace := time.Duration(ptr.Deref(pod.DeletionGracePeriodSeconds, 0)) * time.Second
		return pod.DeletionTimestamp.Add(-ownGrace)
	}
	claim, _ := r.claimOf(pod)
	if claim.name == "" {
		return time.Time{}
	}
	deleted, err := r.claimDeleted(ctx, pod.Namespace, claim)
	if err != nil {
		log.FromContext(ctx).Error(err, "revoking without a grace period")
	}
	if !deleted {
		return time.Time{}
	}
	return r.Clock.Now()
}

// revokeUnlabelled revokes the grants of a Pod that left the cache because it lost the gateway label. Its
// agent would otherwise keep them mounted.
func (r *grantReconciler) revokeUnlabelled(ctx context.Context, name types.NamespacedName) error {
	var pod corev1.Pod
	if err := r.apiReader.Get(ctx, name, &pod); client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("getting the Pod: %w", err)
	}
	if _, labelled := pod.Labels[r.Names.Label]; labelled || len(r.managedMounts(&pod)) == 0 {
		r.unrevoked.delete(name)
		return nil
	}
	err := client.IgnoreNotFound(r.keepOnly(ctx, &pod, nil))
	r.recordRevocation(&pod, err)
	return err
}

// replaceGrant replaces the managed entries of a Pod's grant, unless the Pod has changed since it was read.
func (r *grantReconciler) replaceGrant(ctx context.Context, pod *corev1.Pod, desired desiredState, mounts []grant.Mount) (written bool, err error) {
	if r.awaitsBinder(pod, desired.mounts) {
		return false, nil
	}
	confirmed, err := r.confirmNewMounts(ctx, pod, desired.mounts)
	if err != nil || !confirmed {
		return false, err
	}
	values := r.otherAnnotations(pod, desired, mounts)
	if !sameMounts(r.managedMounts(pod), mounts) {
		values[r.Names.Ready] = ""
	}
	values[r.Names.Mounts], err = r.mergeGrant(pod, mounts)
	if _, refused := errors.AsType[*grant.Refusal](err); refused {
		return false, nil // The grant is unreadable or would be too large. mergeProblems reports that.
	}
	if err != nil {
		return false, fmt.Errorf("merging the grant: %w", err)
	}
	written, err = r.annotate(ctx, pod, values)
	if apierrors.IsInvalid(err) {
		return false, nil // The Pod's annotations would be too large together. The status shows the mounts as missing.
	}
	return written, err
}

// revoke removes all managed entries from a Pod's grant but the kept ones. marked and unmarked both list those, with and
// without the fields that withMissing sets. The marks can exceed the size limit of the Pod's annotations, which must
// not prevent a revocation, so a failed attempt is repeated without them.
func (r *grantReconciler) revoke(ctx context.Context, pod *corev1.Pod, marked, unmarked []grant.Mount) error {
	err := r.keepOnly(ctx, pod, marked)
	failed := err != nil && !errors.Is(err, revocation.ErrStale)
	if failed && !slices.Equal(marked, unmarked) {
		err = r.keepOnly(ctx, pod, unmarked)
	}
	return client.IgnoreNotFound(err)
}

// keepOnly makes kept the only managed entries of a Pod's grant, with a patch that does not conflict with other writes
// to the Pod. After a write, *pod is the response.
func (r *grantReconciler) keepOnly(ctx context.Context, pod *corev1.Pod, kept []grant.Mount) error {
	text, err := r.mergeGrant(pod, kept)
	if err != nil {
		return fmt.Errorf("merging the grant: %w", err)
	}
	return r.writeOrFreeze(ctx, pod, func(ctx context.Context) error {
		written, err := revocation.Write(ctx, podClient{r.shared, pod.Namespace}, pod, r.Names, &text)
		if err != nil {
			return err
		}
		*pod = *written
		return nil
	})
}

// otherAnnotations returns the annotations, apart from the grant itself, that must change for a Pod whose grant has
// these managed entries.
func (r *grantReconciler) otherAnnotations(pod *corev1.Pod, desired desiredState, entries []grant.Mount) map[string]string {
	snapshots := r.snapshotsAfter(pod, desired.mounts, entries)
	oldAndNewSnapshots := slices.Concat(r.snapshotsOf(pod), snapshots)
	values := map[string]string{
		r.Names.Snapshots: encodeList(snapshots),
		r.Names.Charges:   r.chargesOf(pod, oldAndNewSnapshots, entries...).encode(),
	}
	// Without a status the Pod's copies are unknown, so the discards stay as they are.
	if status, err := grant.DecodeStatus(pod.Annotations[r.Names.Ready]); err == nil {
		discards := append(grant.DecodeDiscards(pod.Annotations[r.Names.Discards]), desired.discards...)
		values[r.Names.Discards] = encodeList(discards.Pending(status.Copies))
	}
	if attachments := r.attachmentsAfter(pod, desired); !slices.Equal(attachments, datalayer.PodAttachments(pod)) {
		values[datalayer.AttachmentsAnnotation] = encodeList(attachments)
	}
	maps.DeleteFunc(values, func(name, value string) bool { return pod.Annotations[name] == value })
	return values
}

// attachmentsAfter returns the attachments that a Pod should list: those of other writers, and the desired ones, each
// with the code of its refusal if it has one.
func (r *grantReconciler) attachmentsAfter(pod *corev1.Pod, desired desiredState) []datalayer.Attachment {
	attachments := slices.DeleteFunc(datalayer.PodAttachments(pod), func(a datalayer.Attachment) bool { return isManaged(a.AttachedBy) })
	problems := slices.Concat(desired.problems, r.credentialProblems(pod, desired.mounts))
	for _, a := range desired.attachments {
		for _, p := range problems {
			if v1alpha1.OriginName(a.AttachedBy) == p.objectName && a.Target == p.target {
				a.Code = p.code
			}
		}
		attachments = append(attachments, a)
	}
	return attachments
}

// encodeList returns JSON, or "" for an empty list.
func encodeList[T any](list []T) string {
	if len(list) == 0 {
		return ""
	}
	text, _ := json.Marshal(list) // cannot fail for the types of annotations
	return string(text)
}

// annotate sets annotations of a Pod, and removes those whose value is empty. If the Pod has changed since it
// was read, nothing is written; that change triggers another reconcile. After a write, *pod is the response.
func (r *grantReconciler) annotate(ctx context.Context, pod *corev1.Pod, values map[string]string) (written bool, err error) {
	if len(values) == 0 {
		return false, nil
	}
	annotations := map[string]any{}
	for name, value := range values {
		annotations[name] = nil
		if value != "" {
			annotations[name] = value
		}
	}
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{"resourceVersion": pod.ResourceVersion, "annotations": annotations}})
	if err != nil {
		return false, fmt.Errorf("encoding the Pod's annotations: %w", err)
	}
	patched, err := podClient{r.shared, pod.Namespace}.Patch(ctx, pod.Name, types.MergePatchType, body, metav1.PatchOptions{})
	if apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("writing the Pod's annotations: %w", err)
	}
	*pod = *patched
	return true, nil
}

// reportRefusals audits each refusal that is new since the previous reconcile, and emits an Event for it. A
// refusal that only has a new message gets only an Event.
func (r *grantReconciler) reportRefusals(pod *corev1.Pod, problems []problem) {
	previous, _ := r.reported.get(pod)
	problems = slices.DeleteFunc(problems, func(p problem) bool { return p.code == "" })
	for _, p := range problems {
		isAudited := slices.ContainsFunc(previous, func(old problem) bool { return old.mount == p.mount && old.code == p.code })
		if !isAudited {
			audit.Log(r.AuditLog, audit.Record{
				Action: audit.Refuse, Node: pod.Spec.NodeName, Namespace: pod.Namespace, Pod: pod.Name, PodUID: string(pod.UID), Mount: p.mount, Code: p.code,
				Policy: p.policy, User: p.user,
			})
		}
		if r.Events != nil && !slices.Contains(previous, p) {
			message := fmt.Sprintf("%.*s", maxEventLength, p.target+": "+p.message)
			r.Events.Eventf(pod, corev1.EventTypeWarning, reasonRefused, "%s (%s, MountBinding %s)", message, p.reason, p.objectName)
		}
	}
	r.reported.set(pod, problems)
}
