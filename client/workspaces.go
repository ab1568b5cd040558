package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

const workspacesResource = "workspaces"

// ErrWorkspace means that a reset or a discard was refused because the mount is a workspace.
var ErrWorkspace = errors.New("is a workspace, whose changes last until the Workspace is deleted")

// Workspaces manages writable copies that outlive their Pods. It needs the ClusterRole node-mounts-user or
// node-mounts-service. Its errors wrap [ErrNoController], the context's error or an API error, unless stated otherwise.
//
// To create or resume a workspace, give its mount a [v1alpha1.WorkspaceTemplate], and call [MountBindings.Apply]. To
// take a snapshot, set [v1alpha1.MountSnapshotSpec.Workspace]. A service gets the names of its users' workspaces from
// [ObjectName].
type Workspaces struct {
	// Progress, if not nil, is called with each version of the Workspace during a wait. Status.TotalBytes is set during
	// a long save or restore.
	Progress func(*v1alpha1.Workspace)
	api      rest.Interface
}

// NewWorkspaces returns a client for Workspaces. The REST client may be that of any API group.
func NewWorkspaces(api rest.Interface) *Workspaces { return &Workspaces{api: api} }

// Get reads a workspace.
func (c *Workspaces) Get(ctx context.Context, namespace, name string) (*v1alpha1.Workspace, error) {
	return send[v1alpha1.Workspace](ctx, c.api.Get().Name(name), workspacesResource, namespace, nil)
}

// Require reads a workspace that must exist. If the workspace is missing or abandoned, the error is a [*MountError]
// with [v1alpha1.ReasonWorkspaceNotFound], or with [v1alpha1.ReasonKindDisabled] if no store is configured.
func (c *Workspaces) Require(ctx context.Context, namespace, name string) (*v1alpha1.Workspace, error) {
	w, err := c.Get(ctx, namespace, name)
	isAbandoned := err == nil && w.Status.Abandoned
	if apierrors.IsNotFound(err) || isAbandoned {
		if err := c.CheckStore(ctx, namespace); err != nil {
			return nil, err
		}
		return nil, &MountError{Reason: v1alpha1.ReasonWorkspaceNotFound, Message: fmt.Sprintf("the namespace %s has no workspace %q", namespace, name)}
	}
	return w, err
}

// update changes the spec of a workspace, and repeats that while other writers come first.
func (c *Workspaces) update(ctx context.Context, namespace, name string, caller *v1alpha1.Author, change func(*v1alpha1.Workspace)) (*v1alpha1.Workspace, error) {
	return c.updateWhen(ctx, namespace, name, caller, func(*v1alpha1.Workspace) bool { return true }, change)
}

// updateWhen waits until isFree accepts the workspace, and then changes its spec, retrying on conflicts. Its error
// wraps errUnconfirmed if the change may have been applied.
func (c *Workspaces) updateWhen(ctx context.Context, namespace, name string, caller *v1alpha1.Author, isFree func(*v1alpha1.Workspace) bool, change func(*v1alpha1.Workspace)) (*v1alpha1.Workspace, error) {
	return retryRaces(ctx, func() (*v1alpha1.Workspace, error) {
		w, err := c.Require(ctx, namespace, name)
		if err != nil {
			return nil, err
		}
		w, err = c.follow(ctx, w, isFree)
		if err != nil {
			return nil, err
		}
		change(w)
		if caller != nil && w.Spec.Author != nil && caller.Name == w.Spec.Author.Name {
			w.Spec.Author = caller // admission refuses a group that they have left
		}
		written, err := send[v1alpha1.Workspace](ctx, withJSON(c.api.Put().Name(name)), workspacesResource, namespace, w)
		return written, markUnconfirmed(err)
	})
}

// TakeOver releases a workspace whose node is lost. The next Pod resumes from the last save, without that node's
// unsaved changes. writer is the workspace's Status.Writer; see [v1alpha1.WorkspaceSpec.Takeover]. Pass the result of
// [WhoAmI] as caller, or nil for a service. TakeOver does not wait. If the writer is in a sandbox, the controller also
// takes that sandbox's other workspaces over, and ends its Pod.
func (c *Workspaces) TakeOver(ctx context.Context, namespace, name, writer string, caller *v1alpha1.Author) error {
	_, err := c.update(ctx, namespace, name, caller, func(w *v1alpha1.Workspace) { w.Spec.Takeover = writer })
	return err
}

// AcceptDamage lets the next Pod resume a workspace without its damaged files. damage is the value that the Damaged
// condition names, such as "damaged-3". Pass the result of [WhoAmI] as caller, or nil for a service. AcceptDamage does
// not wait.
func (c *Workspaces) AcceptDamage(ctx context.Context, namespace, name, damage string, caller *v1alpha1.Author) error {
	_, err := c.update(ctx, namespace, name, caller, func(w *v1alpha1.Workspace) { w.Spec.AcceptDamage = damage })
	return err
}

// Wait watches a workspace until done returns true. If ctx ends first, the error wraps a [*MountError] that describes
// the workspace's state.
func (c *Workspaces) Wait(ctx context.Context, namespace, name string, done func(*v1alpha1.Workspace) bool) (*v1alpha1.Workspace, error) {
	w, err := c.Get(ctx, namespace, name)
	if err != nil {
		return nil, err
	}
	return c.follow(ctx, w, done)
}

// follow watches w until done returns true. A workspace that was recreated under the same name counts as not found.
func (c *Workspaces) follow(ctx context.Context, w *v1alpha1.Workspace, done func(*v1alpha1.Workspace) bool) (*v1alpha1.Workspace, error) {
	return waitFor(ctx, c.api, workspacesResource, w, func(w *v1alpha1.Workspace) (bool, error) {
		if done(w) {
			return true, nil
		}
		if c.Progress != nil {
			c.Progress(w)
		}
		if err := problem(w, v1alpha1.ConditionSaved, metav1.ConditionFalse); err != nil {
			return false, err
		}
		return false, readyError(w)
	})
}

// WaitReleased waits until a mount's writer stores its final save and releases the workspace. Use it when no
// MountBinding exists to report the final save. If mount.Writer is "", it waits until no save is pending.
func (c *Workspaces) WaitReleased(ctx context.Context, namespace string, mount v1alpha1.WorkspaceMountStatus) error {
	_, err := c.Wait(ctx, namespace, mount.Name, func(w *v1alpha1.Workspace) bool {
		if mount.Writer == "" {
			return w.Status.Writer == "" || meta.IsStatusConditionTrue(w.Status.Conditions, v1alpha1.ConditionSaved)
		}
		return mount.IsReleased(w)
	})
	if apierrors.IsNotFound(err) { // a deletion waits for the final save
		return nil
	}
	return err
}

// WorkspaceProblem returns nil for a healthy workspace. Otherwise the error joins one [*MountError] for each problem:
// saves that fail or are overdue, a loss that Spec.AcceptLoss does not list yet ([v1alpha1.ReasonChangesLost]), stored
// data that cannot be read ([v1alpha1.ReasonDamaged]), a second directory ([v1alpha1.ReasonDuplicateData]), and files
// that the last save could not store ([v1alpha1.ReasonFilesOmitted]).
func WorkspaceProblem(w *v1alpha1.Workspace) error {
	var omitted error
	if w.Status.Omitted != "" {
		omitted = &MountError{Reason: v1alpha1.ReasonFilesOmitted, Message: "workspace " + w.Name + ": " + w.Status.Omitted}
	}
	return errors.Join(
		problem(w, v1alpha1.ConditionSaved, metav1.ConditionFalse),
		problem(w, v1alpha1.ConditionChangesLost, metav1.ConditionTrue),
		problem(w, v1alpha1.ConditionDamaged, metav1.ConditionTrue),
		problem(w, v1alpha1.ConditionDuplicateData, metav1.ConditionTrue),
		omitted,
	)
}

func problem(w *v1alpha1.Workspace, condition string, status metav1.ConditionStatus) error {
	if c := meta.FindStatusCondition(w.Status.Conditions, condition); c != nil && c.Status == status {
		return &MountError{Reason: c.Reason, Message: "workspace " + w.Name + ": " + c.Message}
	}
	return nil
}

// readyError describes what a wait for w depends on.
func readyError(w *v1alpha1.Workspace) error {
	ready := w.ReadyCondition()
	if ready.Status == metav1.ConditionTrue {
		ready.Reason = v1alpha1.ReasonInProgress
	}
	return &MountError{Reason: ready.Reason, Message: "workspace " + w.Name + ": " + cmp.Or(ready.Message, "waiting for the controller")}
}
