// Package access decides whether a PodMounts or a MountSnapshot may use its MountPolicy at all. Package policy
// decides which mounts that allows.
package access

import (
	"context"
	"fmt"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// reviewTimeout limits the SubjectAccessReviews for one object.
const reviewTimeout = 10 * time.Second

func deny(format string, args ...any) *grant.Refusal {
	return &grant.Refusal{Code: grant.CodePolicyDenied, Message: fmt.Sprintf(format, args...)}
}

// MissingPolicy returns the refusal for a policy that does not exist.
func MissingPolicy(name string) *grant.Refusal {
	return deny("the MountPolicy %s does not exist: `node-mounts can-i` lists the policies that you may use", name)
}

// CheckNamespace returns a refusal unless the policy selects a namespace.
func CheckNamespace(p *v1alpha1.MountPolicy, namespace string, labels map[string]string) *grant.Refusal {
	if policy.Selects(p, labels) {
		return nil
	}
	return deny("the MountPolicy %s does not select the namespace %s: `node-mounts can-i` lists the policies that you may use", p.Name, namespace)
}

// CheckAuthor returns a refusal unless the author may use the policy and exec into the Pod. An object without an
// author needs no request.
func CheckAuthor(ctx context.Context, api client.Writer, a v1alpha1.Access, pod client.ObjectKey) (*grant.Refusal, error) {
	if a.Author == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	// status.evaluationError is no error here: any RoleBinding to a missing Role causes one, and would
	// block revocations.
	may := func(action authorizationv1.ResourceAttributes) (bool, error) {
		action.Namespace = pod.Namespace
		review := &authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
			User: a.Author.Name, Groups: a.Author.Groups, ResourceAttributes: &action,
		}}
		if err := api.Create(ctx, review); err != nil {
			return false, fmt.Errorf("checking the rights of the author: %w", err)
		}
		return review.Status.Allowed, nil
	}
	onPolicy := authorizationv1.ResourceAttributes{Verb: v1alpha1.VerbUse, Group: v1alpha1.GroupVersion.Group, Resource: "mountpolicies", Name: a.PolicyName()}
	allowed, err := may(onPolicy)
	if err == nil && !allowed {
		onPolicy.Verb = v1alpha1.VerbDelegate
		allowed, err = may(onPolicy)
	}
	switch {
	case err != nil:
		return nil, err
	case !allowed:
		return deny("the author %s may not use the MountPolicy %s in this namespace: list the group that gives the verb use in spec.author.groups, or ask an administrator for it", a.Author.Name, a.PolicyName()), nil
	}
	allowed, err = may(authorizationv1.ResourceAttributes{Verb: "create", Resource: "pods", Subresource: "exec", Name: pod.Name})
	if err != nil || allowed {
		return nil, err
	}
	return deny("the author %s may not apply the MountPolicy %s to the Pod %s: ask an administrator for create on pods/exec", a.Author.Name, a.PolicyName(), pod.Name), nil
}
