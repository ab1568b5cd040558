package podmounts

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// isManaged reports whether the uid of a grant entry shows that this controller wrote it.
func isManaged(uid string) bool { return strings.HasPrefix(uid, v1alpha1.OriginPrefix) }

// managedMounts returns the entries of a Pod's grant that this controller wrote.
func (s *shared) managedMounts(pod *corev1.Pod) []grant.Mount {
	return slices.DeleteFunc(grant.Decode(pod.Annotations[s.Names.Mounts]).Mounts, func(m grant.Mount) bool { return !isManaged(m.UID) })
}

// mergeGrant returns the Pod's grant annotation with the managed entries replaced by mounts.
func (s *shared) mergeGrant(pod *corev1.Pod, mounts []grant.Mount) (string, error) {
	return grant.Merge(pod.Annotations[s.Names.Mounts], mounts, targetsOf(s.managedMounts(pod))...)
}

// agentStatus decodes a Pod's ready annotation. upToDate is true if the status describes the Pod's current
// grant, or if the Pod has no grant.
func (s *shared) agentStatus(pod *corev1.Pod) (status grant.Status, upToDate bool) {
	text := pod.Annotations[s.Names.Mounts]
	status, err := grant.DecodeStatus(pod.Annotations[s.Names.Ready])
	return status, text == "" || err == nil && status.Hash == grant.Decode(text).Hash && !nodemounts.IsStale(pod, status)
}

// isTerminating reports whether a Pod is being deleted or has finished.
func isTerminating(pod *corev1.Pod) bool { return pod.DeletionTimestamp != nil || isFinished(pod) }

func isFinished(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

// containsMount reports whether one of mounts equals m, regardless of which object granted it.
func containsMount(mounts []grant.Mount, m grant.Mount) bool {
	return slices.ContainsFunc(mounts, func(other grant.Mount) bool {
		other.UID = m.UID
		return other == m
	})
}

func targetsOf(mounts []grant.Mount) (targets []string) {
	for _, m := range mounts {
		targets = append(targets, m.Target)
	}
	return targets
}
