package bindings

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// placeholderUID is that of the Pod that a sandbox has yet to get. No real Pod has it, so it owns no Secret.
const placeholderUID = "00000000-0000-0000-0000-000000000000"

// checkBeforeClaim applies the rules for a Pod's mounts to a sandbox that has no Pod yet. It returns the first refusal,
// or else what the first mount waits for, or else the zero value.
func (s *shared) checkBeforeClaim(ctx context.Context, o *v1alpha1.MountBinding) v1alpha1.SandboxFailure {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, UID: placeholderUID}}
	permission := s.permissionOf(o)
	if permission.pending != "" {
		return v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonInProgress, Message: "waiting for " + permission.pending}
	}
	defer s.growing.delete(client.ObjectKeyFromObject(pod))
	var waiting v1alpha1.SandboxFailure
	var charged desiredState
	for _, m := range o.Spec.Mounts {
		if o.MountsHome() && strings.HasPrefix(m.Target, v1alpha1.HomeTarget+"/") {
			return v1alpha1.SandboxFailure{Reason: v1alpha1.ReasonTargetTaken, Message: "the mount " + m.Target + " is beneath it", Target: v1alpha1.HomeTarget}
		}
		if usesPodLabels(m) {
			continue
		}
		p := s.problemWithoutPod(ctx, pod, mountSpec{Mount: m, object: o, permission: permission, request: requestOf(o)}, &charged)
		failure := v1alpha1.SandboxFailure{Reason: p.reason, Message: truncate(p.message), Target: p.target}
		if p.reason != "" && v1alpha1.Explain(p.reason).State == v1alpha1.MountFailed {
			return failure
		}
		waiting = cmp.Or(waiting, failure)
	}
	return waiting
}

// usesPodLabels reports whether a mount has a variable that only the Pod can supply.
func usesPodLabels(m v1alpha1.Mount) bool {
	text, _ := json.Marshal(m) // cannot fail for this type
	return strings.Contains(string(text), "$(metadata.labels")
}

// problemWithoutPod returns why no Pod would get a mount now, or the zero value. It adds a copy to charged.
func (s *shared) problemWithoutPod(ctx context.Context, pod *corev1.Pod, spec mountSpec, charged *desiredState) problem {
	spec.admission = s.admit(pod, spec, nil)
	m, refusal := s.resolve(pod, spec, nil)
	if refusal != nil {
		return spec.problem(refusal.Code, refusal.Message)
	}
	if fits := s.chargeCopy(ctx, pod, charged, &m); !fits {
		return charged.problems[len(charged.problems)-1]
	}
	if m.secretCopy.Original == "" {
		return problem{}
	}
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	original, err := s.Secrets.Secrets(pod.Namespace).Get(ctx, m.secretCopy.Original, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		original = nil
	case err != nil: // the copy reports an error that lasts
		return problem{}
	}
	isAbsent := original == nil || original.DeletionTimestamp != nil
	isOptional := spec.Secret != nil && spec.Secret.Optional
	if isAbsent && isOptional {
		return problem{}
	}
	m.use.problem = whyNotMountable(pod.Namespace, m.secretCopy, original)
	if problems := s.credentialProblems(pod, []desiredMount{m}); len(problems) > 0 {
		return problems[0]
	}
	return problem{}
}
