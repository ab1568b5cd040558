package bindings

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/sandboxes"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// permission is whether a MountBinding may use its MountPolicy at all, as far as is known without an API request.
type permission struct {
	policy *v1alpha1.MountPolicy // nil if it is not known, or does not exist
	denial *grant.Refusal        // applies to all mounts
	// pending completes the sentence "waiting for …" while something is not known yet, and is "" otherwise. Meanwhile
	// the binding keeps its entries and gets no new ones. What is known still applies, so that a slow review delays no
	// revocation.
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

// permissionFor returns a binding's permission to mount into one Pod. If the binding selects a SandboxClaim, the
// permission is pending until the claim is known to own the Pod.
func (s *shared) permissionFor(o *v1alpha1.MountBinding, pod *corev1.Pod) permission {
	p := s.permissionOf(o)
	claim, known := s.claimOf(pod)
	claimOwnsPod := known && !claim.released
	if o.Spec.Pods.SandboxClaim != "" && !claimOwnsPod {
		p.pending = "proof that the SandboxClaim " + o.Spec.Pods.SandboxClaim + " owns the Pod"
	}
	if o.Spec.Sandbox != nil && !sandboxes.KeepsPod(o) { // its mounts may be meant only for the next one
		p.pending = "the sandbox's next Pod"
	}
	return p
}

// admit expands and validates a spec for one Pod, and applies its policy.
func (s *shared) admit(pod *corev1.Pod, spec mountSpec, discards grant.Discards) (a admission) {
	m := spec.Grant()
	startsFromStore := spec.Snapshot != nil || spec.Workspace != nil
	switch {
	case spec.permission.denial != nil && startsFromStore: // A denied user must not learn what is in the store.
		a.refusal = spec.permission.denial
	case spec.Snapshot != nil:
		if a = s.findSnapshot(pod, spec, discards); a.refusal == nil {
			m = spec.FromSnapshot(a.snapshot)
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
	user := spec.object.Spec.Access
	labels := map[string]string{}
	for _, key := range s.Labels {
		labels[key] = pod.Labels[key]
	}
	m.UID = spec.object.Origin()
	m.User = user.UserID()
	m.Request = spec.request
	vars := policy.VariablesOf(user, pod.Namespace, labels)
	request, refusal := vars.Request(m)
	request.Role = spec.role()
	request.StartFrom(user, a.snapshot)
	request.StartFrom(user, a.workspace)
	a.cleaned = request.Mount
	if refusal != nil {
		a.refusal = refusal
		return a
	}
	if name := secretOf(a.cleaned); isControllerSecret(pod, name) {
		a.refusal = &grant.Refusal{Code: grant.CodeSecretRefused, Message: "the name of the Secret " + name + " is reserved for the controller: name another one"}
		return a
	}
	if spec.Workspace != nil {
		request.SizeAdmitted = s.isGrantedAlready(pod, spec, a) || policy.PredatesLimit(spec.permission.policy, a.workspace)
	}
	a.decision, a.refusal = s.check(pod, spec.permission, vars, request)
	return a
}

// check applies a MountBinding's policy to one of its mounts.
func (s *shared) check(pod *corev1.Pod, p permission, vars policy.Variables, request policy.Request) (policy.Decision, *grant.Refusal) {
	if p.denial != nil {
		return policy.Decision{}, p.denial
	}
	if p.policy == nil {
		return s.currentDecision(pod, request), nil
	}
	// A bridge without a secretName gets a copy of the token in the bridge's own Secret, so the policy must allow that.
	usesDefaultSecret := request.Kind == grant.KindBridge && request.Secret == ""
	if usesDefaultSecret {
		request.Secret = datalayer.BridgeSecretName(request.Source)
	}
	decision, denial := policy.Check(p.policy, vars, request)
	if usesDefaultSecret && decision.OwnedSecretOnly {
		denial = &grant.Refusal{Code: grant.CodePolicyDenied, Message: fmt.Sprintf(
			"the MountPolicy %s does not allow the Secret %s: add it to bridge.secretNames, or set secretName to one that the Pod owns",
			p.policy.Name, request.Secret)}
	}
	if usesDefaultSecret && decision.SecretOwner.ID != "" { // Only secretCopyReconciler checks owners.
		denial = &grant.Refusal{Code: grant.CodePolicyDenied, Message: fmt.Sprintf(
			"the MountPolicy %s allows the Secret %s only to its owner: set secretName to it", p.policy.Name, request.Secret)}
	}
	return decision, denial
}

// currentDecision infers a policy's decision from the Pod's grant. It stands in while the policy is unknown, so that a
// restart of the controller changes no entry and remounts nothing.
func (s *shared) currentDecision(pod *corev1.Pod, request policy.Request) policy.Decision {
	decision := policy.Decision{Size: request.Size, OwnedSecretOnly: request.Secret != "" && s.grantReads(pod, request.Secret)}
	for _, m := range s.managedMounts(pod) {
		if m.Target != request.Target {
			continue
		}
		decision.SecretOwner.ID = secretCopyOf(pod, m).OwnerID
		if request.SizeOmitted {
			decision.Size = min(m.Size, request.Size)
		}
	}
	return decision
}

// isControllerSecret reports whether the controller writes a Secret of this name for the Pod. A mount that named
// one would get another Secret's content past the policy.
func isControllerSecret(pod *corev1.Pod, name string) bool {
	isCopy := strings.HasPrefix(name, secret.CopyName(string(pod.UID), ""))
	isSession := strings.HasPrefix(name, secretPrefix+string(pod.UID)+"-")
	return isCopy || isSession
}
