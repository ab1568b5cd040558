package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// ownGrant is a request to mount in the caller's own name.
type ownGrant struct {
	mounts   []grant.Mount
	replace  bool // revoke the caller's other mounts
	reset    bool // discard the changes of the copy-on-write mounts
	keepSize bool // an existing copy-on-write mount keeps its size
}

// ownPlan holds the writes for an ownGrant.
type ownPlan struct {
	remove []v1alpha1.PodMounts
	writes []ownWrite
}

type ownWrite struct {
	mount  grant.Mount
	policy string
	object *v1alpha1.PodMounts // to update, or nil to create one
}

// plan checks all mounts, and changes nothing.
func (u *selfService) plan(ctx context.Context, g ownGrant) (plan ownPlan, err error) {
	policies, err := u.candidates(ctx)
	switch {
	case err != nil:
		return plan, err
	case terminalState(u.pod) != "":
		return plan, client.ErrPodTerminating
	case u.pod.Labels[u.names.Label] == "":
		return plan, cmdline.WithHint(fmt.Errorf("the Pod %s cannot receive mounts: it lacks the label %s", u.ref.Name, u.names.Label), "use a Pod that is prepared as in docs/first-mount.yaml")
	}
	plan.remove = slices.DeleteFunc(slices.Clone(u.own), func(o v1alpha1.PodMounts) bool {
		return !g.replace && !slices.ContainsFunc(g.mounts, func(m grant.Mount) bool { return m.Target == targetOf(o) })
	})
	for _, entry := range u.entries() {
		replaced := slices.ContainsFunc(plan.remove, func(o v1alpha1.PodMounts) bool { return o.UID == v1alpha1.OriginUID(entry.UID) })
		if !replaced && slices.ContainsFunc(g.mounts, func(m grant.Mount) bool { return grant.Overlap(m.Target, entry.Target) }) {
			return plan, cmdline.WithHint(fmt.Errorf("the Pod already has a mount named %q, which this command may not replace; nothing was changed", entry.Target), "choose another target")
		}
	}
	for _, m := range g.mounts {
		w, err := u.planWrite(g, m)
		if err == nil {
			w.policy, err = u.choose(ctx, policies, w.mount)
		}
		if err != nil {
			return plan, err
		}
		plan.writes = append(plan.writes, w)
		plan.remove = slices.DeleteFunc(plan.remove, func(o v1alpha1.PodMounts) bool { return w.object != nil && o.UID == w.object.UID })
	}
	return plan, nil
}

// planWrite decides between updating the target's object and replacing it, which discards its changes.
func (u *selfService) planWrite(g ownGrant, m grant.Mount) (w ownWrite, err error) {
	if m.Kind == grant.KindPlain { // objects have no such kind; this one also mounts an existing directory
		m.Kind = grant.KindSharedFolder
	}
	w.object = u.ownAt(m.Target)
	old, granted := u.entryOf(w.object)
	if isCopyOnWrite(old) && isCopyOnWrite(m) && g.keepSize {
		m.Size = old.Size
	}
	if w.mount, err = grant.Clean(m); err != nil {
		return w, err
	}
	change := baseChange(old, w.mount)
	switch {
	case !granted, g.reset && isCopyOnWrite(m):
		w.object = nil
	case isCopyOnWrite(old) && change != "":
		return w, u.baseChangeError(u.ref, old, w.mount, change)
	}
	return w, nil
}

// apply writes the objects, and waits until the controller has granted or refused their mounts. It deletes a new
// object that is refused, which could otherwise be mounted much later.
func (u *selfService) apply(ctx context.Context, plan ownPlan) (req client.Request, err error) {
	ctx, cancel := withControllerTimeout(ctx)
	defer cancel()
	if len(plan.remove) > 0 {
		req, err = u.remove(ctx, plan.remove)
		if err == nil && slices.ContainsFunc(plan.remove, func(o v1alpha1.PodMounts) bool { old, _ := u.entryOf(&o); return isCopyOnWrite(old) }) {
			// The agent discards the changes only if it sees a grant without the target.
			_, _, err = u.waitForStatus(ctx, req, []string{grant.WholeSet})
		}
		if err != nil && !errors.Is(err, client.ErrNoGrant) {
			return req, err
		}
	}
	written := make([]*v1alpha1.PodMounts, len(plan.writes))
	for i, w := range plan.writes {
		if w.object == nil {
			written[i], err = u.objects.Create(ctx, u.ref, u.access(w.policy), w.mount)
		} else {
			written[i], err = u.objects.Update(ctx, w.object, u.access(w.policy), w.mount)
		}
		if err != nil {
			return req, err
		}
	}
	var refusals []error
	for i, w := range plan.writes {
		req, err = u.objects.WaitGranted(ctx, written[i], w.mount)
		if _, refused := errors.AsType[*grant.Refusal](err); err != nil && !refused {
			return req, u.explainControllerTimeout(err)
		}
		if refusals = append(refusals, err); err != nil && w.object == nil {
			refusals = append(refusals, u.objects.Delete(ctx, written[i]))
		}
	}
	req.Previous = u.pod.Annotations[u.names.Mounts]
	return req, errors.Join(refusals...)
}

// grantOwn is the write of the grant command, through the caller's own objects.
func (g *grantOptions) grantOwn(ctx context.Context, s *session, pod client.PodRef, mounts []grant.Mount, refusal error) (client.Request, error) {
	u, err := s.newSelfService(ctx, pod, g.policy, refusal)
	if err != nil {
		return client.Request{}, err
	}
	plan, err := u.plan(ctx, ownGrant{mounts: mounts, replace: g.replace, reset: g.reset, keepSize: g.file+g.size == ""})
	if err != nil {
		return client.Request{}, err
	}
	return u.apply(ctx, plan)
}
