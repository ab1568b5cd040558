package podmounts

import (
	"cmp"
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// trackedTargets are the targets of one object by Pod name, including removed ones until their unmount is
// confirmed. Once an entry is revoked, nothing on the Pod shows which object it came from.
type trackedTargets struct {
	uid   types.UID
	byPod map[string][]string
}

// trackedOf returns the targets from the previous reconcile or, after a restart, from the object's status.
func (c *Controller) trackedOf(o *v1alpha1.PodMounts) trackedTargets {
	t := c.tracked[client.ObjectKeyFromObject(o)]
	if t.uid != o.UID {
		t = trackedTargets{o.UID, map[string][]string{}}
		for _, p := range o.Status.Pods {
			t.byPod[p.Name] = p.Targets
		}
	}
	return t
}

// podsWith returns the object's Pods, and those of the tracked Pods that still exist.
func (c *Controller) podsWith(ctx context.Context, o *v1alpha1.PodMounts, tracked map[string][]string) ([]corev1.Pod, error) {
	pods, err := c.pods(ctx, o)
	if err != nil {
		return nil, err
	}
	listed := make(map[string]bool, len(pods))
	for i := range pods {
		listed[pods[i].Name] = true
	}
	for name := range tracked {
		var p corev1.Pod
		if !listed[name] && c.client.Get(ctx, client.ObjectKey{Namespace: o.Namespace, Name: name}, &p) == nil {
			pods = append(pods, p)
		}
	}
	return pods, nil
}

// removals returns the targets to track from now on, and a problem for each removed mount of the object
// that the Pod may still have.
func (c *Controller) removals(o *v1alpha1.PodMounts, p *corev1.Pod, desiredMounts []desiredMount, before []string) (targets []string, unmounting []problem) {
	var desired []grant.Mount
	for _, w := range desiredMounts {
		desired = append(desired, w.Mount)
		if w.from.of.UID == o.UID {
			targets = append(targets, w.Target)
		}
	}
	candidates, toRevoke := slices.Clone(before), map[string]bool{}
	for _, m := range c.entries(p) {
		if v1alpha1.OriginUID(m.UID) == o.UID && !containsMount(desired, m) {
			candidates, toRevoke[m.Target] = append(candidates, m.Target), true
		}
	}
	slices.Sort(candidates)
	status, isCurrent := c.answer(p)
	for _, target := range slices.Compact(candidates) {
		pr := problem{of: o.UID, target: target, message: "waiting for the unmount"}
		switch {
		case slices.Contains(targets, target) && !isEnding(p): // row reports it
			continue
		case status.Failed[target] == grant.CodeHeld:
			pr.code, pr.message = grant.CodeHeld, cmp.Or(status.Messages[target], string(grant.CodeHeld))
		case slices.Contains(targets, target), isFinished(p): // the agent releases a finished Pod and removes its status
			continue
		case isCurrent && !toRevoke[target]:
			continue
		}
		targets, unmounting = append(targets, target), append(unmounting, pr)
	}
	slices.Sort(targets)
	return slices.Compact(targets), unmounting
}
