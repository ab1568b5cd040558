package podmounts

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// permission is what the caches and the memory say about an object's use of its MountPolicy.
type permission struct {
	policy *v1alpha1.MountPolicy // nil if it is not known, or does not exist
	denial *grant.Refusal        // applies to all mounts
	// pending names what is not known yet, or is "". The object then keeps its entries and gets no new ones. What
	// is known still applies, so that a slow review delays no revocation.
	pending string
}

func (s *shared) permissionOf(o *v1alpha1.PodMounts) permission {
	if !s.policiesSynced() {
		return permission{pending: "the controller to list the MountPolicies and the namespaces"}
	}
	name := o.Spec.PolicyName()
	found, exists := s.policies.Get("", name).(*v1alpha1.MountPolicy)
	if !exists || found.DeletionTimestamp != nil {
		return permission{denial: access.MissingPolicy(name)}
	}
	p := permission{policy: found}
	if namespace, known := s.namespaces.Get("", o.Namespace).(*corev1.Namespace); known {
		p.denial = access.CheckNamespace(found, namespace.Name, namespace.Labels)
	} else {
		p.pending = "the controller to see the namespace"
	}
	if o.Spec.Author != nil && p.denial == nil {
		review, known := s.authors.get(o)
		p.denial = review.denial
		if !known {
			p.pending = "the check of the author's rights"
		}
	}
	return p
}

// check applies an object's policy to a cleaned mount. Its Secret must not be a copy, and snapshot is the name
// of the snapshot that needs a rule, or "".
func (s *shared) check(pod *corev1.Pod, spec mountSpec, m grant.Mount, snapshot string) (policy.Decision, *grant.Refusal) {
	p := spec.permission
	switch {
	case p.denial != nil:
		return policy.Decision{}, p.denial
	case p.policy == nil: // an entry that names a Secret directly keeps doing so
		return policy.Decision{OwnedSecretOnly: m.Secret != "" && s.grantReads(pod, m.Secret)}, nil
	}
	vars := policy.Variables{User: spec.object.Spec.UserName(), Namespace: pod.Namespace, Labels: map[string]string{}}
	for _, key := range s.Labels {
		vars.Labels[key] = pod.Labels[key]
	}
	implied := m.Kind == grant.KindLocalBridge && m.Secret == ""
	if implied {
		m.Secret = datalayer.BridgeSecretName(m.Source)
	}
	decision, denial := policy.Check(p.policy, vars, policy.Request{Mount: m, Role: spec.Role, Snapshot: snapshot})
	if implied && decision.OwnedSecretOnly { // the token would be copied from that Secret
		denial = &grant.Refusal{Code: grant.CodePolicyDenied, Message: fmt.Sprintf(
			"the MountPolicy %s does not allow the Secret %s: set secret to the name of one that the Pod owns", p.policy.Name, m.Secret)}
	}
	return decision, denial
}

// checkPinned applies the policy to the entry that a Pod has, which may differ from the spec.
func (s *shared) checkPinned(pod *corev1.Pod, spec mountSpec) *grant.Refusal {
	entry := *spec.pinned
	entry.Secret, spec.Role = originalOf(pod, entry), ""
	snapshot, _, _ := strings.Cut(entry.Snapshot, "@")
	if s.ownSnapshot(spec, snapshot) != "" {
		snapshot = ""
	}
	_, denial := s.check(pod, spec, entry, snapshot)
	return denial
}

// ownSnapshot returns "NAME@UID@DIGEST" of the named snapshot if it belongs to the user of a spec's object, or else "".
// For a mount that has started, that is the snapshot of its entry, which may have been deleted or recreated since.
func (s *shared) ownSnapshot(spec mountSpec, name string) string {
	o := spec.object
	if name == "" || o.Spec.UserName() == "" {
		return ""
	}
	started := spec.startedFrom(name)
	if started && strings.HasPrefix(spec.pinned.UID, v1alpha1.OriginPrefix+string(o.UID)+"/"+ownerMark(o)) {
		return spec.pinned.Snapshot
	}
	snapshot, exists := s.snapshots.Get(o.Namespace, name).(*v1alpha1.MountSnapshot)
	if !exists || snapshot.Spec.UserName() != o.Spec.UserName() || started && snapshot.ForkRef() != spec.pinned.Snapshot {
		return ""
	}
	return snapshot.ForkRef()
}

// ownForkOrigin returns the uid of an entry that starts from a snapshot of the object's own user:
// "podmounts/UID/DIGEST/NAME". Nothing else remembers that after the snapshot is deleted. Only a delegate can
// change the user, and it may name any, so a short digest suffices.
func ownForkOrigin(o *v1alpha1.PodMounts) string {
	marked := v1alpha1.PodMounts{ObjectMeta: metav1.ObjectMeta{UID: o.UID, Name: ownerMark(o) + o.Name}, Spec: o.Spec}
	return marked.Origin()
}

func ownerMark(o *v1alpha1.PodMounts) string {
	digest := sha256.Sum256([]byte(o.Spec.UserName()))
	return fmt.Sprintf("%x/", digest[:4])
}

// isControllerSecret reports whether the controller writes a Secret of this name for the Pod. A mount that named
// one would get another Secret's content past the policy.
func isControllerSecret(pod *corev1.Pod, name string) bool {
	return slices.ContainsFunc([]string{copyName(pod, ""), secretPrefix + string(pod.UID) + "-"}, func(prefix string) bool {
		return strings.HasPrefix(name, prefix)
	})
}
