package bindings

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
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

func (s *shared) permissionOf(o *v1alpha1.MountBinding) permission {
	if !s.policiesSynced() {
		return permission{pending: "the controller to list the MountPolicies and the namespaces"}
	}
	name := o.Spec.PolicyName()
	found, exists := s.policies.Get("", name).(*v1alpha1.MountPolicy)
	if !exists || found.DeletionTimestamp != nil {
		return permission{denial: access.MissingPolicy(name)}
	}
	if problem := decode.Problem(found); problem != "" {
		return permission{denial: &grant.Refusal{Code: grant.CodePolicyDenied, Message: problem}}
	}
	p := permission{policy: found}
	if namespace, known := s.namespaces.Get("", o.Namespace).(*corev1.Namespace); known {
		p.denial = access.CheckNamespace(found, namespace.Name, namespace.Labels)
	} else {
		p.pending = "the controller to see the namespace"
	}
	if o.Spec.Author != nil && p.denial == nil {
		review, known := s.reviewOf(o)
		p.denial = review.denial
		if !known {
			p.pending = "the check of the author's rights"
		}
	}
	return p
}

// permissionFor is permissionOf for one of the Pods that the object selects.
func (s *shared) permissionFor(o *v1alpha1.MountBinding, pod *corev1.Pod) permission {
	p := s.permissionOf(o)
	if claim, known := s.claimOf(pod); o.Spec.Pods.SandboxClaim != "" && (!known || claim.released) {
		p.pending = "proof that the SandboxClaim " + o.Spec.Pods.SandboxClaim + " owns the Pod"
	}
	return p
}

// admit expands and validates a spec for one Pod, and applies its policy.
func (s *shared) admit(pod *corev1.Pod, spec mountSpec, discards grant.Discards) (a admission) {
	m := spec.Grant()
	switch {
	case spec.permission.denial != nil && (spec.Snapshot != nil || spec.Workspace != nil):
		a.refusal = spec.permission.denial
	case spec.Snapshot != nil:
		if a = s.findSnapshot(pod, spec, discards); a.refusal == nil {
			m = spec.Fork(a.snapshot)
		}
	case spec.Workspace != nil:
		m, a = s.findWorkspace(pod, spec)
		if a.workspace == nil && m.Kind == grant.KindImage { // a rule for its tag would not match the pinned entry
			spec.permission.policy = nil
		}
	}
	if a.refusal != nil {
		return a
	}
	user, labels := spec.object.Spec.Access, map[string]string{}
	for _, key := range s.Labels {
		labels[key] = pod.Labels[key]
	}
	m.UID, m.User, m.Request = spec.object.Origin(), user.UserID(), spec.request
	vars := policy.VariablesOf(user, pod.Namespace, labels)
	request, refusal := vars.Request(m)
	request.Role = spec.role()
	request.StartFrom(user, a.snapshot)
	request.StartFrom(user, a.workspace)
	a.cleaned, a.refusal = request.Mount, refusal
	switch name := secretOf(a.cleaned); {
	case refusal != nil:
	case isControllerSecret(pod, name):
		a.refusal = &grant.Refusal{Code: grant.CodeSecretRefused, Message: "the name of the Secret " + name + " is reserved for the controller: name another one"}
	default:
		a.decision, a.refusal = s.check(pod, spec.permission, vars, request)
	}
	return a
}

// check applies an object's policy to one of its mounts.
func (s *shared) check(pod *corev1.Pod, p permission, vars policy.Variables, r policy.Request) (policy.Decision, *grant.Refusal) {
	switch {
	case p.denial != nil:
		return policy.Decision{}, p.denial
	case p.policy == nil: // what only the policy decides stays as it is, so that a restart remounts nothing
		decision := policy.Decision{Size: r.Size, OwnedSecretOnly: r.Secret != "" && s.grantReads(pod, r.Secret)}
		for _, m := range s.managedMounts(pod) {
			if m.Target == r.Target && r.SizeOmitted {
				decision.Size = min(m.Size, r.Size)
			}
		}
		return decision, nil
	}
	implied := r.Kind == grant.KindBridge && r.Secret == ""
	if implied {
		r.Secret = datalayer.BridgeSecretName(r.Source)
	}
	decision, denial := policy.Check(p.policy, vars, r)
	if implied && decision.OwnedSecretOnly { // the token would be copied from that Secret
		denial = &grant.Refusal{Code: grant.CodePolicyDenied, Message: fmt.Sprintf(
			"the MountPolicy %s does not allow the Secret %s: set secretName to one that the Pod owns", p.policy.Name, r.Secret)}
	}
	return decision, denial
}

// isControllerSecret reports whether the controller writes a Secret of this name for the Pod. A mount that named
// one would get another Secret's content past the policy.
func isControllerSecret(pod *corev1.Pod, name string) bool {
	return slices.ContainsFunc([]string{copyName(pod, ""), secretPrefix + string(pod.UID) + "-"}, func(prefix string) bool {
		return strings.HasPrefix(name, prefix)
	})
}
