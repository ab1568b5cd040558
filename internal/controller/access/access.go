// Package access decides whether an object may use its MountPolicy at all. Package policy decides which mounts the
// MountPolicy allows.
package access

import (
	"context"
	"fmt"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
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

// Authorize reads the policy of a, and returns it after CheckNamespace and CheckAuthor. A refusal is a *Problem.
func Authorize(ctx context.Context, reader client.Reader, api client.Writer, a v1alpha1.Access, namespaceName string) (*v1alpha1.MountPolicy, error) {
	var p v1alpha1.MountPolicy
	err := reader.Get(ctx, client.ObjectKey{Name: a.PolicyName()}, &p)
	if apierrors.IsNotFound(err) {
		return nil, Refused(MissingPolicy(a.PolicyName()))
	}
	if err != nil {
		return nil, fmt.Errorf("getting the MountPolicy: %w", err)
	}
	var namespace corev1.Namespace
	if err := reader.Get(ctx, client.ObjectKey{Name: namespaceName}, &namespace); err != nil {
		return nil, fmt.Errorf("getting the namespace: %w", err)
	}
	if denial := CheckNamespace(&p, namespace.Name, namespace.Labels); denial != nil {
		return nil, Refused(denial)
	}
	denial, err := CheckAuthor(ctx, api, a, client.ObjectKey{Namespace: namespaceName})
	if err != nil {
		return &p, err
	}
	return &p, Refused(denial)
}

// CheckAuthor returns a refusal unless the author may use the policy and exec into the Pod, if that has a name. An
// object without an author needs no request.
func CheckAuthor(ctx context.Context, api client.Writer, a v1alpha1.Access, pod client.ObjectKey) (*grant.Refusal, error) {
	if a.Author == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	use := policy.Right(v1alpha1.VerbUse, a.PolicyName(), pod.Namespace)
	delegate := policy.Right(v1alpha1.VerbDelegate, a.PolicyName(), pod.Namespace)
	mayUse, err := hasAnyRight(ctx, api, a.Author, use, delegate)
	if err != nil {
		return nil, err
	}
	if !mayUse {
		return deny("the author %s may not use the MountPolicy %s in this namespace: list the group that gives the verb use in spec.author.groups, or ask an administrator for it; it must come from RBAC, not from a cloud's IAM, and the policy default needs a ClusterRoleBinding", a.Author.Name, a.PolicyName()), nil
	}
	if pod.Name == "" {
		return nil, nil
	}
	exec := authorizationv1.ResourceAttributes{Verb: "create", Resource: "pods", Subresource: "exec", Namespace: pod.Namespace, Name: pod.Name}
	mayExec, err := hasAnyRight(ctx, api, a.Author, exec)
	if err != nil {
		return nil, err
	}
	if !mayExec {
		return deny("the author %s may not apply the MountPolicy %s to the Pod %s: ask an administrator for create on pods/exec, from RBAC and not from a cloud's IAM", a.Author.Name, a.PolicyName(), pod.Name), nil
	}
	return nil, nil
}

// hasAnyRight asks the API server whether an author has one of the rights, and stops at the first. It ignores
// status.evaluationError: any RoleBinding to a missing Role causes one, which would then block revocations.
func hasAnyRight(ctx context.Context, api client.Writer, author *v1alpha1.Author, rights ...authorizationv1.ResourceAttributes) (bool, error) {
	for _, right := range rights {
		review := &authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
			User: author.Name, Groups: author.Groups, ResourceAttributes: &right,
		}}
		if err := api.Create(ctx, review); err != nil {
			return false, fmt.Errorf("checking the rights of the author: %w", err)
		}
		if review.Status.Allowed {
			return true, nil
		}
	}
	return false, nil
}
