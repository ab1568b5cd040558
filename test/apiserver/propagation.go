package apiserver

import (
	"context"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/client-go/kubernetes"

	"github.com/datalayer/node-mounts/test/await"
)

// The API server reads RBAC objects and admission policies from informers, so a change takes effect some time after its
// request returns. A watch delivers one resource's changes in order: once a new marker object has taken effect, so has
// every earlier change to that resource.

// WaitForRBAC waits until every earlier change to Roles, ClusterRoles and their bindings has taken effect.
func WaitForRBAC(t testing.TB, admin kubernetes.Interface) {
	t.Helper()
	const namespace = metav1.NamespaceSystem
	api, marker := admin.RbacV1(), newMarker()
	subjects := []rbacv1.Subject{{Kind: rbacv1.UserKind, Name: marker.Name}}
	allow := func(verb string) []rbacv1.PolicyRule {
		return []rbacv1.PolicyRule{{APIGroups: []string{""}, Resources: []string{"markers"}, Verbs: []string{verb}}}
	}
	defer create(t, api.Roles(namespace), &rbacv1.Role{ObjectMeta: marker, Rules: allow("get")})()
	defer create(t, api.ClusterRoles(), &rbacv1.ClusterRole{ObjectMeta: marker, Rules: allow("list")})()
	defer create(t, api.RoleBindings(namespace), &rbacv1.RoleBinding{
		ObjectMeta: marker, Subjects: subjects, RoleRef: rbacv1.RoleRef{Kind: "Role", Name: marker.Name},
	})()
	defer create(t, api.ClusterRoleBindings(), &rbacv1.ClusterRoleBinding{
		ObjectMeta: marker, Subjects: subjects, RoleRef: rbacv1.RoleRef{Kind: "ClusterRole", Name: marker.Name},
	})()
	for _, verb := range []string{"get", "list"} {
		review := &authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
			User: marker.Name, ResourceAttributes: &authorizationv1.ResourceAttributes{Namespace: namespace, Resource: "markers", Verb: verb},
		}}
		await.Until(t, "the RBAC rules have taken effect", func() bool {
			result, err := admin.AuthorizationV1().SubjectAccessReviews().Create(t.Context(), review, metav1.CreateOptions{})
			if err != nil {
				t.Fatalf("reviewing access: %v", err)
			}
			return result.Status.Allowed
		})
	}
}

// WaitForAdmissionPolicies waits until every earlier change to ValidatingAdmissionPolicies and their bindings has taken
// effect, which takes about two seconds. A policy with a paramKind may still be waiting for its parameters.
func WaitForAdmissionPolicies(t testing.TB, admin kubernetes.Interface) {
	t.Helper()
	api, marker := admin.AdmissionregistrationV1(), newMarker()
	denied := func(want bool) func() bool {
		return func() bool {
			dryRun := metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}}
			_, err := admin.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: marker}, dryRun)
			if err != nil && strings.Contains(err.Error(), "ValidatingAdmissionPolicy '"+marker.Name+"'") {
				return want
			}
			if err != nil {
				t.Fatalf("creating a namespace in a dry run: %v", err)
			}
			return !want
		}
	}
	defer create(t, api.ValidatingAdmissionPolicies(), &admissionv1.ValidatingAdmissionPolicy{
		ObjectMeta: marker,
		Spec: admissionv1.ValidatingAdmissionPolicySpec{
			MatchConstraints: &admissionv1.MatchResources{ResourceRules: []admissionv1.NamedRuleWithOperations{{
				ResourceNames: []string{marker.Name},
				RuleWithOperations: admissionv1.RuleWithOperations{
					Operations: []admissionv1.OperationType{admissionv1.Create},
					Rule:       admissionv1.Rule{APIGroups: []string{""}, APIVersions: []string{"v1"}, Resources: []string{"namespaces"}},
				},
			}}},
			Validations: []admissionv1.Validation{{Expression: "false"}},
		},
	})()
	unbind := create(t, api.ValidatingAdmissionPolicyBindings(), &admissionv1.ValidatingAdmissionPolicyBinding{
		ObjectMeta: marker,
		Spec:       admissionv1.ValidatingAdmissionPolicyBindingSpec{PolicyName: marker.Name, ValidationActions: []admissionv1.ValidationAction{admissionv1.Deny}},
	})
	await.Until(t, "the admission policies", denied(true))
	// A reload reads the policies one by one, so it may have read some before the marker arrived. The next one cannot.
	unbind()
	await.Until(t, "the next reload of the admission policies", denied(false))
}

func newMarker() metav1.ObjectMeta { return metav1.ObjectMeta{Name: "marker-" + rand.String(10)} }

type resourceClient[T metav1.Object] interface {
	Create(context.Context, T, metav1.CreateOptions) (T, error)
	Delete(context.Context, string, metav1.DeleteOptions) error
}

func create[T metav1.Object](t testing.TB, api resourceClient[T], object T) (remove func()) {
	t.Helper()
	if _, err := api.Create(t.Context(), object, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := api.Delete(t.Context(), object.GetName(), metav1.DeleteOptions{}); err != nil {
			t.Error(err)
		}
	}
}
