package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// SandboxOptions describes a sandbox for [Sandboxes.Create].
type SandboxOptions struct {
	Namespace string
	Access    v1alpha1.Access
	// Pool is the name of a SandboxWarmPool.
	Pool string
	// Mounts are as for [MountBindings.Apply]. Convert the names of a user's workspaces with [ObjectName].
	Mounts []v1alpha1.Mount
	// Workdir is the target in which commands start. It defaults to the last workspace.
	Workdir string
	// Labels are added to the sandbox and to its claims.
	Labels map[string]string
	// IdleTimeout, in whole seconds, is how long after its last use the sandbox sleeps. With 0, a new sandbox ends after
	// Lifetime instead, and an existing one keeps its timeout.
	IdleTimeout time.Duration
	// Lifetime defaults to [DefaultLifetime].
	Lifetime time.Duration
	// Home configures the workspace in which a sandbox with an idle timeout keeps its $HOME. With nil, an existing
	// sandbox keeps its setting.
	Home *v1alpha1.SandboxHome
	// Replace lets the call end a running Pod that has other mounts.
	Replace bool
}

// Create returns a running sandbox with these mounts. All calls whose workdir is the same workspace get the same sandbox,
// from any process, and wake it if it sleeps. A running sandbox can get further mounts. If the call omits or changes one,
// it fails with [v1alpha1.ReasonReplacementRequired], unless it may replace the Pod.
//
// A mount that the policy refuses takes no Pod from the pool. After a failure, the controller deletes the claim.
func (c *Sandboxes) Create(ctx context.Context, options SandboxOptions) (*v1alpha1.MountBinding, error) {
	desired := options.object()
	for {
		var before *v1alpha1.MountBinding
		written, err := retryRaces(ctx, func() (_ *v1alpha1.MountBinding, err error) {
			if before, err = c.findForCreate(ctx, desired); err != nil {
				return nil, err
			}
			next, err := c.withOptions(ctx, before, desired.DeepCopy(), options)
			if err != nil {
				return nil, err
			}
			return c.write(ctx, before, next)
		})
		if err != nil {
			return nil, err
		}
		running, err := c.waitMounted(ctx, written)
		switch {
		case apierrors.IsNotFound(err), err == nil && !running.IsAwake(): // another client has stopped it
		case err != nil:
			return nil, errors.Join(err, c.withdrawCreate(ctx, before, written))
		default:
			return running, nil
		}
	}
}

// object returns the sandbox that the options describe, before its first wake.
func (o SandboxOptions) object() *v1alpha1.MountBinding {
	spec := &v1alpha1.SandboxSpec{Pool: o.Pool, Workdir: o.Workdir, IdleTimeoutSeconds: int32((o.IdleTimeout + time.Second - 1) / time.Second)}
	for _, m := range o.Mounts {
		if o.Workdir == "" && m.Workspace != nil {
			spec.Workdir = m.Target
		}
	}
	o.Access.Policy = o.Access.PolicyName()
	object := &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, Name: "sandbox-claim-" + strings.ToLower(rand.Text()[:16]), Labels: o.Labels},
		Spec:       v1alpha1.MountBindingSpec{Access: o.Access, Mounts: o.Mounts, Sandbox: spec},
	}
	if workdir := object.Workdir(); workdir != "" {
		object.Name = v1alpha1.SandboxName(o.Access, workdir)
	}
	object.Spec.Pods.SandboxClaim = object.Name
	return object
}

// findForCreate returns the sandbox that a call continues, or an empty object. It waits for one that is ending.
func (c *Sandboxes) findForCreate(ctx context.Context, desired *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	current, err := c.bindings.Get(ctx, desired.Namespace, desired.Name)
	switch {
	case apierrors.IsNotFound(err):
		return &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: desired.Namespace, Name: desired.Name}}, nil
	case err != nil:
		return nil, err
	case current.Spec.Sandbox == nil, current.Spec.UserID() != desired.Spec.UserID(), current.Spec.PolicyName() != desired.Spec.PolicyName():
		return nil, &MountError{Reason: v1alpha1.ReasonPolicyDenied, Message: "the MountBinding " + current.Name + " is not this user's sandbox"}
	case !current.IsEnding():
		return current, nil
	}
	if err := c.waitGone(ctx, current); err != nil {
		return nil, err
	}
	return c.findForCreate(ctx, desired)
}

// withOptions returns the next version of a sandbox. It modifies desired.
func (c *Sandboxes) withOptions(ctx context.Context, current, desired *v1alpha1.MountBinding, options SandboxOptions) (*v1alpha1.MountBinding, error) {
	spec := desired.Spec.Sandbox
	if _, exists := mountAt(desired, spec.Workdir); spec.Workdir != "" && !exists {
		return nil, &MountError{spec.Workdir, v1alpha1.ReasonInvalidMount, "the workdir is not the target of a mount"}
	}
	if err := c.bindings.completeMounts(ctx, desired, current); err != nil {
		return nil, err
	}
	needsPod := !current.IsAwake()
	if cause := whyOtherPod(current, desired); cause != nil && !needsPod {
		if !options.Replace || current.Spec.Sandbox.VolumeClaimTemplates != "" {
			return nil, cause
		}
		needsPod = true
	}
	if old := current.Spec.Sandbox; old != nil {
		spec.WakeRequest, spec.AwakeUntil = old.WakeRequest, old.AwakeUntil
		spec.PodLabels, spec.PodAnnotations, spec.Env, spec.VolumeClaimTemplates = old.PodLabels, old.PodAnnotations, old.Env, old.VolumeClaimTemplates
		spec.IdleTimeoutSeconds, spec.Home = cmp.Or(spec.IdleTimeoutSeconds, old.IdleTimeoutSeconds), old.Home
	}
	if options.Home != nil {
		spec.Home = *options.Home
	}
	next := current.DeepCopy()
	next.Spec = desired.Spec
	next.Labels = labels.Merge(current.Labels, desired.Labels)
	if spec.IdleTimeoutSeconds != 0 {
		options.Lifetime = 0
	}
	keepAwake(next, options.Lifetime, needsPod)
	for _, m := range next.Spec.Mounts {
		if needsPod && m.Workspace != nil && m.Workspace.Template != nil { // so that it creates a workspace that has been deleted
			m.Workspace.Template.Attempt++
		}
	}
	return next, nil
}

// whyOtherPod returns an error unless the Pod of a sandbox can get the desired mounts. A process may use a mount that is
// omitted, or keep the keys of a Secret.
func whyOtherPod(current, desired *v1alpha1.MountBinding) error {
	refuse := func(target, cause string) error {
		return &MountError{target, v1alpha1.ReasonReplacementRequired, fmt.Sprintf("%s, which needs a new Pod and would end the processes of %s", cause, current.Name)}
	}
	for _, old := range current.Spec.Mounts {
		m, _ := mountAt(desired, old.Target)
		isCorrection := old.Secret == nil && statusAt(current, old.Target).State == v1alpha1.MountFailed && statusAt(current, old.Target).CopyID == ""
		if !isCorrection && !isSameSource(old, m) {
			return refuse(old.Target, "the call omits or changes this mount")
		}
	}
	_, hasRoot := mountAt(current, rootfs.Target)
	if _, needsRoot := mountAt(desired, rootfs.Target); needsRoot && !hasRoot {
		return refuse(rootfs.Target, "the call adds the root")
	}
	if current.Spec.Sandbox != nil && current.Spec.Sandbox.Workdir != desired.Spec.Sandbox.Workdir {
		return refuse(desired.Spec.Sandbox.Workdir, "the call moves the workdir")
	}
	return nil
}

// isSameSource ignores the templates of workspaces, whose change causes no remount.
func isSameSource(a, b v1alpha1.Mount) bool {
	for _, m := range []*v1alpha1.Mount{&a, &b} {
		if m.Workspace != nil {
			m.Workspace = &v1alpha1.WorkspaceSource{Name: m.Workspace.Name}
		}
	}
	return equality.Semantic.DeepEqual(a, b)
}

// waitMounted is like waitStarted, but also waits for the mounts that a running sandbox has yet to get.
func (c *Sandboxes) waitMounted(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	started, err := c.waitStarted(ctx, o)
	if err != nil {
		return nil, err
	}
	return waitFor(ctx, c.api, bindingsResource, started, func(o *v1alpha1.MountBinding) (bool, error) {
		if !o.IsAwake() {
			return true, nil
		}
		return outcome(o)
	})
}

// withdrawCreate keeps a failed call from failing the sandbox's other callers. It brings no Secret back.
func (c *Sandboxes) withdrawCreate(ctx context.Context, before, written *v1alpha1.MountBinding) error {
	request := written.Spec.Sandbox.WakeRequest
	if before.UID == "" {
		return c.withdraw(ctx, written, request, nil)
	}
	if request == before.Spec.Sandbox.WakeRequest {
		request = 0
	}
	return c.withdraw(ctx, written, request, func(next *v1alpha1.MountBinding) {
		if !equality.Semantic.DeepEqual(next.Spec.Mounts, written.Spec.Mounts) {
			return
		}
		spec, earlier := next.Spec.Sandbox, before.Spec.Sandbox
		spec.Pool, spec.Workdir, spec.Home = earlier.Pool, earlier.Workdir, earlier.Home
		next.Spec.Mounts = slices.DeleteFunc(slices.Clone(before.Spec.Mounts), func(old v1alpha1.Mount) bool {
			m, _ := mountAt(written, old.Target)
			return old.Secret != nil && !isSameSource(old, m)
		})
	})
}
