package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	authorizationv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// errNoPolicy means that the caller may use no MountPolicy in the namespace.
var errNoPolicy = errors.New("you may use no MountPolicy")

// usablePolicy is a policy that selects the session's namespace, with the caller's verb on it.
type usablePolicy struct {
	*v1alpha1.MountPolicy
	verb string
}

// usablePolicies returns the policies that the caller may use in the namespace, sorted by name. If the caller may
// not read the namespace, it assumes that they select it.
func (s *session) usablePolicies(ctx context.Context) ([]usablePolicy, error) {
	var all v1alpha1.MountPolicyList
	if err := s.listCustom(ctx, "", "mountpolicies", &all); apierrors.IsNotFound(err) {
		return nil, nil // the controller is not installed
	} else if err != nil {
		return nil, fmt.Errorf("list the MountPolicies: %w", err)
	}
	namespace, namespaceErr := s.core.Namespaces().Get(ctx, s.namespace, metav1.GetOptions{})
	if namespaceErr != nil && !apierrors.IsForbidden(namespaceErr) {
		return nil, namespaceErr
	}
	review, err := s.client.AuthorizationV1().SelfSubjectRulesReviews().Create(ctx,
		&authorizationv1.SelfSubjectRulesReview{Spec: authorizationv1.SelfSubjectRulesReviewSpec{Namespace: s.namespace}}, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("list your permissions: %w", err)
	}
	if verb, err := s.allowedVerb(ctx, review.Status, "podmounts", "", "create"); verb == "" {
		return nil, err
	}
	var usable []usablePolicy
	for i := range all.Items {
		p := &all.Items[i]
		if namespaceErr == nil && !policy.Selects(p, namespace.Labels) {
			continue
		}
		verb, err := s.allowedVerb(ctx, review.Status, "mountpolicies", p.Name, v1alpha1.VerbDelegate, v1alpha1.VerbUse)
		if err != nil {
			return nil, err
		}
		if verb != "" {
			usable = append(usable, usablePolicy{p, verb})
		}
	}
	return usable, nil
}

// allowedVerb returns one of the verbs that the caller has on an object of our API group, or "". It sends access
// reviews only if an authorizer, such as a cloud's webhook, could not list its rules.
func (s *session) allowedVerb(ctx context.Context, rules authorizationv1.SubjectRulesReviewStatus, resource, name string, verbs ...string) (string, error) {
	has := func(list []string, value string) bool {
		return slices.Contains(list, value) || slices.Contains(list, "*")
	}
	for _, verb := range verbs {
		if slices.ContainsFunc(rules.ResourceRules, func(r authorizationv1.ResourceRule) bool {
			return has(r.Verbs, verb) && has(r.APIGroups, v1alpha1.GroupVersion.Group) && has(r.Resources, resource) &&
				(len(r.ResourceNames) == 0 || slices.Contains(r.ResourceNames, name))
		}) {
			return verb, nil
		}
	}
	if !rules.Incomplete {
		return "", nil
	}
	for _, verb := range verbs {
		allowed, err := s.isAllowed(ctx, authorizationv1.ResourceAttributes{Verb: verb, Group: v1alpha1.GroupVersion.Group, Resource: resource, Name: name})
		if err != nil {
			return "", err
		}
		if allowed {
			return verb, nil
		}
	}
	return "", nil
}

// isAllowed reports whether the caller is authorized for a request in the session's namespace.
func (s *session) isAllowed(ctx context.Context, request authorizationv1.ResourceAttributes) (bool, error) {
	request.Namespace = s.namespace
	review, err := s.client.AuthorizationV1().SelfSubjectAccessReviews().Create(ctx,
		&authorizationv1.SelfSubjectAccessReview{Spec: authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: &request}}, metav1.CreateOptions{})
	if err != nil {
		return false, fmt.Errorf("check your permissions: %w", err)
	}
	return review.Status.Allowed, nil
}

// choosePolicy returns the first policy that allows the request. Otherwise it returns a refusal, whose hint lists
// what they allow of that kind. There must be at least one policy.
func choosePolicy(policies []usablePolicy, vars policy.Variables, r policy.Request) (string, error) {
	var reasons, allowed []string
	for _, p := range policies {
		_, refusal := policy.Check(p.MountPolicy, vars, r)
		if refusal == nil {
			return p.Name, nil
		}
		reason, _, _ := strings.Cut(refusal.Message, ": `") // without its hint
		reasons = append(reasons, reason)
	}
	for _, rule := range describeRules(policies, vars) {
		if rule.Kind == string(r.Kind) {
			allowed = append(allowed, fmt.Sprintf("%s (%s)", cmp.Or(rule.Source, rule.Kind), strings.Join(append(rule.Modes, rule.limits()...), ", ")))
		}
	}
	hint := "you may mount nothing of this kind"
	if len(allowed) > 0 {
		hint = "of this kind, you may mount " + abbreviate(allowed)
	}
	return "", cmdline.WithHint(&grant.Refusal{Key: cmp.Or(r.Target, "--source"), Code: grant.CodePolicyDenied, Message: abbreviate(reasons)},
		hint+"; `node-mounts can-i -n "+vars.Namespace+"` lists everything")
}

// abbreviate joins as many items as are readable in an error message.
func abbreviate(items []string) string {
	const most = 5
	if len(items) > most {
		items = append(items[:most:most], fmt.Sprintf("and %d more", len(items)-most))
	}
	return strings.Join(items, "; ")
}
