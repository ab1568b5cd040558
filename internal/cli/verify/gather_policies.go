package verify

import (
	"context"
	"encoding/json"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Binding is a RoleBinding or a ClusterRoleBinding, with the rules of its role.
type Binding struct {
	// Namespace is "" for a ClusterRoleBinding.
	Namespace string
	Subjects  []rbacv1.Subject
	Rules     []rbacv1.PolicyRule
}

// mountPolicies returns none if there is no such CRD, which checkController reports.
func (c Cluster) mountPolicies(ctx context.Context) ([]v1alpha1.MountPolicy, error) {
	result := c.API.CoreV1().RESTClient().Get().AbsPath("/apis", v1alpha1.GroupVersion.String(), "mountpolicies").Do(ctx)
	if err := result.Error(); apierrors.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	text, _ := result.Raw()
	var list v1alpha1.MountPolicyList
	err := json.Unmarshal(text, &list)
	return list.Items, err
}

// bindings returns the bindings that apply in some namespaces. An access review cannot list the subjects that have
// a permission.
func (c Cluster) bindings(ctx context.Context, namespaces []string) ([]Binding, error) {
	api := c.API.RbacV1()
	clusterRoles, err := api.ClusterRoles().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	clusterBindings, err := api.ClusterRoleBindings().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	clusterRules := map[string][]rbacv1.PolicyRule{}
	for _, role := range clusterRoles.Items {
		clusterRules[role.Name] = role.Rules
	}
	var all []Binding
	for _, b := range clusterBindings.Items {
		all = append(all, Binding{Subjects: b.Subjects, Rules: clusterRules[b.RoleRef.Name]})
	}
	for _, ns := range namespaces {
		roles, err := api.Roles(ns).List(ctx, metav1.ListOptions{})
		if err != nil {
			return nil, err
		}
		bindings, err := api.RoleBindings(ns).List(ctx, metav1.ListOptions{})
		if err != nil {
			return nil, err
		}
		for _, b := range bindings.Items {
			found := Binding{Namespace: b.Namespace, Subjects: b.Subjects}
			if b.RoleRef.Kind == "ClusterRole" {
				found.Rules = clusterRules[b.RoleRef.Name]
			} else if i := slices.IndexFunc(roles.Items, func(r rbacv1.Role) bool { return r.Namespace == b.Namespace && r.Name == b.RoleRef.Name }); i >= 0 {
				found.Rules = roles.Items[i].Rules
			}
			all = append(all, found)
		}
	}
	return all, nil
}
