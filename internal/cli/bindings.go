package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Each mount of the CLI is a MountBinding of its own, and so a request of its own: its failure keeps no application
// from starting on the Pod's other mounts. The bindings of the client libraries can have several mounts.

// revocationPollInterval is about the time that the controller takes to write a grant.
const revocationPollInterval = 25 * time.Millisecond

// binder changes the mounts of one Pod through MountBindings.
type binder struct {
	*operation
	caller
	existing []v1alpha1.MountBinding // of all users
}

// newBinder fails if the controller is not installed. policyName restricts the policies, unless it is "".
func (o *operation) newBinder(ctx context.Context, policyName string) (*binder, error) {
	who, err := o.identify(ctx, policyName)
	if err != nil {
		return nil, err
	}
	existing, err := o.podBindings(ctx, o.pod)
	return &binder{o, who, existing}, err
}

// podBindings returns the bindings with mounts that the CLI or a client library has created for a Pod.
func (s *session) podBindings(ctx context.Context, pod *corev1.Pod) ([]v1alpha1.MountBinding, error) {
	all, err := s.bindings.List(ctx, pod)
	return slices.DeleteFunc(all, func(o v1alpha1.MountBinding) bool { return len(o.Spec.Mounts) == 0 }), err
}

// targetOf returns the target of a binding that the CLI has created.
func targetOf(o v1alpha1.MountBinding) string { return o.Spec.Mounts[0].Target }

// boundMount is one mount of a binding.
type boundMount struct {
	v1alpha1.Mount
	binding *v1alpha1.MountBinding
}

// mountsOf returns all mounts of the bindings.
func mountsOf(bindings ...v1alpha1.MountBinding) (mounts []boundMount) {
	for i := range bindings {
		for _, m := range bindings[i].Spec.Mounts {
			mounts = append(mounts, boundMount{m, &bindings[i]})
		}
	}
	return mounts
}

func targetsOf(mounts []boundMount) (targets []string) {
	for _, m := range mounts {
		targets = append(targets, m.Target)
	}
	return targets
}

// own returns the caller's mounts whose targets match.
func (b *binder) own(match func(target string) bool) []boundMount {
	return slices.DeleteFunc(mountsOf(b.existing...), func(m boundMount) bool {
		_, isOwn := b.ownerOf(grant.Copy{User: m.binding.Spec.UserID()})
		return !isOwn || !match(m.Target)
	})
}

// ownAt returns the caller's binding that a grant of target replaces, or nil: one that has only that mount, and names
// only this Pod. Of several, it prefers the one that is granted.
func (b *binder) ownAt(target string) (found *v1alpha1.MountBinding) {
	for _, m := range b.own(func(t string) bool { return t == target }) {
		o := m.binding
		if len(o.Spec.Mounts) > 1 || o.Spec.Pods.UID != b.ref.UID {
			continue
		}
		if found == nil || b.entryAt(target).UID == o.Origin() {
			found = o
		}
	}
	return found
}

// sameWorkspace returns the mount of an existing binding that differs from the one in o only by its workspace's
// template, or false. That binding may have further mounts, or name the Pod's SandboxClaim.
func (b *binder) sameWorkspace(o *v1alpha1.MountBinding) (boundMount, bool) {
	wanted := o.Spec.Mounts[0]
	for _, m := range b.own(func(target string) bool { return target == wanted.Target }) {
		if m.Workspace == nil || wanted.Workspace == nil {
			continue
		}
		hasSameAccess := m.binding.Spec.UserID() == o.Spec.UserID() && m.binding.Spec.PolicyName() == o.Spec.PolicyName()
		hasSameOptions := m.Owner == wanted.Owner && m.Grant().AllowExec == wanted.Grant().AllowExec
		if m.Workspace.Name == wanted.Workspace.Name && hasSameAccess && hasSameOptions {
			return m, true
		}
	}
	return boundMount{}, false
}

// prepare returns a binding for m under a policy that allows it, and changes nothing. stored is the snapshot or the
// workspace that m names. If it is nil although m names one, only the controller knows the base and checks the policy.
func (b *binder) prepare(ctx context.Context, m v1alpha1.Mount, stored any) (*v1alpha1.MountBinding, error) {
	if err := b.checkPod(ctx); err != nil {
		return nil, err
	}
	var preferred string
	if old := b.ownAt(m.Target); old != nil {
		preferred = old.Spec.Policy
	}
	policies, err := b.candidates(preferred)
	if err != nil {
		return nil, err
	}
	snapshot, _ := stored.(*v1alpha1.MountSnapshot)
	workspace, _ := stored.(*v1alpha1.Workspace)
	entry := m.Grant()
	switch {
	case workspace != nil:
		entry = m.Resume(workspace)
		policies = withFirst(policies, workspace.Spec.Policy)
	case snapshot != nil:
		entry = m.FromSnapshot(snapshot)
	case m.Snapshot != nil, m.Workspace != nil:
		return client.NewBinding(b.ref, policies[0].access, m), nil
	}
	access, err := b.choose(policies, b.pod.Labels, entry, stored)
	return client.NewBinding(b.ref, access, m), err
}

// checkPod returns an error if the Pod cannot get a new mount.
func (o *operation) checkPod(ctx context.Context) error {
	if terminalState(o.pod) != "" {
		return client.ErrPodTerminating
	}
	if o.pod.Labels[o.names.Label] == "" {
		err := fmt.Errorf("the Pod %s cannot receive mounts: it lacks the label %s", o.ref.Name, o.names.Label)
		return cmdline.WithHint(err, "use a Pod that is prepared as in docs/first-mount.yaml")
	}
	return o.checkNamespaceServed(ctx, o.ref.Namespace)
}

// apply writes the binding from prepare. It updates the target's current binding, if possible.
func (b *binder) apply(ctx context.Context, o *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	if old := b.ownAt(targetOf(*o)); old != nil {
		// An update cannot change the author. Nor would it retry a failed mount, because the Pod's grant might not change.
		failed := slices.ContainsFunc(summarize(b.pod, b.names).Targets, func(t targetSummary) bool {
			return t.Target == targetOf(*o) && t.State == targetFailed
		})
		if !failed && old.Spec.UserID() == o.Spec.UserID() {
			o.Name = old.Name
		} else if err := b.remove(ctx, mountsOf(*old)); err != nil {
			return nil, err
		}
	} else if same, exists := b.sameWorkspace(o); exists {
		return b.bindings.SetTemplate(ctx, same.binding, same.Target, o.Spec.Mounts[0].Workspace.Template)
	}
	return b.bindings.Apply(ctx, o)
}

// reportBinding waits for the controller, and prints the outcome. o is the desired binding, and written is its stored
// version. If the controller refuses the mount, it undoes the write: the target gets its previous mount back, and the
// refused mount cannot appear much later.
func (b *binder) reportBinding(ctx context.Context, o, written *v1alpha1.MountBinding, w expectation) error {
	w.bindings = []v1alpha1.MountBinding{*written}
	w.mounted = []string{targetOf(*o)}
	err := b.report(ctx, w, "granted "+targetOf(*o))
	if refusal, ok := errors.AsType[*client.MountError](err); !ok || v1alpha1.Explain(refusal.Reason).State != v1alpha1.MountFailed {
		return err
	}
	if old := b.ownAt(targetOf(*o)); old != nil && old.UID == written.UID {
		_, undoErr := b.bindings.Apply(ctx, old)
		return errors.Join(err, undoErr)
	}
	if old, exists := b.sameWorkspace(o); exists && old.binding.UID == written.UID {
		_, undoErr := b.bindings.SetTemplate(ctx, written, old.Target, old.Workspace.Template)
		return errors.Join(err, undoErr)
	}
	return errors.Join(err, b.bindings.Delete(ctx, written))
}

// removal is the mounts that a command removes from one binding.
type removal struct {
	binding *v1alpha1.MountBinding
	mounts  []boundMount
	cleared *v1alpha1.MountBinding // the version without them, or nil if the binding was deleted instead
}

// remove takes mounts out of their bindings, waits until their entries have left the Pod's grant, and deletes the
// bindings that are empty then. With --wait, it also waits for the final saves of workspaces.
func (o *operation) remove(ctx context.Context, mounts []boundMount) error {
	removals := groupByBinding(mounts)
	for i := range removals {
		if err := o.clear(ctx, &removals[i]); err != nil {
			return err
		}
	}
	if len(mounts) > 0 && terminalState(o.pod) != stateFinished {
		if err := o.waitUntilRevoked(ctx, mounts); err != nil {
			return err
		}
	}
	for _, r := range removals {
		if o.wait {
			if err := o.waitForRemovedWorkspaces(ctx, r); err != nil {
				return err
			}
		}
		if err := o.bindings.DeleteIfEmpty(ctx, r.binding); err != nil {
			return err
		}
	}
	return nil
}

func groupByBinding(mounts []boundMount) (removals []removal) {
	for _, m := range mounts {
		i := slices.IndexFunc(removals, func(r removal) bool { return r.binding.UID == m.binding.UID })
		if i < 0 {
			i = len(removals)
			removals = append(removals, removal{binding: m.binding})
		}
		removals[i].mounts = append(removals[i].mounts, m)
	}
	return removals
}

// clear edits the binding of a removal. That takes effect sooner than deleting it, but needs the right to use the policy.
func (o *operation) clear(ctx context.Context, r *removal) error {
	cleared, err := o.bindings.Clear(ctx, r.binding, targetsOf(r.mounts)...)
	if err == nil {
		r.cleared = cleared
		return nil
	}
	hasOthers := len(r.mounts) < len(r.binding.Spec.Mounts) || r.binding.Spec.Sandbox != nil
	if hasOthers && !apierrors.IsNotFound(err) {
		return fmt.Errorf("remove %s from the MountBinding %s: %w", r.mounts[0].Target, r.binding.Name, err)
	}
	return o.bindings.Delete(ctx, r.binding)
}

func (o *operation) waitUntilRevoked(ctx context.Context, mounts []boundMount) error {
	isRemoved := func(entry grant.Mount) bool {
		return slices.ContainsFunc(mounts, func(m boundMount) bool { return m.Target == entry.Target && m.binding.Origin() == entry.UID })
	}
	err := wait.PollUntilContextCancel(ctx, revocationPollInterval, true, func(ctx context.Context) (bool, error) {
		req, err := o.grants.CurrentRequest(ctx, o.ref)
		switch {
		case errors.Is(err, client.ErrNoGrant), errors.Is(err, client.ErrPodNotFound):
			return true, nil
		case apierrors.IsForbidden(err):
			return false, err
		case err != nil: // try again
			return false, nil
		}
		return !slices.ContainsFunc(grant.Decode(req.Annotation).Mounts, isRemoved), nil
	})
	if timedOut(ctx, err) {
		hint := "`node-mounts verify` checks the controller"
		if terminalState(o.pod) != "" {
			hint = "a terminating Pod keeps its mounts for a while, to save its files"
		}
		return cmdline.Timeout(fmt.Errorf("the mounts are removed from their MountBindings, but after %s the controller has not revoked them", o.timeout),
			hint+"; `node-mounts revoke "+o.podArgs(o.ref)+" TARGET --force` does not wait for it")
	}
	return err
}
