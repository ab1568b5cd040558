package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// ErrTemporary means that [Workspaces.DeleteAndRetain] refused a temporary workspace, whose files cannot be retained.
var ErrTemporary = errors.New("is temporary, so its files cannot be retained")

// Option changes the deletion of a workspace, or a promotion.
type Option int

// Force deletes a workspace even if it is mounted. The deletion completes once the Pod has unmounted the workspace; see
// [Workspaces.EndSandbox]. With [Workspaces.Promote], Force drops the changes of the workspace that is replaced.
const Force Option = 1

// Delete deletes a workspace and purges its files. The purge cannot be undone. Delete does not wait, and succeeds if w
// was already deleted.
//
// While the workspace has forks, the error is a [*MountError] with [v1alpha1.ReasonCheckpointPinned] that names them.
// While it is mounted, the reason is [v1alpha1.ReasonWorkspaceInUse], unless you pass [Force].
func (c *Workspaces) Delete(ctx context.Context, w *v1alpha1.Workspace, options ...Option) error {
	current, err := c.Get(ctx, w.Namespace, w.Name)
	if err != nil {
		return ignoreNotFound(err)
	}
	if current.UID == w.UID {
		if err := c.checkNoForks(ctx, w.Namespace, w.Name, current.Status.Forks); err != nil {
			return err
		}
		if err := c.checkNotMounted(ctx, current, options); err != nil {
			return err
		}
	}
	return c.purge(ctx, w)
}

// purge deletes a workspace and requests the purge of its files, even if forks exist. The controller then purges the
// files after the last fork is purged.
func (c *Workspaces) purge(ctx context.Context, w *v1alpha1.Workspace) error {
	return storedObject{w, c.api, workspacesResource}.deleteAndPurge(ctx)
}

// DeleteAndRetain deletes a workspace, but its files are retained for some days, as after kubectl delete. See [Retained].
// Its forks are not affected. For a fork or another temporary workspace, the error wraps [ErrTemporary]. A mounted
// workspace needs [Force], as for [Workspaces.Delete].
func (c *Workspaces) DeleteAndRetain(ctx context.Context, w *v1alpha1.Workspace, options ...Option) error {
	if w.Spec.IsTemporary() {
		return fmt.Errorf("the workspace %s %w", w.Name, ErrTemporary)
	}
	current, err := c.Get(ctx, w.Namespace, w.Name)
	if err != nil {
		return ignoreNotFound(err)
	}
	if current.UID == w.UID {
		if err := c.checkNotMounted(ctx, current, options); err != nil {
			return err
		}
	}
	return storedObject{w, c.api, workspacesResource}.deleteAndRetain(ctx)
}

// checkNotMounted refuses to begin the deletion of a mounted workspace, unless it is forced.
func (c *Workspaces) checkNotMounted(ctx context.Context, w *v1alpha1.Workspace, options []Option) error {
	if slices.Contains(options, Force) || w.DeletionTimestamp != nil {
		return nil
	}
	pod, err := c.mountingPod(ctx, w)
	if err != nil || pod == "" {
		return err
	}
	return &MountError{Reason: v1alpha1.ReasonWorkspaceInUse, Message: fmt.Sprintf("the Pod %s has mounted the workspace %s", pod, w.Name)}
}

// mountingPod returns the name of the Pod that mounts w, or "". It asks the MountBindings, because Status.PodName is set
// late, and stays until the final save is stored.
func (c *Workspaces) mountingPod(ctx context.Context, w *v1alpha1.Workspace) (string, error) {
	bindings, err := list[v1alpha1.MountBinding](ctx, c.api.Get(), bindingsResource, w.Namespace)
	if apierrors.IsForbidden(err) {
		return w.Status.PodName, nil
	}
	for i := range bindings {
		if b := &bindings[i]; mountsWorkspace(b, w.Name) && len(b.Status.Pods) > 0 {
			return b.Status.Pods[0].Name, nil
		}
	}
	return "", err
}

// mountsWorkspace reports whether a Pod has the workspace through b, and is to keep it. Binding.mounts_workspace in
// python/src/node_mounts/_bindings.py must agree.
func mountsWorkspace(b *v1alpha1.MountBinding, name string) bool {
	return slices.ContainsFunc(b.Spec.Mounts, func(m v1alpha1.Mount) bool {
		if m.Workspace == nil || m.Workspace.Name != name {
			return false
		}
		state := statusAt(b, m.Target).State
		hasWriter := slices.ContainsFunc(b.Status.Workspaces, func(s v1alpha1.WorkspaceMountStatus) bool {
			return s.Target == m.Target && s.Name == name && s.Writer != ""
		})
		// During a rewind, or after a failed change, only the writer shows the mount.
		isUnsettled := state == v1alpha1.MountPending || state == v1alpha1.MountFailed
		isOpen := hasWriter && isUnsettled
		return state == v1alpha1.MountMounted || isOpen
	})
}
