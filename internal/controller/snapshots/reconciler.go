package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/utils/clock"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const (
	// pollInterval is how often a snapshot in progress is reconciled without an event. A Pod that loses the
	// gateway label causes none.
	pollInterval = 15 * time.Second
	// conflictDelay is the wait before a write is retried that lost a race.
	conflictDelay = 50 * time.Millisecond
)

// snapshotReconciler takes and deletes snapshots.
type snapshotReconciler struct {
	cluster
	store    *store
	auditLog *slog.Logger
	clock    clock.PassiveClock
}

// Reconcile takes the next step for a snapshot. A write to the object triggers the one after.
func (r *snapshotReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	s := &v1alpha1.MountSnapshot{}
	if err := r.reader.Get(ctx, req.NamespacedName, s); err != nil || s.DeletionTimestamp != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	var result ctrl.Result
	if s.Spec.TTL != nil {
		result.RequeueAfter = s.CreationTimestamp.Add(s.Spec.TTL.Duration).Sub(r.clock.Now())
		if result.RequeueAfter <= 0 {
			err := r.writer.Delete(ctx, s, client.Preconditions{UID: &s.UID, ResourceVersion: &s.ResourceVersion})
			return resultOf(ctrl.Result{}, client.IgnoreNotFound(err))
		}
	}
	var err error
	switch {
	case inProgress(s):
		err = r.updateStatus(ctx, s)
		if result.RequeueAfter == 0 || result.RequeueAfter > pollInterval {
			result.RequeueAfter = pollInterval
		}
	case s.Status.Digest == "": // it has failed, and may have left a partial file
		dir := snapshotdir.Dir(s.Namespace, string(s.UID))
		err = r.store.do(ctx, dir, func(root *os.Root) error { return removeDir(root, dir) })
	}
	return resultOf(result, err)
}

// resultOf turns a conflict, which is routine, into a retry that is not logged.
func resultOf(result ctrl.Result, err error) (ctrl.Result, error) {
	switch {
	case apierrors.IsConflict(err):
		return ctrl.Result{RequeueAfter: conflictDelay}, nil
	case err != nil:
		return ctrl.Result{}, err
	}
	return result, nil
}

// updateStatus calls advance, and writes the changes that it made to the status. Its error is retried, and
// becomes the message of the Ready condition.
func (r *snapshotReconciler) updateStatus(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	before := s.Status.DeepCopy()
	err := r.advance(ctx, s)
	if err != nil && !apierrors.IsConflict(err) {
		r.setReady(s, s.ReadyCondition().Reason, "retrying after an error: "+err.Error())
	}
	if equality.Semantic.DeepEqual(before, &s.Status) {
		return err
	}
	return errors.Join(err, client.IgnoreNotFound(r.writer.Status().Update(ctx, s)))
}

// advance takes the next step for a snapshot in progress, and records it in s.Status.
func (r *snapshotReconciler) advance(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	if s.Status.PodUID == "" { // first, so that a refusal reveals nothing about the Pod
		switch denial, err := r.authorize(ctx, s); {
		case err != nil:
			return err
		case denial != nil:
			r.audit(audit.Refuse, s, "", denial.Code)
			r.setFailed(s, denial.Code, s.Spec.Target+": "+denial.Message)
			return nil
		}
	}
	pod := &corev1.Pod{}
	err := r.reader.Get(ctx, podKey(s), pod)
	switch {
	case client.IgnoreNotFound(err) != nil:
		return fmt.Errorf("getting the Pod: %w", err)
	case s.Status.PodUID != "" && pod.UID != s.Status.PodUID:
		r.setFailed(s, grant.CodeSnapshotFailed, "the Pod "+s.Spec.Pod+" was deleted before the snapshot was stored: keep it until the snapshot is ready")
		return nil
	case err != nil:
		r.setFailed(s, grant.CodeSnapshotFailed, "the Pod "+s.Spec.Pod+" does not exist in this namespace: create the snapshot while it runs")
		return nil
	case s.Spec.PodUID != "" && pod.UID != s.Spec.PodUID:
		r.audit(audit.Refuse, s, "", grant.CodeSnapshotFailed)
		r.setFailed(s, grant.CodeSnapshotFailed, "the Pod "+s.Spec.Pod+" does not have the UID in spec.podUID: create the snapshot while that Pod runs")
		return nil
	}
	requests := r.requestsOf(pod)
	_, requested := requests[s.Ref()]
	report, reported := grant.DecodeSnapshotStatuses(pod.Annotations[r.names.SnapshotStatus])[s.Ref()]
	switch problem := r.whyNotPossible(pod, s, requested); {
	case s.Status.PodUID != "" && report.Done():
		r.setResult(s, report)
		if s.Status.Digest != "" {
			r.audit(audit.StoreSnapshot, s, pod.Spec.NodeName, "")
		}
	case problem != "":
		r.setFailed(s, grant.CodeSnapshotFailed, problem)
	case s.Status.PodUID == "": // stored before anything is requested, so that a later Pod of this name is never used
		s.Status.PodUID = pod.UID
		r.setReady(s, v1alpha1.SnapshotInProgress, "creating the snapshot's directory on the shared claim")
	case requested && reported:
		r.setProgress(s, report)
	case requested:
		r.setWaitingForAgent(s, pod)
	case len(requests) >= grant.MaxSnapshotRequests:
		r.setReady(s, v1alpha1.SnapshotInProgress, fmt.Sprintf("waiting for one of %d other snapshots of the Pod to finish", len(requests)))
	default:
		return r.request(ctx, s, pod)
	}
	return nil
}

// authorize returns a refusal unless the snapshot's policy applies in its namespace, and its author has the rights
// that admission required.
func (r *snapshotReconciler) authorize(ctx context.Context, s *v1alpha1.MountSnapshot) (*grant.Refusal, error) {
	var policy v1alpha1.MountPolicy
	switch err := r.reader.Get(ctx, client.ObjectKey{Name: s.Spec.PolicyName()}, &policy); {
	case apierrors.IsNotFound(err):
		return access.MissingPolicy(s.Spec.PolicyName()), nil
	case err != nil:
		return nil, fmt.Errorf("getting the MountPolicy: %w", err)
	}
	var namespace corev1.Namespace
	if err := r.reader.Get(ctx, client.ObjectKey{Name: s.Namespace}, &namespace); err != nil {
		return nil, fmt.Errorf("getting the namespace: %w", err)
	}
	if denial := access.CheckNamespace(&policy, namespace.Name, namespace.Labels); denial != nil {
		return denial, nil
	}
	return access.CheckAuthor(ctx, r.writer, s.Spec.Access, podKey(s))
}

// whyNotPossible explains why a Pod cannot deliver the snapshot, or returns "". Once the snapshot is
// requested, the agent may have captured the changes, so only the end of the Pod rules it out.
func (r *snapshotReconciler) whyNotPossible(pod *corev1.Pod, s *v1alpha1.MountSnapshot, requested bool) string {
	target := s.Spec.Target
	m, found := r.findMount(pod, target)
	switch {
	case pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed:
		return "the Pod " + pod.Name + " has finished, which discards its changes: keep it running until the snapshot is ready"
	case requested:
		return ""
	case pod.DeletionTimestamp != nil:
		return "the Pod " + pod.Name + " is being deleted: keep it until the snapshot is ready"
	case !found:
		return fmt.Sprintf("the Pod has no mount with the target %q: `node-mounts status %s -n %s` lists its mounts", target, pod.Name, pod.Namespace)
	case m.Mode != grant.CopyOnWrite:
		return fmt.Sprintf("the mount %s has the mode %s: only a mount with the mode cow has snapshots", target, m.Mode)
	case m.Suspended:
		return "the mount " + target + " is suspended: take the snapshot once its MountPolicy allows it again"
	case r.wasResetSince(m, s.CreationTimestamp.Add(time.Second)): // the timestamp is rounded down
		return "the mount was reset before the snapshot was taken"
	}
	if info, _ := m.Kind.Info(); !info.Snapshots {
		return fmt.Sprintf("the kind %s has no snapshots, because nothing identifies its content: use the kind git, image or empty", info.Kind)
	}
	return ""
}

// wasResetSince ignores a time in the future, which shows that the writer's clock is ahead.
func (r *snapshotReconciler) wasResetSince(m grant.Mount, since time.Time) bool {
	at, err := time.Parse(time.RFC3339, m.ResetAt)
	return err == nil && at.After(since) && !at.After(r.clock.Now())
}

func (r *snapshotReconciler) findMount(pod *corev1.Pod, target string) (grant.Mount, bool) {
	for _, m := range grant.Decode(pod.Annotations[r.names.Mounts]).Mounts {
		if m.Target == target {
			return m, true
		}
	}
	return grant.Mount{}, false
}

// request creates a snapshot's directory, and then asks the Pod's agent to fill it.
func (r *snapshotReconciler) request(ctx context.Context, s *v1alpha1.MountSnapshot, pod *corev1.Pod) error {
	crd, err := r.getCRD(ctx)
	if err != nil {
		return err
	}
	if err := r.store.create(ctx, crd.UID, s); isNoSpace(err) {
		r.setFailed(s, grant.CodeNoSpace, fmt.Sprintf("the shared claim is full (%v): delete snapshots or other files, or enlarge it", err))
		return nil
	} else if err != nil {
		return fmt.Errorf("creating the snapshot's directory on the shared claim: %w", err)
	}
	requests := r.requestsOf(pod)
	m, _ := r.findMount(pod, s.Spec.Target)
	requests[s.Ref()] = grant.SnapshotRequest{Target: m.Target, ResetAt: m.ResetAt}
	if err := r.writeRequests(ctx, pod, requests); err != nil {
		return err
	}
	r.setWaitingForAgent(s, pod)
	return nil
}

// audit logs what happened to a snapshot. It is called before the change is made, so a line may repeat but is never lost.
func (r *snapshotReconciler) audit(action audit.Action, s *v1alpha1.MountSnapshot, node string, code grant.Code) {
	m := grant.Mount{Target: s.Spec.Target, Mode: grant.CopyOnWrite, Snapshot: s.Ref()}
	if base := s.Status.Base; base != nil {
		m.Kind, m.Source, m.Revision = grant.Kind(base.Kind), base.Source, base.Revision
	}
	audit.Log(r.auditLog, audit.Record{
		Action: action, Node: node, Namespace: s.Namespace, Pod: s.Spec.Pod, PodUID: string(cmp.Or(s.Status.PodUID, s.Spec.PodUID)), Mount: m, Code: code,
		Policy: s.Spec.PolicyName(), User: s.Spec.UserName(),
	})
}
