package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// ErrTemporary means that [Workspaces.DeleteAndRetain] refused a temporary workspace, whose files cannot be retained.
var ErrTemporary = errors.New("is temporary, so its files cannot be retained")

// Option changes the deletion of a workspace, or a promotion.
type Option int

// Force deletes a workspace even if it is mounted. The deletion completes once the Pod has unmounted the workspace, and
// ends a sandbox whose workdir it is. With [Workspaces.Promote], Force drops the changes of the workspace that is replaced.
const Force Option = 1

// OverwriteIgnored lets [Workspaces.Promote] drop the replaced workspace's changes to files that Git ignores.
const OverwriteIgnored Option = 2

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
// Its forks are not affected. For a temporary workspace, the error wraps [ErrTemporary]. A mounted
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
	bindings, err := list[v1alpha1.MountBinding](ctx, c.api.Get().Param("labelSelector", v1alpha1.NotAsleep), bindingsResource, w.Namespace)
	if apierrors.IsForbidden(err) {
		return w.Status.PodName, nil
	}
	for i := range bindings {
		b := &bindings[i]
		if !mountsWorkspace(b, w.Name) {
			continue
		}
		for _, pod := range b.Status.Pods {
			if isEnding, err := c.isEnding(ctx, b, pod.Name); !isEnding {
				return pod.Name, err
			}
		}
	}
	return "", err
}

// isEnding reports whether the claim or the Pod of a binding has been deleted, which its status shows only later.
func (c *Workspaces) isEnding(ctx context.Context, b *v1alpha1.MountBinding, pod string) (bool, error) {
	request := c.api.Get().AbsPath("/api/v1").Namespace(b.Namespace).Resource("pods").Name(pod)
	if claim := b.Spec.Pods.SandboxClaim; claim != "" {
		request = c.api.Get().AbsPath("/apis", agentsandbox.Claims().APIVersion).Namespace(b.Namespace).Resource(agentsandbox.Claims().Plural).Name(claim)
	}
	var object metav1.PartialObjectMetadata
	response, err := request.SetHeader("Accept", runtime.ContentTypeJSON).Do(ctx).Raw()
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		return apierrors.IsNotFound(err), nil
	}
	if err == nil {
		err = json.Unmarshal(response, &object)
	}
	if err != nil {
		return false, fmt.Errorf("find out whether the Pod %s is being deleted: %w", pod, err)
	}
	return object.DeletionTimestamp != nil, nil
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
