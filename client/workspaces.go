package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

const (
	workspacesResource = "workspaces"
	// revisionAnnotation has the name that a Workspace's commit was resolved from, so that a reuse needs no Git server.
	revisionAnnotation = "mounts.datalayer.io/revision"
)

var (
	// ErrOtherBase means that a Workspace of that name exists, and started from something else.
	ErrOtherBase = errors.New("exists with another base")
	// ErrWorkspace means that a reset or a discard was refused.
	ErrWorkspace = errors.New("is a workspace, whose changes last until the Workspace is deleted")
)

// Workspaces manages writable copies that outlive their Pods. Its permissions and errors are those of [MountBindings].
// To take a snapshot of one, set [v1alpha1.MountSnapshotSpec.Workspace].
type Workspaces struct {
	// Progress, unless nil, is called repeatedly during a wait. A long save or restore has Status.TotalBytes.
	Progress func(*v1alpha1.Workspace)
	api      rest.Interface
}

// NewWorkspaces returns a client. The REST client may be that of any API group.
func NewWorkspaces(api rest.Interface) *Workspaces { return &Workspaces{api: api} }

// Get reads a workspace.
func (c *Workspaces) Get(ctx context.Context, namespace, name string) (*v1alpha1.Workspace, error) {
	return send[v1alpha1.Workspace](ctx, c.api.Get().Name(name), workspacesResource, namespace, nil)
}

// Mount calls [Workspaces.Ensure], applies a binding that mounts the workspace, and waits like [MountBindings.Wait].
// Once the mounts are in place, its error is that of [WorkspaceProblem].
func (c *Workspaces) Mount(ctx context.Context, want *v1alpha1.Workspace, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	bindings := NewMountBindings(c.api)
	_, err := c.Ensure(ctx, want)
	if err == nil {
		o, err = bindings.Apply(ctx, o)
	}
	if err != nil {
		return nil, err
	}
	var done bool
	var state error
	w, err := c.Wait(ctx, want.Namespace, want.Name, func(w *v1alpha1.Workspace) bool {
		if current, err := bindings.Get(ctx, o.Namespace, o.Name); err == nil {
			o = current
		}
		done, state = outcome(o)
		// A status without this writer would not report yet what the resume has lost.
		return done && (state != nil || hasWriter(o, w))
	})
	if state != nil || err != nil {
		return o, errors.Join(state, err)
	}
	return o, WorkspaceProblem(w)
}

// hasWriter reports whether the status of o has the copy that has w.
func hasWriter(o *v1alpha1.MountBinding, w *v1alpha1.Workspace) bool {
	return w.Status.Writer != "" && slices.ContainsFunc(o.Status.Mounts, func(m v1alpha1.MountStatus) bool { return m.CopyID == w.Status.Writer })
}

// Ensure creates a workspace or reuses the one with its name, and waits until that can be mounted. Only a creation
// resolves a branch or a tag; see [ResolveRevision]. A reuse needs the same base, or the error is [ErrOtherBase]. It
// applies a larger size, and any secretName, saveIntervalSeconds and takeover. A refusal is a [*MountError], and so
// are 30 seconds without a controller.
func (c *Workspaces) Ensure(ctx context.Context, want *v1alpha1.Workspace) (*v1alpha1.Workspace, error) {
	w, err := retryRaces(ctx, func() (*v1alpha1.Workspace, error) { return c.tryEnsure(ctx, want.DeepCopy()) })
	if err != nil {
		return nil, err
	}
	start := time.Now()
	return poll(ctx, c.api, workspacesResource, w, func(w *v1alpha1.Workspace) (bool, error) {
		if w.Prepared() && (want.Spec.Size == nil || want.Spec.Size.Cmp(*w.Status.Size) <= 0) {
			return true, nil
		}
		abandoned := w.ReadyCondition().Reason == v1alpha1.ReasonWaitingForController && time.Since(start) >= snapshotStartTimeout
		return isRefused(w) || abandoned, readyError(w)
	})
}

func (c *Workspaces) tryEnsure(ctx context.Context, want *v1alpha1.Workspace) (*v1alpha1.Workspace, error) {
	w, err := c.Get(ctx, want.Namespace, want.Name)
	if apierrors.IsNotFound(err) {
		return c.create(ctx, want)
	} else if err != nil {
		return nil, err
	}
	before, isOwn := w.Spec.DeepCopy(), w.Spec.UserID() == want.Spec.UserID()
	sameBase := reuse(w, want.Spec)
	switch changed := !sameBase || !equality.Semantic.DeepEqual(before, &w.Spec); {
	case w.DeletionTimestamp != nil:
		return nil, &MountError{Reason: v1alpha1.ReasonTerminating}
	case !isOwn && changed:
		return nil, &MountError{Reason: v1alpha1.ReasonPolicyDenied, Message: "the workspace " + w.Name + " belongs to another user: choose another name"}
	case isOwn && !w.Prepared() && isRefused(w) && (!sameBase || w.Spec.PolicyName() != want.Spec.PolicyName()): // it never had content
		if err := remove(ctx, c.api, workspacesResource, w, metav1.NewRVDeletionPrecondition(w.ResourceVersion)); err != nil {
			return nil, err
		}
		return c.create(ctx, want)
	case !sameBase:
		return nil, fmt.Errorf("the workspace %s %w", w.Name, ErrOtherBase)
	case changed:
		return c.update(ctx, w, want.Spec.Author)
	}
	return w, nil
}

func (c *Workspaces) create(ctx context.Context, w *v1alpha1.Workspace) (*v1alpha1.Workspace, error) {
	if w.Spec.Git != nil {
		metav1.SetMetaDataAnnotation(&w.ObjectMeta, revisionAnnotation, w.Spec.Git.Commit)
	}
	m, err := ResolveRevision(ctx, v1alpha1.Mount{Target: "workspace", Git: w.Spec.Git, CopyOnWrite: &v1alpha1.CopyOnWrite{}})
	if err != nil {
		return nil, err
	}
	w.Spec.Git = m.Git
	w.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("Workspace"))
	return send[v1alpha1.Workspace](ctx, withJSON(c.api.Post()), workspacesResource, w.Namespace, w)
}

func (c *Workspaces) update(ctx context.Context, w *v1alpha1.Workspace, caller *v1alpha1.Author) (*v1alpha1.Workspace, error) {
	if caller != nil && w.Spec.Author != nil && caller.Name == w.Spec.Author.Name {
		w.Spec.Author = caller // admission refuses a group that they have left
	}
	return send[v1alpha1.Workspace](ctx, withJSON(c.api.Put().Name(w.Name)), workspacesResource, w.Namespace, w)
}

// reuse copies what may change from want to w, and reports whether they have the same base.
func reuse(w *v1alpha1.Workspace, want v1alpha1.WorkspaceSpec) (sameBase bool) {
	s, allowed := &w.Spec, cmp.Or(w.Status.Size, &resource.Quantity{})
	if want.Size != nil && (isRefused(w) || want.Size.Cmp(*cmp.Or(s.Size, allowed)) > 0) { // which also withdraws a refused growth
		s.Size = resource.NewQuantity(max(want.Size.Value(), allowed.Value()), resource.BinarySI)
	}
	s.SaveIntervalSeconds, s.Takeover = cmp.Or(want.SaveIntervalSeconds, s.SaveIntervalSeconds), cmp.Or(want.Takeover, s.Takeover)
	switch old, git := s.Git, want.Git; {
	case old != nil && git != nil:
		old.SecretName = cmp.Or(git.SecretName, old.SecretName)
		return git.URL == old.URL && slices.Contains([]string{old.Commit, old.Branch, w.Annotations[revisionAnnotation]}, git.Commit) &&
			cmp.Or(git.Branch, old.Branch) == old.Branch && cmp.Or(git.Depth, old.Depth) == old.Depth
	case s.Snapshot != nil && want.Snapshot != nil:
		s.Snapshot.SecretName = cmp.Or(want.Snapshot.SecretName, s.Snapshot.SecretName)
	}
	return equality.Semantic.DeepEqual([]any{s.Git, s.Image, s.Snapshot}, []any{want.Git, want.Image, want.Snapshot})
}

// Save stores the changes of a mounted workspace, or waits for its final save. caller is from [WhoAmI], or nil for
// a service. A failure is a [*MountError].
func (c *Workspaces) Save(ctx context.Context, namespace, name string, caller *v1alpha1.Author) (*v1alpha1.Workspace, error) {
	requested, err := retryRaces(ctx, func() (*v1alpha1.Workspace, error) {
		w, err := c.Get(ctx, namespace, name)
		if err != nil {
			return nil, err
		}
		w.Spec.SaveRequest = max(w.Spec.SaveRequest, w.Status.SaveRequest) + 1
		return c.update(ctx, w, caller)
	})
	if err != nil {
		return nil, err
	}
	w, err := c.Wait(ctx, namespace, name, func(w *v1alpha1.Workspace) bool { return w.Status.SaveRequest >= requested.Spec.SaveRequest })
	if err == nil && w.Status.SaveRequestError != "" {
		err = &MountError{Reason: v1alpha1.ReasonSaveFailed, Message: w.Status.SaveRequestError}
	}
	return w, err
}

// Wait reads a workspace until done is true. If ctx ends first, the error has a [*MountError] that says why.
func (c *Workspaces) Wait(ctx context.Context, namespace, name string, done func(*v1alpha1.Workspace) bool) (*v1alpha1.Workspace, error) {
	w, err := c.Get(ctx, namespace, name)
	if err != nil {
		return nil, err
	}
	return poll(ctx, c.api, workspacesResource, w, func(w *v1alpha1.Workspace) (bool, error) {
		if done(w) {
			return true, nil
		}
		if c.Progress != nil {
			c.Progress(w)
		}
		return false, cmp.Or(problem(w, v1alpha1.ConditionSaved, metav1.ConditionFalse), readyError(w))
	})
}

// Delete deletes a workspace and its files, as soon as no Pod has it. It does not wait.
func (c *Workspaces) Delete(ctx context.Context, w *v1alpha1.Workspace) error {
	return remove(ctx, c.api, workspacesResource, w, metav1.NewPreconditionDeleteOptions(string(w.UID)))
}

// WorkspaceProblem returns a [*MountError] if the saves of w fail or are overdue, joined with one of
// [v1alpha1.ReasonChangesLost] from a takeover until that loss is accepted in its Spec.Discard.
func WorkspaceProblem(w *v1alpha1.Workspace) error {
	return errors.Join(problem(w, v1alpha1.ConditionSaved, metav1.ConditionFalse), problem(w, v1alpha1.ConditionChangesLost, metav1.ConditionTrue))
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

func isRefused(w *v1alpha1.Workspace) bool {
	return v1alpha1.Explain(w.ReadyCondition().Reason).State == v1alpha1.MountFailed
}
