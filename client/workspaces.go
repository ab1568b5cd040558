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

// ErrWorkspace means that a reset or a discard was refused.
var ErrWorkspace = errors.New("is a workspace, whose changes last until the Workspace is deleted")

// ErrTemporary means that a workspace was not deleted, because its files were to be retained.
var ErrTemporary = errors.New("is temporary, so its files cannot be retained")

// Workspaces manages writable copies that outlive their Pods. Its permissions and errors are those of [MountBindings].
//
// To create or continue one, give its mount a [v1alpha1.WorkspaceTemplate], and call [MountBindings.Apply]. To take a
// snapshot of one or of a checkpoint, set [v1alpha1.MountSnapshotSpec.Workspace]. A service gets the names of its
// users' workspaces from [ObjectName].
type Workspaces struct {
	// Progress, unless nil, is called with each version during a wait. A long save or restore has Status.TotalBytes.
	Progress func(*v1alpha1.Workspace)
	api      rest.Interface
}

// NewWorkspaces returns a client. The REST client may be that of any API group.
func NewWorkspaces(api rest.Interface) *Workspaces { return &Workspaces{api: api} }

// Get reads a workspace.
func (c *Workspaces) Get(ctx context.Context, namespace, name string) (*v1alpha1.Workspace, error) {
	return send[v1alpha1.Workspace](ctx, c.api.Get().Name(name), workspacesResource, namespace, nil)
}

// Require is [Workspaces.Get], but its error for a missing workspace is a [*MountError] with
// [v1alpha1.ReasonWorkspaceNotFound], or that of [Workspaces.CheckStore].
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

// updateWhen is update for the first version that isFree accepts. Its error wraps errUnconfirmed if the change may have
// been applied.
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

// TakeOver lets the next Pod continue from the last save, without the later changes of a writer whose node is lost.
// See [v1alpha1.WorkspaceSpec.Takeover]. caller is as for [Workspaces.Save]. It does not wait.
func (c *Workspaces) TakeOver(ctx context.Context, namespace, name, writer string, caller *v1alpha1.Author) error {
	_, err := c.update(ctx, namespace, name, caller, func(w *v1alpha1.Workspace) { w.Spec.Takeover = writer })
	return err
}

// AcceptDamage lets the next Pod continue without the files of the damage that the condition Damaged names, such as
// "damaged-3". caller is as for [Workspaces.Save]. It does not wait.
func (c *Workspaces) AcceptDamage(ctx context.Context, namespace, name, damage string, caller *v1alpha1.Author) error {
	_, err := c.update(ctx, namespace, name, caller, func(w *v1alpha1.Workspace) { w.Spec.AcceptDamage = damage })
	return err
}

// Wait watches a workspace until done is true. If ctx ends first, the error has a [*MountError] that says why.
func (c *Workspaces) Wait(ctx context.Context, namespace, name string, done func(*v1alpha1.Workspace) bool) (*v1alpha1.Workspace, error) {
	w, err := c.Get(ctx, namespace, name)
	if err != nil {
		return nil, err
	}
	return c.follow(ctx, w, done)
}

// follow is Wait for the object w. A later one of the same name is not found.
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

// WaitReleased waits until the writer of a mount no longer has its workspace, which follows its final save. It is for a
// mount without a MountBinding, whose status would report that. If mount.Writer is "", it waits until no save is pending.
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

// Delete deletes a workspace and purges its files, as soon as no Pod has it. That cannot be undone. It does not wait.
// While the workspace has forks, the error is a [*MountError] with [v1alpha1.ReasonCheckpointPinned] that names them.
func (c *Workspaces) Delete(ctx context.Context, w *v1alpha1.Workspace) error {
	current, err := c.Get(ctx, w.Namespace, w.Name)
	if err != nil {
		return ignoreNotFound(err)
	}
	if current.UID == w.UID {
		if err := c.checkNoForks(ctx, w.Namespace, w.Name, current.Status.Forks); err != nil {
			return err
		}
	}
	return c.purge(ctx, w)
}

// purge is Delete without the refusal. The purge of a parent then waits for those of its forks.
func (c *Workspaces) purge(ctx context.Context, w *v1alpha1.Workspace) error {
	return storedObject{w, c.api, workspacesResource}.deleteAndPurge(ctx)
}

// DeleteAndRetain deletes a workspace, but its files are retained for some days, as after kubectl delete. See [Retained].
// Its forks are not affected. For a fork or another temporary workspace, the error wraps [ErrTemporary].
func (c *Workspaces) DeleteAndRetain(ctx context.Context, w *v1alpha1.Workspace) error {
	if w.Spec.IsTemporary() {
		return fmt.Errorf("the workspace %s %w", w.Name, ErrTemporary)
	}
	return storedObject{w, c.api, workspacesResource}.deleteAndRetain(ctx)
}

// WorkspaceProblem returns a [*MountError] if the saves of w fail or are overdue, joined with one of
// [v1alpha1.ReasonChangesLost] from a takeover until that loss is accepted in its Spec.AcceptLoss, and one of
// [v1alpha1.ReasonDamaged] while some of its stored data cannot be read.
func WorkspaceProblem(w *v1alpha1.Workspace) error {
	return errors.Join(
		problem(w, v1alpha1.ConditionSaved, metav1.ConditionFalse),
		problem(w, v1alpha1.ConditionChangesLost, metav1.ConditionTrue),
		problem(w, v1alpha1.ConditionDamaged, metav1.ConditionTrue),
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
