package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// workspaceReconciler prepares Workspaces, reports on them, and delays their deletion. The agents decide among
// themselves who has one (docs/adr/0046), so a resume does not wait for it.
type workspaceReconciler struct{ *shared }

// Reconcile updates a workspace's status, and then its finalizer.
func (r *workspaceReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	w := &v1alpha1.Workspace{}
	switch err := r.reader.Get(ctx, req.NamespacedName, w); {
	case apierrors.IsNotFound(err):
		r.charged.Delete(req.NamespacedName)
		return ctrl.Result{}, nil
	case isUndecodable(err):
		return resultOf(ctrl.Result{}, r.reportUndecodableWorkspace(ctx, w))
	case err != nil:
		return ctrl.Result{}, fmt.Errorf("getting the Workspace: %w", err)
	}
	r.charged.Store(req.NamespacedName, w.StoredBytes())
	before, err := w.Status.DeepCopy(), r.advance(ctx, w)
	switch p, isProblem := errors.AsType[*access.Problem](err); {
	case isProblem:
		if code := codeOf(p.Reason); code != "" && p.Reason != w.ReadyCondition().Reason {
			r.audit(audit.Refuse, w, "", code)
		}
		r.setCondition(w, v1alpha1.ConditionReady, metav1.ConditionFalse, p.Reason, p.Message)
		err = nil
	case apierrors.IsConflict(err):
		return resultOf(ctrl.Result{}, err)
	case err != nil:
		r.setCondition(w, v1alpha1.ConditionReady, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "retrying after an error: "+err.Error())
	case w.Status.Writer != "":
		r.setCondition(w, v1alpha1.ConditionReady, metav1.ConditionTrue, v1alpha1.ReasonMounted, describeWriter(w)+" has the workspace")
	default:
		r.setCondition(w, v1alpha1.ConditionReady, metav1.ConditionTrue, v1alpha1.ReasonAvailable, "no Pod has the workspace")
	}
	return resultOf(ctrl.Result{RequeueAfter: r.pollAfter(w)}, cmp.Or(client.IgnoreNotFound(r.write(ctx, w, before)), err))
}

func (r *workspaceReconciler) advance(ctx context.Context, w *v1alpha1.Workspace) error {
	if w.Spec.Snapshot == nil {
		w.Status.Base = v1alpha1.BaseOf(w.Spec.Entry(v1alpha1.Mount{}, nil).Base(), "")
	}
	if err := r.abandonIfRequested(ctx, w); err != nil {
		return err
	}
	if w.Prepared() { // before it may grow, which would create a directory that is missing
		if err := r.observe(ctx, w); err != nil {
			return err
		}
	}
	switch {
	case w.DeletionTimestamp != nil && w.Status.Writer != "":
		return access.Problemf(v1alpha1.ReasonTerminating, "the deletion waits for %s to unmount and save the workspace: "+takeoverHint, describeWriter(w), w.Status.Writer)
	case w.DeletionTimestamp != nil:
		return access.Problemf(v1alpha1.ReasonTerminating, "the workspace is being deleted")
	case !w.Prepared() || w.Spec.Size != nil && w.Spec.Size.Cmp(*w.Status.Size) > 0:
		return r.prepare(ctx, w)
	}
	return nil
}

// prepare authorizes a workspace or its growth, and charges it. It changes the status only if all of that succeeds.
func (r *workspaceReconciler) prepare(ctx context.Context, w *v1alpha1.Workspace) error {
	p, err := access.Authorize(ctx, r.reader, r.writer, w.Spec.Access, client.ObjectKey{Namespace: w.Namespace})
	if err != nil {
		return err
	}
	next, base := w.DeepCopy(), &v1alpha1.MountSnapshot{}
	if w.Spec.Snapshot != nil && !w.Prepared() {
		err := r.reader.Get(ctx, client.ObjectKey{Namespace: w.Namespace, Name: w.Spec.Snapshot.Name}, base)
		if err := cmp.Or(client.IgnoreNotFound(err), access.CheckSnapshot(w.Spec.Snapshot.Name, base)); err != nil {
			return err
		}
		var fork policy.Request
		fork.StartFrom(w.Spec.Access, base)
		next.Status.Base, next.Status.Snapshot = base.Status.Base, v1alpha1.BaseSnapshot{Ref: base.ForkRef(), Bytes: base.StoredBytes(), Shared: fork.Snapshot != ""}
	}
	next.Status.Size = cmp.Or(w.Spec.Size, base.Status.CopySize, &resource.Quantity{})
	decision, refusal := policy.CheckCopy(p, w.Spec.Access, next, next.Status.Size.Value())
	if refusal != nil {
		return access.Refused(refusal)
	}
	next.Status.Size = cmp.Or(w.Spec.Size, resource.NewQuantity(decision.Size, resource.BinarySI))
	_, err = r.create(ctx, next, next.StoredBytes())
	if err == nil && base.UID != "" {
		err = r.linkSnapshot(ctx, base, w)
	}
	if err == nil {
		r.audit(audit.PrepareWorkspace, next, "", "")
		w.Status = next.Status
	}
	return err
}

// linkSnapshot gives a workspace its own name for a snapshot's file, so that the snapshot may be deleted.
func (r *workspaceReconciler) linkSnapshot(ctx context.Context, s *v1alpha1.MountSnapshot, w *v1alpha1.Workspace) error {
	name := snapshotdir.File(s.Status.Digest)
	err := r.store.do(ctx, dirOf(w), func(root *os.Root) error {
		if err := root.Link(path.Join(dirOf(s), name), path.Join(dirOf(w), name)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		return syncDir(root, dirOf(w))
	})
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) {
		return access.Problemf(v1alpha1.ReasonWorkspaceRefused, "the snapshot's file is missing, or the shared volume has no hard links: %v", err)
	}
	return claimProblem("linking the snapshot", err)
}

// write stores a changed status, and keeps the finalizer while a writer has the workspace that a deletion must wait for.
func (r *workspaceReconciler) write(ctx context.Context, w *v1alpha1.Workspace, before *v1alpha1.WorkspaceStatus) error {
	if !equality.Semantic.DeepEqual(before, &w.Status) {
		if err := r.writer.Status().Update(ctx, w); err != nil {
			return err
		}
	}
	patch := client.MergeFromWithOptions(w.DeepCopy(), client.MergeFromWithOptimisticLock{})
	var changed bool
	switch {
	case w.Status.Writer == "" || w.DeletionTimestamp != nil && w.Status.Takeover == w.Status.Writer:
		changed = controllerutil.RemoveFinalizer(w, v1alpha1.WorkspaceFinalizer)
	case w.DeletionTimestamp == nil:
		changed = controllerutil.AddFinalizer(w, v1alpha1.WorkspaceFinalizer)
	}
	if !changed {
		return nil
	}
	return r.writer.Patch(ctx, w, patch)
}

// pollAfter returns when to read the claim again, because a change there causes no event.
func (r *workspaceReconciler) pollAfter(w *v1alpha1.Workspace) time.Duration {
	for _, c := range w.Status.Conditions {
		if v1alpha1.Explain(c.Reason).State == v1alpha1.MountPending {
			return r.backoff(c.LastTransitionTime)
		}
	}
	if w.Status.Writer != "" || w.ReadyCondition().Status != metav1.ConditionTrue || meta.IsStatusConditionTrue(w.Status.Conditions, v1alpha1.ConditionChangesLost) {
		return pollInterval
	}
	return collectInterval
}

func (r *workspaceReconciler) setCondition(w *v1alpha1.Workspace, kind string, status metav1.ConditionStatus, reason, message string) {
	meta.SetStatusCondition(&w.Status.Conditions, r.condition(w, kind, status, reason, message))
}

func (r *shared) warn(o client.Object, reason, message string) {
	if r.events != nil {
		r.events.Event(o, corev1.EventTypeWarning, reason, truncate(message))
	}
}

func describeWriter(w *v1alpha1.Workspace) string {
	return fmt.Sprintf("the Pod %s on the node %s", w.Status.PodName, w.Status.NodeName)
}

// saveRef returns the key of a workspace's request in grant.SnapshotRequests, or "" if no save is requested.
func saveRef(w *v1alpha1.Workspace) string {
	if w.Spec.SaveRequest <= w.Status.SaveRequest {
		return ""
	}
	return grant.ObjectRef{Name: w.Name, UID: fmt.Sprint(w.UID, "-", w.Spec.SaveRequest)}.String()
}
