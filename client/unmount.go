package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Unmount removes the mounts at targets from a binding, or all mounts if no target is given. It waits until they are
// unmounted and the final saves of their workspaces are stored. It then deletes the binding if no mounts remain.
// Writable copies keep their changes.
//
// If a process still uses a mount, the error is a [*MountError] with [v1alpha1.ReasonHeld], and the binding stays.
// Unmount succeeds if the binding was already deleted.
func (c *MountBindings) Unmount(ctx context.Context, o *v1alpha1.MountBinding, targets ...string) error {
	cleared, err := c.Clear(ctx, o, targets...)
	if apierrors.IsNotFound(err) {
		return c.waitWithoutBinding(ctx, o, targets)
	}
	if err != nil {
		return err
	}
	unmounted, err := c.WaitUnmounted(ctx, cleared, targets...)
	if err != nil {
		return err
	}
	if len(unmounted.Status.Mounts) > 0 { // another call may be waiting for those
		return nil
	}
	return c.DeleteIfEmpty(ctx, unmounted)
}

// Clear removes the mounts at targets from a binding, or all mounts if no target is given, and does not wait. The
// controller revokes cleared mounts immediately. Deleting the binding is slower, because the controller briefly waits
// for a replacement.
func (c *MountBindings) Clear(ctx context.Context, o *v1alpha1.MountBinding, targets ...string) (*v1alpha1.MountBinding, error) {
	return retryRaces(ctx, func() (*v1alpha1.MountBinding, error) {
		current, err := c.reread(ctx, o)
		if err != nil {
			return nil, err
		}
		if current.MountsHome() && slices.Contains(targets, v1alpha1.HomeTarget) {
			return nil, &MountError{v1alpha1.HomeTarget, v1alpha1.ReasonInvalidMount, "it keeps the sandbox's $HOME, and stays mounted until the sandbox sleeps"}
		}
		kept := []v1alpha1.Mount{} // an empty list, because the spec needs one of its fields
		for _, m := range current.Spec.Mounts {
			if !isSelected(targets, m.Target) {
				kept = append(kept, m)
			}
		}
		spec := map[string]any{"mounts": kept}
		if len(targets) == 0 {
			spec["attachments"] = nil
		}
		patch := map[string]any{"metadata": map[string]any{"resourceVersion": current.ResourceVersion}, "spec": spec}
		return send[v1alpha1.MountBinding](ctx, c.api.Patch(types.MergePatchType).Name(o.Name), bindingsResource, o.Namespace, patch)
	})
}

// reread returns the current version of a binding. One that was recreated is not found.
func (c *MountBindings) reread(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	current, err := c.Get(ctx, o.Namespace, o.Name)
	if err != nil {
		return nil, err
	}
	if current.UID != o.UID {
		return nil, notFoundError(bindingsResource, o.Name)
	}
	return current, nil
}

// isSelected reports whether target is among targets. An empty list selects all.
func isSelected(targets []string, target string) bool {
	return len(targets) == 0 || slices.Contains(targets, target)
}

// WaitUnmounted waits until the targets that [MountBindings.Clear] removed are unmounted, and the final saves of their
// workspaces are stored. Pass the result of Clear and the same targets. It always returns the last version of the
// binding.
func (c *MountBindings) WaitUnmounted(ctx context.Context, o *v1alpha1.MountBinding, targets ...string) (*v1alpha1.MountBinding, error) {
	last, err := waitFor(ctx, c.api, bindingsResource, o, func(o *v1alpha1.MountBinding) (bool, error) { return unmountOutcome(o, targets) })
	if apierrors.IsNotFound(err) {
		return last, c.waitWithoutBinding(ctx, last, targets)
	}
	return last, err
}

// unmountOutcome reports whether the removed targets are unmounted, or one is held. Its error says why they remain.
func unmountOutcome(o *v1alpha1.MountBinding, targets []string) (done bool, _ error) {
	if o.Labels[v1alpha1.AsleepLabel] != "" { // it has no Pod, and no controller watches it
		return true, nil
	}
	if ready := o.ReadyCondition(); ready.Reason == v1alpha1.ReasonWaitingForController {
		return false, &MountError{Reason: ready.Reason, Message: ready.Message}
	}
	var held, pending []error
	for _, m := range o.Status.Mounts {
		_, isMountedAgain := mountAt(o, m.Target)
		if m.Target == v1alpha1.HomeTarget && o.MountsHome() { // it has returned in place of the caller's mount
			isMountedAgain = m.State != v1alpha1.MountPending && !slices.ContainsFunc(o.Status.Workspaces, func(w v1alpha1.WorkspaceMountStatus) bool {
				return w.Target == m.Target && w.Name != o.Status.Sandbox.Home
			})
		}
		switch {
		case !isSelected(targets, m.Target), isMountedAgain:
		case m.Reason == v1alpha1.ReasonHeld:
			held = append(held, &MountError{m.Target, m.Reason, m.Message})
		default:
			pending = append(pending, &MountError{m.Target, m.Reason, m.Message})
		}
	}
	if len(held) > 0 || len(pending) == 0 {
		return true, errors.Join(held...)
	}
	if failingSaves := conditionError(o.Status.Conditions, v1alpha1.ConditionSaved, metav1.ConditionFalse); failingSaves != nil {
		return false, failingSaves
	}
	return false, errors.Join(pending...)
}

// waitWithoutBinding waits for the final saves of a binding that is gone, as happens when its Pod or its claim is
// deleted. Only the Workspaces can still report on them.
func (c *MountBindings) waitWithoutBinding(ctx context.Context, last *v1alpha1.MountBinding, targets []string) error {
	awaited := slices.Clone(last.Status.Workspaces)
	for _, m := range last.Spec.Mounts {
		isListed := slices.ContainsFunc(awaited, func(w v1alpha1.WorkspaceMountStatus) bool { return w.Target == m.Target })
		if m.Workspace != nil && !isListed {
			awaited = append(awaited, v1alpha1.WorkspaceMountStatus{Target: m.Target, Name: m.Workspace.Name})
		}
	}
	for _, w := range awaited {
		if !isSelected(targets, w.Target) {
			continue
		}
		if err := NewWorkspaces(c.api).WaitReleased(ctx, last.Namespace, w); err != nil {
			return err
		}
	}
	return nil
}

// Delete deletes a binding, and does not wait for the unmounts. It succeeds if the binding was already deleted.
func (c *MountBindings) Delete(ctx context.Context, o *v1alpha1.MountBinding) error {
	return remove(ctx, c.api, bindingsResource, o, metav1.NewPreconditionDeleteOptions(string(o.UID)))
}

// DeleteIfEmpty deletes a binding whose spec lists no mounts or attachments, unless it is a sandbox. The check is atomic,
// so a mount that another client adds concurrently keeps the binding.
func (c *MountBindings) DeleteIfEmpty(ctx context.Context, o *v1alpha1.MountBinding) error {
	_, err := retryRaces(ctx, func() (*v1alpha1.MountBinding, error) {
		current, err := c.reread(ctx, o)
		if err != nil {
			return nil, err
		}
		if len(current.Spec.Mounts) > 0 || len(current.Spec.Attachments) > 0 || current.Spec.Sandbox != nil {
			return current, nil
		}
		return current, remove(ctx, c.api, bindingsResource, current, metav1.NewRVDeletionPrecondition(current.ResourceVersion))
	})
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// Discard deletes the changes in writable copies, by the IDs in a binding's status, and waits until they are gone. o
// only provides the Pods and the user, and need not exist. A copy that is mounted starts afresh. A copy that is already
// gone is ignored, so the call can be repeated. After a timeout, the request stays in a binding of its own.
func (c *MountBindings) Discard(ctx context.Context, o *v1alpha1.MountBinding, ids ...string) error {
	request, err := c.Apply(ctx, &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, GenerateName: "discard-", OwnerReferences: o.OwnerReferences},
		Spec:       v1alpha1.MountBindingSpec{Access: o.Spec.Access, Pods: o.Spec.Pods, Discard: ids},
	})
	if err != nil {
		return err
	}
	_, err = waitFor(ctx, c.api, bindingsResource, request, func(o *v1alpha1.MountBinding) (bool, error) {
		if o.ReadyCondition().Reason == v1alpha1.ReasonNoPods { // the copies have ended with their Pod
			return true, nil
		}
		return outcome(o)
	})
	if err != nil {
		return err
	}
	return c.Delete(ctx, request)
}

// Reset discards the writable copy that o mounts at target, and waits until a fresh copy is mounted. The error wraps
// [ErrNoCopy] if the status of o lists no copy there, or if o selects several Pods. It wraps [ErrWorkspace] if the
// target is a workspace.
func (c *MountBindings) Reset(ctx context.Context, o *v1alpha1.MountBinding, target string) (*v1alpha1.MountBinding, error) {
	if m, _ := mountAt(o, target); m.Workspace != nil {
		return o, fmt.Errorf("%s %w", target, ErrWorkspace)
	}
	id := statusAt(o, target).CopyID
	if id == "" {
		return o, fmt.Errorf("%s: %w", target, ErrNoCopy)
	}
	if err := c.Discard(ctx, o, id); err != nil {
		return o, err
	}
	return waitFor(ctx, c.api, bindingsResource, o, func(o *v1alpha1.MountBinding) (bool, error) {
		if statusAt(o, target).CopyID == id {
			return false, nil
		}
		return outcome(o)
	})
}
