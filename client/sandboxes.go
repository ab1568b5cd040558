package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// DefaultLifetime is for how long a sandbox without an idle timeout runs, unless the caller says otherwise.
const DefaultLifetime = 8 * time.Hour

// undoTimeout is how long a failed call tries to take its request back.
const undoTimeout = 10 * time.Second

// Sandboxes creates, wakes and ends sandboxes. A sandbox is a MountBinding with [v1alpha1.SandboxSpec], for which the
// controller claims Pods from a pool of agent-sandbox. The Python client's sandboxes are the same objects.
//
// It needs the ClusterRole node-mounts-service or node-mounts-user, and the verb create on sandboxclaims. It is safe for
// concurrent use. Its errors are a [*MountError], or wrap [ErrNoController], the context's error or an API error.
type Sandboxes struct {
	api      rest.Interface
	bindings *MountBindings
}

// NewSandboxes returns a client for sandboxes. The REST client may be that of any API group.
func NewSandboxes(api rest.Interface) *Sandboxes { return &Sandboxes{api, NewMountBindings(api)} }

// Get reads a sandbox, and does not wake it. Another kind of MountBinding is not found.
func (c *Sandboxes) Get(ctx context.Context, namespace, name string) (*v1alpha1.MountBinding, error) {
	o, err := c.bindings.Get(ctx, namespace, name)
	if err == nil && o.Spec.Sandbox == nil {
		return nil, notFoundError(bindingsResource, name)
	}
	return o, err
}

// List returns the sandboxes that match a selector, awake or asleep. The namespace "" means all namespaces, a user
// without a name all users, and a nil selector any labels.
func (c *Sandboxes) List(ctx context.Context, namespace string, user User, selector labels.Selector) ([]v1alpha1.MountBinding, error) {
	if selector == nil {
		selector = labels.Everything()
	}
	request := func() *rest.Request { return c.api.Get().Param("labelSelector", selector.String()) }
	owner := fields.Everything()
	if user.Name != "" {
		owner = user.selector()
	}
	found, err := listSelectedBy[v1alpha1.MountBinding](ctx, request, bindingsResource, namespace, owner)
	return slices.DeleteFunc(found, func(o v1alpha1.MountBinding) bool {
		isOfOtherUser := user.Name != "" && !user.Owns(o.Spec.Access)
		isOfOtherPolicy := user.Policy != "" && user.Policy != o.Spec.PolicyName()
		return o.Spec.Sandbox == nil || isOfOtherUser || isOfOtherPolicy
	}), err
}

// Wake gets a sandbox a Pod unless it has one, waits until that has all mounts, and returns the result. The sandbox then
// stays awake for at least awakeFor, which defaults to its idle timeout, or else to [DefaultLifetime]. Wake never changes
// the mounts, so a Secret that was unmounted stays so.
func (c *Sandboxes) Wake(ctx context.Context, o *v1alpha1.MountBinding, awakeFor time.Duration) (*v1alpha1.MountBinding, error) {
	for {
		var request int64
		written, err := c.edit(ctx, o, func(next *v1alpha1.MountBinding) error {
			if next.IsEnding() {
				return notFoundError(bindingsResource, o.Name)
			}
			request = keepAwake(next, awakeFor, !next.IsAwake())
			return nil
		})
		if err != nil {
			return nil, err
		}
		started, err := c.waitStarted(ctx, written)
		if err != nil {
			return nil, errors.Join(err, c.withdraw(ctx, written, request, nil))
		}
		if started.IsAwake() {
			return started, nil
		}
	}
}

// keepAwake postpones the sleep of a sandbox. If it needs a Pod, keepAwake asks for one, and returns that request.
func keepAwake(o *v1alpha1.MountBinding, awakeFor time.Duration, needsPod bool) (request int64) {
	spec := o.Spec.Sandbox
	until := time.Now().Add(cmp.Or(awakeFor, spec.IdleTimeout(), DefaultLifetime) + time.Second).Truncate(time.Second)
	if needsPod || spec.AwakeUntil.Time.Before(until) {
		spec.AwakeUntil = &metav1.Time{Time: until}
	}
	if !needsPod {
		return 0
	}
	spec.WakeRequest++
	delete(o.Labels, v1alpha1.AsleepLabel)
	return spec.WakeRequest
}

// waitStarted waits until a sandbox runs or fails to start. If another client stops it first, the result is not awake.
func (c *Sandboxes) waitStarted(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	return waitFor(ctx, c.api, bindingsResource, o, func(o *v1alpha1.MountBinding) (bool, error) {
		state := o.Status.Sandbox
		isStarting := o.HasWakeRequest() || state.Phase == v1alpha1.SandboxStarting || state.Phase == v1alpha1.SandboxReplacing
		switch {
		case state.Failure.Reason != "" && !o.HasWakeRequest():
			return !isStarting, &MountError{state.Failure.Target, state.Failure.Reason, state.Failure.Message}
		case isStarting:
			return false, pendingError(o)
		}
		return true, nil
	})
}

// withdraw takes back a wake request that has not succeeded, unless it is 0, and leaves the cleanup to the controller.
// undo, unless it is nil, makes further changes.
func (c *Sandboxes) withdraw(ctx context.Context, o *v1alpha1.MountBinding, request int64, undo func(*v1alpha1.MountBinding)) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	_, err := c.edit(ctx, o, func(next *v1alpha1.MountBinding) error {
		isRunning := !next.HasWakeRequest() && next.Status.Sandbox.Phase == v1alpha1.SandboxRunning
		if next.Spec.Sandbox.WakeRequest == request && next.IsAwake() && !isRunning {
			next.Spec.Sandbox.AwakeUntil = nil
		}
		if undo != nil {
			undo(next)
		}
		return nil
	})
	return ignoreNotFound(err)
}

// Suspend puts a sandbox to sleep, which ends its processes, and waits for the final saves. If that would lose files, the
// reason is [v1alpha1.ReasonWorkspaceRequired].
func (c *Sandboxes) Suspend(ctx context.Context, o *v1alpha1.MountBinding) error {
	stopping, err := c.edit(ctx, o, func(next *v1alpha1.MountBinding) error {
		if next.HasWakeRequest() || next.Status.Sandbox.Phase != v1alpha1.SandboxAsleep {
			next.Spec.Sandbox.AwakeUntil = nil
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, err = waitFor(ctx, c.api, bindingsResource, stopping, func(o *v1alpha1.MountBinding) (bool, error) {
		// The next Pod gets the workdir only after its final save.
		hasWoken := o.Spec.Sandbox.WakeRequest > stopping.Spec.Sandbox.WakeRequest && o.Status.Sandbox.Phase == v1alpha1.SandboxRunning
		isSaved := hasWoken || o.Status.Sandbox.Phase == v1alpha1.SandboxAsleep
		if isSaved && !o.HasWakeRequest() {
			return true, nil
		}
		return false, stopError(o)
	})
	return err
}

// Delete ends sandboxes, awake or asleep. It waits for the final saves, and for the purge of their temporary workspaces.
// Other workspaces stay, and a later [Sandboxes.Create] continues them. A sandbox that is gone already is no error.
func (c *Sandboxes) Delete(ctx context.Context, sandboxes ...v1alpha1.MountBinding) error {
	var errs []error
	var ending []*v1alpha1.MountBinding
	for i := range sandboxes {
		o, err := c.edit(ctx, &sandboxes[i], func(next *v1alpha1.MountBinding) error {
			if !next.IsEnding() {
				next.Spec.Sandbox.End = v1alpha1.PurgeTemporary
				delete(next.Labels, v1alpha1.AsleepLabel)
			}
			return nil
		})
		if errs = append(errs, ignoreNotFound(err)); err == nil {
			ending = append(ending, o)
		}
	}
	for _, o := range ending {
		errs = append(errs, c.waitGone(ctx, o))
	}
	return errors.Join(errs...)
}

func (c *Sandboxes) waitGone(ctx context.Context, o *v1alpha1.MountBinding) error {
	_, err := waitFor(ctx, c.api, bindingsResource, o, func(o *v1alpha1.MountBinding) (bool, error) { return false, stopError(o) })
	return ignoreNotFound(err)
}

// stopError says what a sandbox that is stopping waits for.
func stopError(o *v1alpha1.MountBinding) error {
	if failingSaves := conditionError(o.Status.Conditions, v1alpha1.ConditionSaved, metav1.ConditionFalse); failingSaves != nil {
		return failingSaves
	}
	return pendingError(o)
}

func pendingError(o *v1alpha1.MountBinding) error {
	ready := o.ReadyCondition()
	if ready.Status == metav1.ConditionTrue {
		return &MountError{Reason: v1alpha1.ReasonInProgress}
	}
	return &MountError{Reason: ready.Reason, Message: ready.Message}
}

// edit applies a change to the current version of a sandbox, and writes the result unless it is the same.
func (c *Sandboxes) edit(ctx context.Context, o *v1alpha1.MountBinding, change func(*v1alpha1.MountBinding) error) (*v1alpha1.MountBinding, error) {
	return retryRaces(ctx, func() (*v1alpha1.MountBinding, error) {
		current, err := c.bindings.reread(ctx, o)
		if err != nil {
			return nil, err
		}
		if current.Spec.Sandbox == nil {
			return nil, notFoundError(bindingsResource, o.Name)
		}
		next := current.DeepCopy()
		if err := change(next); err != nil {
			return nil, err
		}
		return c.write(ctx, current, next)
	})
}

// write replaces the version current, or creates next if current has no UID.
func (c *Sandboxes) write(ctx context.Context, current, next *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	if equality.Semantic.DeepEqual(current, next) {
		return current, nil
	}
	request := c.api.Post()
	if current.UID != "" {
		request = c.api.Put().Name(next.Name)
	}
	next.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("MountBinding"))
	written, err := send[v1alpha1.MountBinding](ctx, withJSON(request), bindingsResource, next.Namespace, next)
	if err == nil {
		return written, nil
	}
	// The CRD's rules against a sleep that would lose files start with that reason.
	if _, message, isRefused := strings.Cut(err.Error(), v1alpha1.ReasonWorkspaceRequired+": "); isRefused && apierrors.IsInvalid(err) {
		return nil, &MountError{Reason: v1alpha1.ReasonWorkspaceRequired, Message: message}
	}
	return nil, fmt.Errorf("write the sandbox %s: %w", next.Name, err)
}
