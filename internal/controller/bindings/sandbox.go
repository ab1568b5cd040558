package bindings

import (
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/sandboxes"
)

// This file connects statusReconciler to package sandboxes. One reconcile computes both parts of a sandbox's status, so
// the write that reports its mounts also makes it Running.

// setUpSandboxes sets r.lifecycle, and makes b reconcile a sandbox whenever its claim changes.
func (r *statusReconciler) setUpSandboxes(b *builder.Builder) error {
	pools, err := sandboxes.WatchPools(r.Cache, r.sandboxes, r.Pods)
	if err != nil {
		return fmt.Errorf("watching the pools: %w", err)
	}
	r.lifecycle = sandboxes.Controller{Client: r.client, Reader: r.apiReader, Claims: r.sandboxClaims, WarmPods: pools.WarmPods, Clock: r.Clock}
	r.sandboxClaims.Watch(b, enqueue(func(ctx context.Context, claim client.Object) []ctrl.Request {
		if o, exists := r.Bindings.Get(claim.GetNamespace(), claim.GetName()).(*v1alpha1.MountBinding); exists && o.Spec.Sandbox != nil {
			return mapToSelf(ctx, o)
		}
		return nil
	}))
	return nil
}

// notifySandbox reconciles a sandbox, which may have no Pod yet, after a change of the in-memory state.
func (s *shared) notifySandbox(ctx context.Context, o *v1alpha1.MountBinding) {
	if o.Spec.Sandbox != nil {
		s.objectTemplateTrigger.send(ctx, o)
		s.objectStatusTrigger.send(ctx, o)
	}
}

// reconcileSandbox completes the status of a sandbox's mounts, writes it, and acts on it.
func (r *statusReconciler) reconcileSandbox(ctx context.Context, o *v1alpha1.MountBinding, status v1alpha1.MountBindingStatus, recheckAfter time.Duration) (ctrl.Result, error) {
	facts := sandboxes.Facts{Object: o.DeepCopy(), Mounts: status, Pod: r.podOfSandbox(o), Workspaces: r.workspacesOfSandbox(ctx, o)}
	knowsWorkspaces := r.workspaces.Synced(o.Namespace) || !r.Workspaces
	facts.IsSynced = r.claimsSynced(o.Namespace) && knowsWorkspaces
	var withheldFor time.Duration
	requeueAfter, err := r.lifecycle.Reconcile(ctx, facts, r.checkBeforeClaim, func(status v1alpha1.MountBindingStatus) (_ *v1alpha1.MountBinding, err error) {
		withheldFor, err = r.writeStatus(ctx, o, status)
		return o, err
	})
	delays := slices.DeleteFunc([]time.Duration{requeueAfter, withheldFor, recheckAfter}, func(d time.Duration) bool { return d == 0 })
	if err != nil || len(delays) == 0 {
		return ctrl.Result{}, ignoreOutdated(err)
	}
	return ctrl.Result{RequeueAfter: slices.Min(delays)}, nil
}

// podOfSandbox returns the Pod of a sandbox's claim, or nil.
func (s *shared) podOfSandbox(o *v1alpha1.MountBinding) *sandboxes.Pod {
	claim, exists := s.sandboxClaims.Get(o.Namespace, o.Name).(client.Object)
	if !exists {
		return nil
	}
	pod, exists := s.Pods.Get(o.Namespace, s.podNamedBy(claim)).(*corev1.Pod)
	if !exists || !admitsClaim(o, claimLabelOf(pod)) {
		return nil
	}
	result := &sandboxes.Pod{Pod: pod}
	status, _ := s.agentStatus(pod)
	for _, c := range status.Copies {
		if c.Mounted && c.Workspace == "" {
			result.PlainCopies = append(result.PlainCopies, c.Target)
		}
	}
	return result
}

// workspacesOfSandbox returns the workspaces in a sandbox's spec that exist.
func (s *shared) workspacesOfSandbox(ctx context.Context, o *v1alpha1.MountBinding) (found []sandboxes.Workspace) {
	for _, m := range o.Spec.Mounts {
		if m.Workspace == nil {
			continue
		}
		w := s.cachedWorkspace(o.Namespace, m.Workspace.Name)
		if w == nil {
			continue
		}
		var others v1alpha1.MountBindingList
		_ = s.client.List(ctx, &others, client.InNamespace(o.Namespace), client.MatchingFields{objectsBySnapshot: w.Name}, readOnly) // reads only the cache
		isShared := slices.ContainsFunc(others.Items, func(other v1alpha1.MountBinding) bool {
			return other.UID != o.UID && !other.IsEnding() && namesWorkspace(&other, w.Name)
		})
		found = append(found, sandboxes.Workspace{Workspace: w, Target: m.Target, IsShared: isShared})
	}
	return found
}

func namesWorkspace(o *v1alpha1.MountBinding, name string) bool {
	return slices.ContainsFunc(o.Spec.Mounts, func(m v1alpha1.Mount) bool { return m.Workspace != nil && m.Workspace.Name == name })
}
