package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	authorizationv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// errNoPolicy means that the caller may use no MountPolicy in the namespace.
var errNoPolicy = errors.New("you may use no MountPolicy")

func addPolicyFlag(cmd *cobra.Command, name *string) {
	cmd.Flags().StringVar(name, "policy", "", "name of the MountPolicy (default: one that allows the mount)")
}

// usablePolicy is a policy that selects the session's namespace, with the caller's verb on it.
type usablePolicy struct {
	*v1alpha1.MountPolicy
	verb string
	// access has the caller as its author, unless the verb is delegate. All delegates thus share their mounts and
	// copies, as they do with kubectl.
	access v1alpha1.Access
}

// caller is who runs the command, and what they may do in a namespace.
type caller struct {
	author    *v1alpha1.Author
	namespace string
	policies  []usablePolicy    // the default one first, and then by name
	only      string            // the value of --policy
	hidden    bool              // the policies may not be read, so their rules are stand-ins that allow everything
	absent    bool              // the cluster has no policy
	others    []v1alpha1.Access // further users for whom the caller acts
}

// identify returns the caller. only restricts the policies to choose from, unless it is "".
func (s *session) identify(ctx context.Context, only string) (caller, error) {
	if s.controllerIsUninstalled(ctx) {
		return caller{}, client.ErrNoController
	}
	c := caller{namespace: s.namespace, only: only}
	all, err := listCustom[v1alpha1.MountPolicy](ctx, s, "", "mountpolicies")
	switch {
	case apierrors.IsNotFound(err):
		return c, client.ErrNoController
	case apierrors.IsForbidden(err): // leave the decision to the controller
		standIn := policy.Default()
		standIn.Name = cmp.Or(only, s.actsFor.Policy, v1alpha1.DefaultPolicy)
		all = []v1alpha1.MountPolicy{*standIn}
		c.hidden = true
	case err != nil:
		return c, fmt.Errorf("list the MountPolicies: %w", err)
	}
	c.absent = len(all) == 0
	c.author, err = client.WhoAmI(ctx, s.client.AuthenticationV1())
	if err != nil {
		return c, err
	}
	c.policies, err = s.usablePolicies(ctx, all, c.author)
	if s.actsFor.Name != "" {
		c.policies = actingFor(s.actsFor, c.policies)
	}
	return c, err
}

// controllerIsUninstalled reports whether the cluster certainly has no controller. The CRDs remain when it is
// uninstalled, so this looks for its admission policy. Ordinary users may not list those; they notice the
// uninstallation because their ClusterRole is deleted with it.
func (s *session) controllerIsUninstalled(ctx context.Context) bool {
	selector := metav1.ListOptions{LabelSelector: agentclient.ComponentLabel + "=" + verify.AuthorsPolicy}
	found, err := s.client.AdmissionregistrationV1().ValidatingAdmissionPolicies().List(ctx, selector)
	return err == nil && len(found.Items) == 0
}

// ownerOf returns the access with which the caller acts as the user of a copy, or false if they cannot.
func (c caller) ownerOf(kept grant.Copy) (v1alpha1.Access, bool) {
	for _, p := range c.policies {
		if p.access.Owns(kept) {
			return p.access, true
		}
	}
	for _, access := range append(slices.Clone(c.others), v1alpha1.Access{Author: c.author}) {
		if access.Owns(kept) {
			return access, true
		}
	}
	return v1alpha1.Access{}, false
}

// listCustom returns the objects of one of our custom resources. Those that cannot be decoded are placeholders (package
// decode). namespace is "" for MountPolicies, or for all namespaces.
func listCustom[T any, P interface {
	*T
	metav1.Object
}](ctx context.Context, s *session, namespace, resource string) ([]T, error) {
	response := s.requestList(namespace, resource).Do(ctx)
	if err := response.Error(); err != nil { // more detailed than the error from Raw
		return nil, err
	}
	text, _ := response.Raw()
	return decode.List[T, P](text)
}

func (s *session) requestList(namespace, resource string) *rest.Request {
	return s.core.RESTClient().Get().AbsPath("/apis", v1alpha1.GroupVersion.String()).NamespaceIfScoped(namespace, namespace != "").Resource(resource)
}

// usablePolicies returns those of all that the caller may use in the namespace. If the caller may not read the
// namespace, it assumes that they select it.
func (s *session) usablePolicies(ctx context.Context, all []v1alpha1.MountPolicy, author *v1alpha1.Author) ([]usablePolicy, error) {
	namespace, namespaceErr := s.core.Namespaces().Get(ctx, s.namespace, metav1.GetOptions{})
	if namespaceErr != nil && !apierrors.IsForbidden(namespaceErr) {
		return nil, fmt.Errorf("read the namespace %s: %w", s.namespace, namespaceErr)
	}
	create := authorizationv1.ResourceAttributes{Verb: "create", Group: v1alpha1.GroupVersion.Group, Resource: "mountbindings", Namespace: s.namespace}
	mayCreate, err := s.isAllowed(ctx, create)
	if err != nil {
		return nil, err
	}
	if !mayCreate {
		return nil, nil
	}
	var usable []usablePolicy
	for i := range all {
		p := &all[i]
		if namespaceErr == nil && !policy.Selects(p, namespace.Labels) {
			continue
		}
		verb, err := s.allowedVerb(ctx, p.Name)
		if err != nil {
			return nil, err
		}
		access := v1alpha1.Access{Policy: p.Name}
		if verb == v1alpha1.VerbUse {
			access.Author = author
		}
		if verb != "" {
			usable = append(usable, usablePolicy{p, verb, access})
		}
	}
	return withFirst(usable, v1alpha1.DefaultPolicy), nil
}

// withFirst returns the policies with the named one, if any, at the front.
func withFirst(policies []usablePolicy, name string) []usablePolicy {
	i := slices.IndexFunc(policies, func(p usablePolicy) bool { return p.Name == name })
	if i < 0 {
		return policies
	}
	return slices.Concat(policies[i:i+1], policies[:i], policies[i+1:])
}

// allowedVerb returns the stronger verb that the caller has on a policy, or "".
func (s *session) allowedVerb(ctx context.Context, name string) (string, error) {
	for _, verb := range []string{v1alpha1.VerbDelegate, v1alpha1.VerbUse} {
		allowed, err := s.isAllowed(ctx, policy.Right(verb, name, s.namespace))
		if err != nil {
			return "", err
		}
		if allowed {
			return verb, nil
		}
	}
	return "", nil
}

// isAllowed reports whether the caller is authorized for a request.
func (s *session) isAllowed(ctx context.Context, request authorizationv1.ResourceAttributes) (bool, error) {
	review, err := s.client.AuthorizationV1().SelfSubjectAccessReviews().Create(ctx,
		&authorizationv1.SelfSubjectAccessReview{Spec: authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: &request}}, metav1.CreateOptions{})
	if err != nil {
		return false, fmt.Errorf("check your permissions: %w", err)
	}
	return review.Status.Allowed, nil
}

// candidates returns the policies to choose from, with preferred first. There is at least one.
func (c caller) candidates(preferred string) ([]usablePolicy, error) {
	policies := slices.Clone(withFirst(c.policies, preferred))
	if c.only != "" {
		policies = slices.DeleteFunc(policies, func(p usablePolicy) bool { return p.Name != c.only })
	}
	switch {
	case len(policies) > 0:
		return policies, nil
	case c.absent:
		return nil, cmdline.WithHint(fmt.Errorf("%w: there is none", errNoPolicy),
			"the controller creates the policy default when it starts, unless controller.defaultPolicy is false: retry, or see docs/operations/several-teams.md")
	case c.only != "":
		return nil, fmt.Errorf("%w named %s in the namespace %s", errNoPolicy, c.only, c.namespace)
	}
	return nil, fmt.Errorf("%w in the namespace %s", errNoPolicy, c.namespace)
}

// choose returns the access under the first of the policies that allows m in a Pod with these labels. stored is the
// snapshot or the workspace that m starts from, or nil. The hint of a refusal lists what the policies allow of that kind.
func (c caller) choose(policies []usablePolicy, labels map[string]string, m grant.Mount, stored any) (v1alpha1.Access, error) {
	var reason string
	var messages, allowed []string
	workspace, _ := stored.(*v1alpha1.Workspace)
	for _, p := range policies {
		isAuthor := p.access.Author != nil && !c.hidden
		vars := policy.Variables{User: p.access.UserName(), Namespace: c.namespace, Labels: labels, IsAuthor: isAuthor}
		request, refusal := vars.Request(m)
		request.StartFrom(p.access, stored)
		request.SizeAdmitted = policy.PredatesLimit(p.MountPolicy, workspace)
		if refusal == nil {
			_, refusal = policy.Check(p.MountPolicy, vars, request)
		}
		if refusal == nil {
			return p.access, nil
		}
		reason = v1alpha1.ReasonOf(refusal.Code)
		messages = append(messages, strings.TrimSuffix(refusal.Message, policy.Hint))
	}
	for _, rule := range describeRules(policies, c.namespace) {
		if rule.Kind == m.Kind.Name() {
			allowed = append(allowed, fmt.Sprintf("%s (%s)", cmp.Or(rule.Source, rule.Kind), strings.Join(append(rule.Modes, rule.limits()...), ", ")))
		}
	}
	hint := "you may mount nothing of this kind"
	if len(allowed) > 0 {
		hint = "of this kind, you may mount " + abbreviate(allowed)
	}
	return v1alpha1.Access{}, cmdline.WithHint(&client.MountError{Target: m.Target, Reason: reason, Message: abbreviate(messages)},
		hint+"; `node-mounts can-i -n "+c.namespace+"` lists everything")
}

// abbreviate joins as many items as are readable in an error message.
func abbreviate(items []string) string {
	const most = 5
	if len(items) > most {
		items = append(items[:most:most], fmt.Sprintf("and %d more", len(items)-most))
	}
	return strings.Join(items, "; ")
}
