// Package access decides whether an object may use its MountPolicy at all. Package policy
// decides which mounts that allows.
package access

import (
	"cmp"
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
func Authorize(ctx context.Context, reader client.Reader, api client.Writer, a v1alpha1.Access, pod client.ObjectKey) (*v1alpha1.MountPolicy, error) {
	var p v1alpha1.MountPolicy
	switch err := reader.Get(ctx, client.ObjectKey{Name: a.PolicyName()}, &p); {
	case apierrors.IsNotFound(err):
		return nil, Refused(MissingPolicy(a.PolicyName()))
	case err != nil:
		return nil, fmt.Errorf("getting the MountPolicy: %w", err)
	}
	var namespace corev1.Namespace
	if err := reader.Get(ctx, client.ObjectKey{Name: pod.Namespace}, &namespace); err != nil {
		return nil, fmt.Errorf("getting the namespace: %w", err)
	}
	if denial := CheckNamespace(&p, namespace.Name, namespace.Labels); denial != nil {
		return nil, Refused(denial)
	}
	denial, err := CheckAuthor(ctx, api, a, pod)
	return &p, cmp.Or(err, Refused(denial))
}

// CheckAuthor returns a refusal unless the author may use the policy and exec into the Pod, if that has a name. An
// object without an author needs no request.
func CheckAuthor(ctx context.Context, api client.Writer, a v1alpha1.Access, pod client.ObjectKey) (*grant.Refusal, error) {
	if a.Author == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	// status.evaluationError is no error here: any RoleBinding to a missing Role causes one, and would
	// block revocations.
	may := func(action authorizationv1.ResourceAttributes) (bool, error) {
		review := &authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
			User: a.Author.Name, Groups: a.Author.Groups, ResourceAttributes: &action,
		}}
		if err := api.Create(ctx, review); err != nil {
			return false, fmt.Errorf("checking the rights of the author: %w", err)
		}
		return review.Status.Allowed, nil
	}
	allowed, err := may(policy.Right(v1alpha1.VerbUse, a.PolicyName(), pod.Namespace))
	if err == nil && !allowed {
		allowed, err = may(policy.Right(v1alpha1.VerbDelegate, a.PolicyName(), pod.Namespace))
	}
	switch {
	case err != nil:
		return nil, err
	case !allowed:
		return deny("the author %s may not use the MountPolicy %s in this namespace: list the group that gives the verb use in spec.author.groups, or ask an administrator for it; the policy default needs a ClusterRoleBinding", a.Author.Name, a.PolicyName()), nil
	case pod.Name == "":
		return nil, nil
	}
	allowed, err = may(authorizationv1.ResourceAttributes{Verb: "create", Resource: "pods", Subresource: "exec", Namespace: pod.Namespace, Name: pod.Name})
	if err != nil || allowed {
		return nil, err
	}
	return deny("the author %s may not apply the MountPolicy %s to the Pod %s: ask an administrator for create on pods/exec", a.Author.Name, a.PolicyName(), pod.Name), nil
}
