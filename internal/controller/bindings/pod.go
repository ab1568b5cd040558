package bindings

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

// maxDecodedGrants is enough for the Pods that are being reconciled. Each reconcile reads a grant several times.
const maxDecodedGrants = 256

// decodedGrant is a grant annotation and the result of decoding it.
type decodedGrant struct {
	text string
	set  grant.Set
}

// grantOf decodes a Pod's grant annotation. The result must not be modified.
func (s *shared) grantOf(pod *corev1.Pod) grant.Set {
	text := pod.Annotations[s.Names.Mounts]
	if cached, ok := s.decodedGrants.Get(pod.UID); ok && cached.(decodedGrant).text == text {
		return cached.(decodedGrant).set
	}
	set := grant.Decode(text)
	s.decodedGrants.Add(pod.UID, decodedGrant{text, set})
	return set
}

// managedMounts returns the entries of a Pod's grant that this controller wrote.
func (s *shared) managedMounts(pod *corev1.Pod) []grant.Mount {
	return slices.DeleteFunc(slices.Clone(s.grantOf(pod).Mounts), func(m grant.Mount) bool { return !isManaged(m.UID) })
}

// mergeGrant returns the Pod's grant annotation with the managed entries replaced by mounts.
func (s *shared) mergeGrant(pod *corev1.Pod, mounts []grant.Mount) (string, error) {
	return grant.Merge(pod.Annotations[s.Names.Mounts], mounts, targetsOf(s.managedMounts(pod))...)
}

// agentStatus decodes a Pod's ready annotation. upToDate is true if the status describes the Pod's current
// grant, or if the Pod has no grant.
func (s *shared) agentStatus(pod *corev1.Pod) (status grant.Status, upToDate bool) {
	status, err := grant.DecodeStatus(pod.Annotations[s.Names.Ready])
	if pod.Annotations[s.Names.Mounts] == "" {
		return status, true
	}
	describesGrant := err == nil && status.Hash == s.grantOf(pod).Hash
	return status, describesGrant && !nodemounts.IsStale(pod, status)
}

// podProblem returns podinfo.Problem, which the cache keeps in place of the statuses from which it is derived.
func podProblem(pod *corev1.Pod) string { return pod.Status.Message }

// containsMount reports whether one of mounts equals m, apart from the fields that cause no remount.
func containsMount(mounts []grant.Mount, m grant.Mount) bool {
	return slices.ContainsFunc(mounts, func(other grant.Mount) bool {
		other.UID, other.Request, other.Missing = m.UID, m.Request, m.Missing
		other.SecretVersion = m.SecretVersion
		return other == m
	})
}

// sameMounts reports whether containsMount finds the mounts of each list in the other.
func sameMounts(a, b []grant.Mount) bool {
	return len(a) == len(b) && !slices.ContainsFunc(a, func(m grant.Mount) bool { return !containsMount(b, m) })
}

func targetsOf(mounts []grant.Mount) (targets []string) {
	for _, m := range mounts {
		targets = append(targets, m.Target)
	}
	return targets
}
