package chart

import (
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
)

// The documented limits of stolen tokens rely on admission for the rights that RBAC gives, and on the absence of
// all others.
func TestNoTokenHasARightThatAdmissionDoesNotConfine(t *testing.T) {
	t.Parallel()
	const write = "create update patch delete deletecollection"
	forAll := map[string]string{
		"serviceaccounts": write + " impersonate", "serviceaccounts/token": write, "users": "impersonate", "groups": "impersonate",
		"roles": write, "rolebindings": write, "clusterroles": write, "clusterrolebindings": write,
		"validatingadmissionpolicies": write, "validatingadmissionpolicybindings": write, "namespaces": write,
		"pods/exec": "get create", "pods/attach": "get create", "pods/portforward": "get create", "nodes/proxy": "get create",
		"pods/ephemeralcontainers": write, "pods/eviction": write, "pods/status": write,
		"mountpolicies": "update patch delete deletecollection use delegate",
		"nodes":         "create update delete deletecollection", "nodes/status": write,
	}
	byAccount := map[string]map[string]string{
		fullname:                 {"pods": "create delete deletecollection", "secrets": write + " list watch", "leases": write, "workspaces": write, "nodes": write, "mountbindings": write, "sandboxclaims": write},
		fullname + "-controller": {"workspaces": "update deletecollection", "mountsnapshots": write, "nodes": write, "mountbindings": "create update deletecollection", "sandboxclaims": "update patch deletecollection"},
		fullname + "-workspaces": {
			"pods": "create delete deletecollection", "secrets": write + " get list watch", "mountpolicies": "create",
			"workspaces": "create deletecollection", "leases": "patch delete deletecollection", "mountbindings": write, "sandboxclaims": write,
		},
	}
	r := must(t, least, everyComponent, withHolders, withWorkspaces)
	for account, more := range byAccount {
		rules := rulesOf(t, r, account)
		if !allows(rules, "patch", "pods") {
			t.Fatalf("the rules of %s were not found: %v", account, rules)
		}
		for _, forbidden := range []map[string]string{forAll, more} {
			for resource, verbs := range forbidden {
				for verb := range strings.FieldsSeq(verbs) {
					if allows(rules, verb, resource) {
						t.Errorf("%s may %s %s", account, verb, resource)
					}
				}
			}
		}
	}
}

// rulesOf returns the rules that the chart binds to a service account, in any namespace.
func rulesOf(t *testing.T, r rendered, account string) (rules []rbacv1.PolicyRule) {
	t.Helper()
	isAccount := func(s rbacv1.Subject) bool { return s.Kind == rbacv1.ServiceAccountKind && s.Name == account }
	for _, b := range all[*rbacv1.RoleBinding](r.objects) {
		if slices.ContainsFunc(b.Subjects, isAccount) {
			rules = append(rules, named[*rbacv1.Role](t, r.objects, b.RoleRef.Name).Rules...)
		}
	}
	for _, b := range all[*rbacv1.ClusterRoleBinding](r.objects) {
		if slices.ContainsFunc(b.Subjects, isAccount) {
			rules = append(rules, named[*rbacv1.ClusterRole](t, r.objects, b.RoleRef.Name).Rules...)
		}
	}
	return rules
}

// allows ignores API groups and resource names, so it errs on the side of true.
func allows(rules []rbacv1.PolicyRule, verb, resource string) bool {
	has := func(values []string, value string) bool {
		return slices.Contains(values, value) || slices.Contains(values, "*")
	}
	return slices.ContainsFunc(rules, func(r rbacv1.PolicyRule) bool { return has(r.Verbs, verb) && has(r.Resources, resource) })
}
