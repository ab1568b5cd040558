package install

import (
	"context"
	"fmt"
	"slices"
	"strings"

	authorizationv1 "k8s.io/api/authorization/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/cli/verify"
)

// right is something that the caller needs: a verb on a resource, "pods/exec" for one,
// of an API group. The namespace is "" for all.
type right struct{ verb, group, resource, namespace string }

func (r right) String() string {
	what, where := r.resource, "in all namespaces"
	if r.group != "" {
		what += "." + r.group
	}
	if r.namespace != "" {
		where = "in " + r.namespace
	}
	return fmt.Sprintf("%s %s %s", r.verb, what, where)
}

// checkRights asks the API server whether the caller may do everything that the
// installation will do.
func (c Cluster) checkRights(ctx context.Context, r Request, t *plan) ([]Row, error) {
	needed, rows, err := c.rights(ctx, t)
	if err != nil {
		return nil, err
	}
	for _, verb := range []string{"get", "list", "create", "update", "delete"} { // a release is a Secret
		needed[right{verb, "", "secrets", r.Namespace}] = ""
	}
	needed[right{"list", "", "pods", r.Namespace}] = "" // the rollout
	toCreate, err := c.missingNamespaces(ctx, r, t)
	if err != nil {
		return nil, err
	}
	if len(toCreate) > 0 {
		needed[right{"create", "", "namespaces", ""}] = ""
	}
	if t.orphanedCRD != nil {
		needed[right{"patch", crdGroup, crdResource, ""}] = ""
	}
	if r.Operator != nil {
		needed[right{"get", "apps", "deployments", r.Operator.Namespace}] = ""
		needed[right{"patch", "apps", "deployments", r.Operator.Namespace}] = ""
	}
	var missing []string
	for need, reason := range needed {
		may, err := c.may(ctx, need)
		if err != nil {
			return nil, err
		}
		if !may {
			missing = append(missing, need.String()+reason)
		}
	}
	if len(missing) == 0 {
		return append(rows, Row{Check: rowRights, Status: verify.OK, Detail: fmt.Sprintf("%d asked for", len(needed))}), nil
	}
	slices.Sort(missing)
	return append(rows, newRow(
		rowRights, "", verify.Fail, "you may not "+strings.Join(missing, ", "),
		"install as an administrator of the cluster: `kubectl auth can-i --list` shows what your account may do",
	)), nil
}

// rights are what applying the objects and taking them away again needs, each with the
// reason where it is not plain, and a row for what the server does not know.
func (c Cluster) rights(ctx context.Context, t *plan) (needed map[right]string, unserved []Row, err error) {
	needed = map[right]string{}
	for _, o := range t.objects {
		kind := o.GroupVersionKind()
		m, err := c.Helm.getter.mapper.RESTMapping(kind.GroupKind(), kind.Version)
		if meta.IsNoMatchError(err) {
			unserved = append(unserved, newRow(rowRights, "", verify.Fail, "the API server does not serve "+kind.String(), "switch off the value of the chart that makes one"))
			continue
		}
		if err != nil {
			return nil, nil, fmt.Errorf("asking which resource a %s is: %w", kind.Kind, err)
		}
		namespace := o.GetNamespace()
		if m.Scope.Name() == meta.RESTScopeNameRoot {
			namespace = ""
		}
		for _, verb := range []string{"get", "create", "patch", "delete"} {
			needed[right{verb, m.Resource.Group, m.Resource.Resource, namespace}] = ""
		}
		if kind.Kind != "Role" && kind.Kind != "ClusterRole" {
			continue
		}
		// The API server refuses a role that grants what its maker does not have, unless
		// its maker may escalate.
		escalates, err := c.may(ctx, right{"escalate", m.Resource.Group, m.Resource.Resource, namespace})
		if err != nil {
			return nil, nil, err
		}
		var role rbacv1.ClusterRole // a Role has the same rules
		if err := fromUnstructured(o, &role); err != nil {
			return nil, nil, err
		}
		if escalates {
			continue
		}
		for _, need := range grants(role.Rules, namespace) {
			needed[need] = " (the agent's role grants it, and you cannot grant what you do not have)"
		}
	}
	return needed, unserved, nil
}

// grants are the rights in rules.
func grants(rules []rbacv1.PolicyRule, namespace string) []right {
	var out []right
	for _, rule := range rules {
		for _, group := range rule.APIGroups {
			for _, resource := range rule.Resources {
				for _, verb := range rule.Verbs {
					out = append(out, right{verb, group, resource, namespace})
				}
			}
		}
	}
	return out
}

func (c Cluster) may(ctx context.Context, r right) (bool, error) {
	resource, subresource, _ := strings.Cut(r.resource, "/")
	review, err := c.Client.AuthorizationV1().SelfSubjectAccessReviews().Create(ctx, &authorizationv1.SelfSubjectAccessReview{
		Spec: authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: &authorizationv1.ResourceAttributes{
			Namespace: r.namespace, Verb: r.verb, Group: r.group, Resource: resource, Subresource: subresource,
		}},
	}, metav1.CreateOptions{})
	if err != nil {
		return false, fmt.Errorf("asking what you may do: %w", err)
	}
	return review.Status.Allowed, nil
}
