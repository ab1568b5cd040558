package bindings

import (
	"cmp"
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// trackedTargets holds an object's targets by Pod name, including revoked ones until the agent confirms the
// unmount. They must be remembered, because the Pod does not show which object a revoked entry came from.
type trackedTargets struct {
	objectUID types.UID
	byPod     map[string][]string
	pods      int // the number of Pods in the summary
}

func (r *statusReconciler) track(o *v1alpha1.MountBinding, byPod map[string][]string, pods int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tracked == nil {
		r.tracked = map[types.NamespacedName]trackedTargets{}
	}
	r.tracked[client.ObjectKeyFromObject(o)] = trackedTargets{o.UID, byPod, pods}
}

func (r *statusReconciler) untrack(object types.NamespacedName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.tracked, object)
	delete(r.waitingSince, object)
}

func (r *statusReconciler) trackedOf(object types.NamespacedName) trackedTargets {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tracked[object]
}

// previousTargets returns the targets from the previous reconcile or, after a restart, from the object's status.
func (r *statusReconciler) previousTargets(o *v1alpha1.MountBinding) map[string][]string {
	if t := r.trackedOf(client.ObjectKeyFromObject(o)); t.objectUID == o.UID {
		return t.byPod
	}
	byPod := map[string][]string{}
	for _, p := range o.Status.Pods {
		byPod[p.Name] = p.Targets
	}
	return byPod
}

// podsToEvaluate returns the object's Pods, plus the tracked Pods that still exist.
func (r *statusReconciler) podsToEvaluate(ctx context.Context, o *v1alpha1.MountBinding, tracked map[string][]string) ([]corev1.Pod, error) {
	pods, err := r.podsFor(ctx, o)
	if err != nil {
		return nil, err
	}
	listed := make(map[string]bool, len(pods))
	for i := range pods {
		listed[pods[i].Name] = true
	}
	for name := range tracked {
		if listed[name] {
			continue
		}
		var pod corev1.Pod
		if err := r.client.Get(ctx, client.ObjectKey{Namespace: o.Namespace, Name: name}, &pod); err == nil {
			pods = append(pods, pod)
		}
	}
	return pods, nil
}

// pendingUnmounts returns the object's targets to track for a Pod from now on, and a problem for each mount
// that was removed from the object, but that the Pod may still have.
func (r *statusReconciler) pendingUnmounts(o *v1alpha1.MountBinding, pod *corev1.Pod, desired []desiredMount, previous []string) (targets []string, unmounting []problem) {
	var mounts []grant.Mount
	for _, m := range desired {
		mounts = append(mounts, m.Mount)
		if m.spec.object.UID == o.UID {
			targets = append(targets, m.Target)
		}
	}
	candidates := slices.Clone(previous)
	stillGranted := map[string]bool{}
	for _, m := range r.managedMounts(pod) {
		if m.UID == o.Origin() && !containsMount(mounts, m) {
			candidates = append(candidates, m.Target)
			stillGranted[m.Target] = true
		}
	}
	slices.Sort(candidates)
	status, upToDate := r.agentStatus(pod)
	for _, target := range slices.Compact(candidates) {
		p := problem{objectUID: o.UID, target: target, reason: v1alpha1.ReasonUnmounting, message: "waiting for the unmount"}
		isDesired := slices.Contains(targets, target)
		isBeingSaved := slices.ContainsFunc(status.Copies, func(c grant.Copy) bool { return c.Target == target && c.Workspace != "" && !c.Mounted })
		switch {
		case isDesired && !podinfo.IsTerminating(pod): // evaluatePod reports it
			continue
		case status.Failed[target] == grant.CodeHeld:
			p.reason = v1alpha1.ReasonHeld
			p.message = cmp.Or(status.Messages[target], string(grant.CodeHeld))
		case isDesired, podinfo.IsFinished(pod): // the agent releases a finished Pod and removes its status
			continue
		case isBeingSaved:
			p.message = waitingForFinalSave
		case upToDate && !stillGranted[target]: // the unmount is confirmed
			continue
		}
		targets = append(targets, target)
		unmounting = append(unmounting, p)
	}
	slices.Sort(targets)
	return slices.Compact(targets), unmounting
}
