package podinfo

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
)

// IsFinished reports whether a Pod will never run again.
func IsFinished(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
}

// IsTerminating reports whether a Pod is being deleted or has finished. The agent adds no mounts to it.
func IsTerminating(p *corev1.Pod) bool { return p.DeletionTimestamp != nil || IsFinished(p) }

func isDisruption(c corev1.PodCondition) bool {
	return c.Type == corev1.DisruptionTarget && c.Status == corev1.ConditionTrue
}

// RunningContainers returns the IDs of the Pod's running containers for grant.Status.Containers, or
// only grant.NoContainer if none is running.
func RunningContainers(st corev1.PodStatus) []string {
	var ids []string
	for _, c := range slices.Concat(st.ContainerStatuses, st.InitContainerStatuses, st.EphemeralContainerStatuses) {
		if c.State.Running != nil {
			ids = append(ids, c.ContainerID)
		}
	}
	if len(ids) == 0 {
		return []string{grant.NoContainer}
	}
	return ids
}

// NodeLost reports whether the node lifecycle controller has marked the Pod as not ready because
// its node is not ready. That changes only the Ready condition, whereas kubelet makes Ready differ
// from ContainersReady only for readiness gates.
func NodeLost(st corev1.PodStatus) bool {
	var unready, containersReady bool
	for _, c := range st.Conditions {
		switch {
		case c.Type == corev1.PodReady && c.Status == corev1.ConditionFalse && c.Reason != "ReadinessGatesNotReady":
			unready = true
		case c.Type == corev1.ContainersReady && c.Status == corev1.ConditionTrue:
			containersReady = true
		}
	}
	return unready && containersReady
}

// StripStatus returns the part of a Pod's status that this package reads, for an informer's store.
func StripStatus(st corev1.PodStatus) corev1.PodStatus {
	out := corev1.PodStatus{
		Phase:                      st.Phase,
		ContainerStatuses:          stripStatuses(st.ContainerStatuses),
		InitContainerStatuses:      stripStatuses(st.InitContainerStatuses),
		EphemeralContainerStatuses: stripStatuses(st.EphemeralContainerStatuses),
	}
	for _, c := range st.Conditions {
		if c.Type == corev1.PodReady || c.Type == corev1.ContainersReady || isDisruption(c) {
			out.Conditions = append(out.Conditions, corev1.PodCondition{Type: c.Type, Status: c.Status, Reason: c.Reason})
		}
	}
	return out
}
