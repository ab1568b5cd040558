package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Each mount of the CLI is a MountBinding of its own, and so a request of its own: its failure keeps no application
// from starting on the Pod's other mounts.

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
	existing, err := o.podBindings(ctx, o.ref)
	return &binder{o, who, existing}, err
}

// podBindings returns the bindings that the CLI has created for a Pod.
func (s *session) podBindings(ctx context.Context, pod client.PodRef) ([]v1alpha1.MountBinding, error) {
	all, err := s.bindings.List(ctx, pod)
	return slices.DeleteFunc(all, func(o v1alpha1.MountBinding) bool { return len(o.Spec.Mounts) != 1 }), err
}

func targetOf(o v1alpha1.MountBinding) string { return o.Spec.Mounts[0].Target }

// own returns the caller's bindings whose targets match.
func (b *binder) own(match func(target string) bool) []v1alpha1.MountBinding {
	return slices.DeleteFunc(slices.Clone(b.existing), func(o v1alpha1.MountBinding) bool {
		_, isOwn := b.ownerOf(grant.Copy{User: o.Spec.UserID()})
		return !isOwn || !match(targetOf(o))
	})
}

// ownAt returns the caller's binding for a target, or nil. Of several, it prefers the one that is granted.
func (b *binder) ownAt(target string) (found *v1alpha1.MountBinding) {
	for _, o := range b.own(func(t string) bool { return t == target }) {
		if found == nil || b.entryAt(target).UID == o.Origin() {
			found = &o
		}
	}
	return found
}

// prepare returns a binding for m under a policy that allows it, and changes nothing. stored is the snapshot or the
// workspace that m names, or nil if the Pod has a fork already, whose base only the controller knows.
func (b *binder) prepare(ctx context.Context, m v1alpha1.Mount, stored any) (*v1alpha1.MountBinding, error) {
	switch {
	case terminalState(b.pod) != "":
		return nil, client.ErrPodTerminating
	case b.pod.Labels[b.names.Label] == "":
		return nil, cmdline.WithHint(fmt.Errorf("the Pod %s cannot receive mounts: it lacks the label %s", b.ref.Name, b.names.Label), "use a Pod that is prepared as in docs/first-mount.yaml")
	}
	if err := b.checkNamespaceServed(ctx, b.ref.Namespace); err != nil {
		return nil, err
	}
	entry, preferred := m.Grant(), ""
	if old := b.ownAt(m.Target); old != nil {
		preferred = old.Spec.Policy
	}
	policies, err := b.candidates(preferred)
	fork, _ := stored.(*v1alpha1.MountSnapshot)
	switch w, _ := stored.(*v1alpha1.Workspace); {
	case err != nil:
		return nil, err
	case w != nil:
		entry, policies = m.Resume(w), withFirst(policies, w.Spec.Policy)
	case fork != nil:
		entry = m.Fork(fork)
	case m.Snapshot != nil:
		return client.NewBinding(b.ref, policies[0].access, m), nil
	}
	access, err := b.choose(policies, b.pod.Labels, entry, stored)
	return client.NewBinding(b.ref, access, m), err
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
		} else if err := b.remove(ctx, []v1alpha1.MountBinding{*old}); err != nil {
			return nil, err
		}
	}
	return b.bindings.Apply(ctx, o)
}

// reportBinding is report for the result of apply. If the controller refuses the mount, it undoes the write: the target
// gets its previous mount back, and the refused one cannot appear much later.
func (b *binder) reportBinding(ctx context.Context, o *v1alpha1.MountBinding, w expectation) error {
	w.bindings, w.mounted = []v1alpha1.MountBinding{*o}, []string{targetOf(*o)}
	err := b.report(ctx, w, "granted "+targetOf(*o))
	if refusal, ok := errors.AsType[*client.MountError](err); !ok || v1alpha1.Explain(refusal.Reason).State != v1alpha1.MountFailed {
		return err
	}
	if old := b.ownAt(targetOf(*o)); old != nil && old.UID == o.UID {
		_, undoErr := b.bindings.Apply(ctx, old)
		return errors.Join(err, undoErr)
	}
	return errors.Join(err, b.bindings.Delete(ctx, o))
}

// remove waits until the entries of bindings have left the Pod's grant, and deletes the bindings.
func (o *operation) remove(ctx context.Context, bindings []v1alpha1.MountBinding) error {
	var origins []string
	for _, binding := range bindings {
		// Clearing takes effect sooner than deleting, but needs the right to use the policy.
		if _, err := o.bindings.Clear(ctx, &binding); err != nil {
			if err := o.bindings.Delete(ctx, &binding); err != nil {
				return err
			}
		}
		origins = append(origins, binding.Origin())
	}
	var err error
	if len(origins) > 0 && terminalState(o.pod) != stateFinished {
		err = o.waitUntilRevoked(ctx, origins)
	}
	for i := 0; i < len(bindings) && err == nil; i++ {
		err = o.bindings.Delete(ctx, &bindings[i])
	}
	return err
}

func (o *operation) waitUntilRevoked(ctx context.Context, origins []string) error {
	err := wait.PollUntilContextCancel(ctx, revocationPollInterval, true, func(ctx context.Context) (bool, error) {
		req, err := o.grants.CurrentRequest(ctx, o.ref)
		switch {
		case errors.Is(err, client.ErrNoGrant), errors.Is(err, client.ErrPodNotFound):
			return true, nil
		case apierrors.IsForbidden(err):
			return false, err
		}
		return err == nil && !slices.ContainsFunc(grant.Decode(req.Annotation).Mounts, func(m grant.Mount) bool { return slices.Contains(origins, m.UID) }), nil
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
