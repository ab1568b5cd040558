package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

const bindingsResource = "mountbindings"

// NewBinding returns a binding that is pinned to one Pod, and deleted with it. pod.UID must be set. Unless the caller
// sets a name, one is generated, so that no other user can take it first.
func NewBinding(pod PodRef, access v1alpha1.Access, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	return &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{
			// The API server truncates the prefix, which must not leave a dot before a dash.
			Namespace: pod.Namespace, GenerateName: strings.ReplaceAll(fmt.Sprintf("%.57s-", pod.Name), ".", "-"),
			Labels: map[string]string{v1alpha1.OwnerLabel: string(pod.UID)}, OwnerReferences: ownedBy(pod),
		},
		Spec: v1alpha1.MountBindingSpec{Access: access, Pods: v1alpha1.PodSelector{Name: pod.Name, UID: pod.UID}, Mounts: mounts},
	}
}

// MountBindings writes MountBindings and waits for them. It needs the ClusterRole node-mounts-user or
// node-mounts-service, and is safe for concurrent use. Its errors wrap [ErrNoController], the context's error or an
// API error, unless stated otherwise.
type MountBindings struct {
	api rest.Interface
}

// NewMountBindings returns a client for MountBindings. The REST client may be that of any API group, such as
// clientset.CoreV1().RESTClient().
func NewMountBindings(api rest.Interface) *MountBindings { return &MountBindings{api: api} }

// Get reads a binding.
func (c *MountBindings) Get(ctx context.Context, namespace, name string) (*v1alpha1.MountBinding, error) {
	return send[v1alpha1.MountBinding](ctx, c.api.Get().Name(name), bindingsResource, namespace, nil)
}

// List returns all users' bindings that [NewBinding], the CLI or the Python client made for a Pod or for its
// SandboxClaim. It omits bindings that cannot be decoded, which grant nothing.
func (c *MountBindings) List(ctx context.Context, pod metav1.Object) ([]v1alpha1.MountBinding, error) {
	owners := string(pod.GetUID())
	if claim := pod.GetLabels()[agentsandbox.ClaimUIDLabel]; claim != "" && len(validation.IsValidLabelValue(claim)) == 0 {
		owners += "," + claim
	}
	request := c.api.Get().Param("labelSelector", v1alpha1.OwnerLabel+" in ("+owners+")")
	response, err := sendRaw(ctx, request, bindingsResource, pod.GetNamespace(), nil)
	if err != nil {
		return nil, fmt.Errorf("list the MountBindings of Pod %s/%s: %w", pod.GetNamespace(), pod.GetName(), err)
	}
	labelled, err := decode.List[v1alpha1.MountBinding](response)
	if err != nil {
		return nil, fmt.Errorf("read the MountBindings of Pod %s/%s: %w", pod.GetNamespace(), pod.GetName(), err)
	}
	return slices.DeleteFunc(labelled, func(o v1alpha1.MountBinding) bool { return !appliesTo(&o, pod) }), nil
}

// appliesTo reports whether a binding is for a Pod. The labels of both are no proof, because tenants can set them. The
// placeholder of a binding that cannot be decoded names no Pod.
func appliesTo(o *v1alpha1.MountBinding, pod metav1.Object) bool {
	if o.Spec.Pods.SandboxClaim == "" {
		return o.Spec.Pods.UID == pod.GetUID()
	}
	return slices.ContainsFunc(o.Status.Pods, func(p v1alpha1.PodStatus) bool { return p.Name == pod.GetName() })
}

// Apply creates a binding, or replaces the spec and the owners of an existing binding with the same name. If the spec
// is unchanged, Apply writes nothing. Pass the result to [MountBindings.Wait].
//
// The commit of a Git source, also in a workspace's template, may be a branch or a tag; see [ResolveRevision]. With a
// [v1alpha1.WorkspaceTemplate], the controller creates or reuses the workspace. If a new mount names a missing
// workspace without a template that can create it, Apply writes nothing, and returns the error of [Workspaces.Require].
func (c *MountBindings) Apply(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	written, err := retryRaces(ctx, func() (*v1alpha1.MountBinding, error) { return c.tryApply(ctx, o.DeepCopy()) })
	if refusal, isRefused := errors.AsType[*MountError](err); isRefused {
		return nil, refusal
	}
	if err != nil {
		return nil, fmt.Errorf("write a MountBinding in %s: %w", o.Namespace, err)
	}
	return written, nil
}

func (c *MountBindings) tryApply(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	current, request, err := c.findOrStart(ctx, o)
	if err != nil {
		return nil, err
	}
	if err := c.completeMounts(ctx, o, current); err != nil {
		return nil, err
	}
	o.Spec.Policy = o.Spec.PolicyName()
	if equality.Semantic.DeepEqual(o.Spec, current.Spec) {
		return current, nil
	}
	current.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("MountBinding"))
	current.Spec = o.Spec
	current.Labels = labels.Merge(current.Labels, o.Labels)
	current.OwnerReferences = o.OwnerReferences
	return send[v1alpha1.MountBinding](ctx, withJSON(request), bindingsResource, o.Namespace, current)
}

// completeMounts cleans and resolves the mounts of o. current is the stored binding.
func (c *MountBindings) completeMounts(ctx context.Context, o, current *v1alpha1.MountBinding) (err error) {
	for i, m := range o.Spec.Mounts {
		cleanAddresses(m)
		if err := c.checkWorkspaceExists(ctx, m, current); err != nil {
			return err
		}
		if m.Workspace != nil && m.Workspace.Template != nil {
			err = c.completeTemplate(ctx, m, current)
		} else {
			o.Spec.Mounts[i], err = ResolveRevision(ctx, m, current.Spec.Mounts...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// findOrStart returns the stored binding with the name of o, or else a new one without a spec, and the request that
// writes it.
func (c *MountBindings) findOrStart(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, *rest.Request, error) {
	if o.Name != "" {
		stored, err := c.Get(ctx, o.Namespace, o.Name)
		if !apierrors.IsNotFound(err) {
			return stored, c.api.Put().Name(o.Name), err
		}
	}
	started := &v1alpha1.MountBinding{ObjectMeta: o.ObjectMeta}
	started.UID, started.ResourceVersion = "", "" // o may be an earlier result, and deleted since
	return started, c.api.Post(), nil
}

// checkWorkspaceExists refuses a new mount of a workspace that is missing and that the mount cannot create. Otherwise the
// mount would stay in the binding, and take the workspace from whoever creates it later. current is the stored binding.
func (c *MountBindings) checkWorkspaceExists(ctx context.Context, m v1alpha1.Mount, current *v1alpha1.MountBinding) error {
	if m.Workspace == nil || hasWorkspace(current, m.Target, m.Workspace.Name) {
		return nil
	}
	if t := m.Workspace.Template; t != nil && t.CanCreate() {
		return nil
	}
	_, err := NewWorkspaces(c.api).Require(ctx, current.Namespace, m.Workspace.Name)
	if apierrors.IsForbidden(err) { // the caller may mount it all the same, and the controller checks the name
		return nil
	}
	return err
}

func hasWorkspace(o *v1alpha1.MountBinding, target, name string) bool {
	m, _ := mountAt(o, target)
	return m.Workspace != nil && m.Workspace.Name == name
}

// SetTemplate replaces the template of the workspace that o mounts at target, for example to grow the workspace. A nil
// template removes it. The rest of the binding is unchanged, so SetTemplate is safe on a binding that another client
// wrote. Pass the result to [MountBindings.Wait].
func (c *MountBindings) SetTemplate(ctx context.Context, o *v1alpha1.MountBinding, target string, t *v1alpha1.WorkspaceTemplate) (*v1alpha1.MountBinding, error) {
	known, _ := mountAt(o, target)
	return retryRaces(ctx, func() (*v1alpha1.MountBinding, error) {
		current, err := c.reread(ctx, o)
		if err != nil {
			return nil, err
		}
		if known.Workspace == nil || !hasWorkspace(current, target, known.Workspace.Name) {
			return nil, fmt.Errorf("the MountBinding %s does not have that workspace at %s", o.Name, target)
		}
		next := current.DeepCopy()
		m, _ := mountAt(next, target)
		m.Workspace.Template = t.DeepCopy()
		cleanAddresses(m)
		if t != nil {
			if err := c.completeTemplate(ctx, m, current); err != nil {
				return nil, err
			}
		}
		return send[v1alpha1.MountBinding](ctx, withJSON(c.api.Put().Name(o.Name)), bindingsResource, o.Namespace, next)
	})
}

// completeTemplate fills in the attempt and the commit of a mount's template. current is the stored binding.
func (c *MountBindings) completeTemplate(ctx context.Context, m v1alpha1.Mount, current *v1alpha1.MountBinding) error {
	t := m.Workspace.Template
	if old, _ := mountAt(current, m.Target); old.Workspace != nil && old.Workspace.Template != nil {
		t.Attempt = max(t.Attempt, old.Workspace.Template.Attempt)
		if statusAt(current, m.Target).State == v1alpha1.MountFailed { // the controller applies each version only once
			t.Attempt++
		}
	}
	if t.Git == nil || commitID.MatchString(t.Git.Commit) {
		return nil
	}
	t.Revision = t.Git.Commit
	// The base of a workspace that has been opened is final, so a resume needs no Git server.
	if w, err := NewWorkspaces(c.api).Get(ctx, current.Namespace, m.Workspace.Name); err == nil && w.Opened() {
		t.Git.Commit = v1alpha1.UnresolvedCommit
		return nil
	}
	resolved, err := ResolveRevision(ctx, v1alpha1.Mount{Target: m.Target, Git: t.Git, CopyOnWrite: &v1alpha1.CopyOnWrite{}})
	if err != nil && c.hasRetainedWorkspace(ctx, current.Namespace, m.Workspace.Name) {
		t.Git.Commit = v1alpha1.UnresolvedCommit // retained data has its base too
		return nil
	}
	t.Git = resolved.Git
	return err
}

// hasRetainedWorkspace reports whether a deleted workspace of this name is known to have retained data.
func (c *MountBindings) hasRetainedWorkspace(ctx context.Context, namespace, name string) bool {
	retained, _ := listSelected[v1alpha1.RetainedData](ctx, c.api, retainedResource, namespace, fields.OneTermEqualSelector("data.name", name))
	return slices.ContainsFunc(retained, func(r v1alpha1.RetainedData) bool {
		return r.Data.Kind == v1alpha1.RetainedWorkspace && r.Data.Name == name
	})
}

// mountAt returns the mount that a binding's spec has at target, or false.
func mountAt(o *v1alpha1.MountBinding, target string) (v1alpha1.Mount, bool) {
	i := slices.IndexFunc(o.Spec.Mounts, func(m v1alpha1.Mount) bool { return m.Target == target })
	if i < 0 {
		return v1alpha1.Mount{}, false
	}
	return o.Spec.Mounts[i], true
}

// statusAt returns what a binding's status has for target, or the zero value.
func statusAt(o *v1alpha1.MountBinding, target string) v1alpha1.MountStatus {
	i := slices.IndexFunc(o.Status.Mounts, func(m v1alpha1.MountStatus) bool { return m.Target == target })
	if i < 0 {
		return v1alpha1.MountStatus{}
	}
	return o.Status.Mounts[i]
}

// Wait blocks until the binding is ready or a mount fails. The error joins a [*MountError] for each failed mount; the
// other mounts stay mounted. If ctx is done first, the error joins a [*MountError] for each pending mount. Wait
// survives API server outages, and always returns the last version of the binding. If the binding mounts workspaces,
// check the result with [BindingProblem].
func (c *MountBindings) Wait(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	return waitFor(ctx, c.api, bindingsResource, o, outcome)
}

// WaitAccepted blocks until the controller accepts the binding and its workspaces are ready, or until a mount fails.
// The mounts may still be pending when it returns. The error joins a [*MountError] for each failed mount.
func (c *MountBindings) WaitAccepted(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	return waitFor(ctx, c.api, bindingsResource, o, func(o *v1alpha1.MountBinding) (bool, error) {
		done, err := outcome(o)
		reason := o.ReadyCondition().Reason
		awaitsWorkspace := reason == v1alpha1.ReasonWorkspaceNotReady || reason == v1alpha1.ReasonStoreUnavailable
		isUndecided := reason == v1alpha1.ReasonWaitingForController || awaitsWorkspace
		if done || isUndecided {
			return done, err
		}
		return true, nil
	})
}

// outcome reports whether a binding is ready or has failed, with the errors of the mounts that keep it from being ready.
func outcome(o *v1alpha1.MountBinding) (done bool, _ error) {
	ready := o.ReadyCondition()
	if ready.Status == metav1.ConditionTrue {
		return true, nil
	}
	state := v1alpha1.Explain(ready.Reason).State
	isCurrent := ready.Reason != v1alpha1.ReasonWaitingForController // or else the mounts are those of an earlier spec
	var errs []error
	for _, m := range o.Status.Mounts {
		if isCurrent && m.State == state {
			errs = append(errs, &MountError{m.Target, m.Reason, m.Message})
		}
	}
	if len(errs) == 0 {
		return state == v1alpha1.MountFailed, &MountError{Reason: ready.Reason, Message: ready.Message}
	}
	return state == v1alpha1.MountFailed, errors.Join(errs...)
}

// BindingProblem reports workspace problems that do not keep a binding from being ready. The error joins a
// [*MountError] for failing or overdue saves, and a [*MountError] with [v1alpha1.ReasonChangesLost] if a workspace was
// resumed without some changes. [v1alpha1.MountStatus.ChangesLost] then describes the loss.
func BindingProblem(o *v1alpha1.MountBinding) error {
	return errors.Join(
		conditionError(o.Status.Conditions, v1alpha1.ConditionSaved, metav1.ConditionFalse),
		conditionError(o.Status.Conditions, v1alpha1.ConditionChangesLost, metav1.ConditionTrue),
	)
}
