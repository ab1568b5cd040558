package chart

import (
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
)

const (
	ownerUser   = "mounts.datalayer.io/user"
	ownerPolicy = "mounts.datalayer.io/policy"
)

// usersSecret returns a Secret as the service of aService writes it.
func usersSecret(name, value string, change func(*corev1.Secret)) *corev1.Secret {
	s := &corev1.Secret{StringData: map[string]string{"key": value}, ObjectMeta: metav1.ObjectMeta{
		Name: name, Labels: map[string]string{"mounts.datalayer.io/mountable": "true"},
		Annotations: map[string]string{ownerUser: "ada", ownerPolicy: "agent"},
	}}
	if change != nil {
		change(s)
	}
	return s
}

// servicesWriteOnlyTheirUsersSecrets gives the service of aService its Role and its admission policy.
func servicesWriteOnlyTheirUsersSecrets(t *testing.T, j *judge) {
	const name = fullname + "-secrets." + runtimes + ".agent"
	r := must(t, aService)
	j.apply(t, rendered{objects: []runtime.Object{
		named[*admissionv1.ValidatingAdmissionPolicy](t, r.objects, name), named[*admissionv1.ValidatingAdmissionPolicyBinding](t, r.objects, name),
	}})
	j.bind(t, runtimes, named[*rbacv1.RoleBinding](t, r.objects, "agent-secrets").Subjects[0], named[*rbacv1.Role](t, r.objects, "agent-secrets").Rules...)
	ctx, admin := t.Context(), j.admin.CoreV1().Secrets(runtimes)
	api := j.withOwnRights(t, serviceAccount("agent", "agent", "")).CoreV1()
	service := api.Secrets(runtimes)

	unusable := map[string]func(*corev1.Secret){
		"unowned":   func(s *corev1.Secret) { s.Annotations = nil },
		"no-user":   func(s *corev1.Secret) { delete(s.Annotations, ownerUser) },
		"foreign":   func(s *corev1.Secret) { s.Annotations[ownerPolicy] = "other" },
		"shared":    func(s *corev1.Secret) { s.Annotations[ownerPolicy] = "agent,other" },
		"typed":     func(s *corev1.Secret) { s.Type = "example.org/token" },
		"finalized": func(s *corev1.Secret) { s.Finalizers = []string{"example.org/keep"} },
		"owned": func(s *corev1.Secret) {
			s.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: "p", UID: "1"}}
		},
	}
	for name, change := range unusable {
		_, err := service.Create(ctx, usersSecret(name+"-keys", "new", change), metav1.CreateOptions{})
		verdict(t, err, "must be Opaque")
		existing, err := admin.Create(ctx, usersSecret(name+"-keys", "hunter2", change), metav1.CreateOptions{})
		ok(t, err)
		_, err = service.Update(ctx, usersSecret(name+"-keys", "new", func(s *corev1.Secret) { s.Type = existing.Type }), metav1.UpdateOptions{})
		verdict(t, err, "does not belong")
		verdict(t, service.Delete(ctx, existing.Name, metav1.DeleteOptions{}), "does not belong")
	}
	for _, change := range []func(*corev1.Secret){
		func(s *corev1.Secret) { s.Annotations["replicate-from"] = "kube-system/token" },
		func(s *corev1.Secret) { s.Labels["node-mounts/home"] = "bob" },
		func(s *corev1.Secret) { s.Immutable = new(true) },
	} {
		_, err := service.Create(ctx, usersSecret("ada-keys", "new", change), metav1.CreateOptions{})
		verdict(t, err, "must be Opaque")
	}
	for _, name := range []string{"registry", "keys", "ada-keys.old", "ada.keys"} {
		_, err := service.Create(ctx, usersSecret(name, "new", nil), metav1.CreateOptions{})
		verdict(t, err, "only Secrets named")
	}

	for _, name := range []string{"ada-keys", "ada-git"} {
		_, err := service.Create(ctx, usersSecret(name, "hunter2", nil), metav1.CreateOptions{})
		ok(t, err)
	}
	_, err := service.Update(ctx, usersSecret("ada-keys", "new", func(s *corev1.Secret) { s.Annotations[ownerUser] = "bob" }), metav1.UpdateOptions{})
	verdict(t, err, "does not belong")
	_, getErr := service.Get(ctx, "ada-keys", metav1.GetOptions{})
	_, listErr := service.List(ctx, metav1.ListOptions{})
	_, patchErr := service.Patch(ctx, "ada-keys", types.MergePatchType, []byte("{}"), metav1.PatchOptions{})
	for _, err := range []error{getErr, listErr, patchErr, service.DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{})} {
		if !apierrors.IsForbidden(err) {
			t.Errorf("a request that returns values gives %v", err)
		}
	}
	for _, query := range [][2]string{{"propagationPolicy", "Foreground"}, {"propagationPolicy", "Orphan"}, {"orphanDependents", "true"}} {
		request := api.RESTClient().Delete().Namespace(runtimes).Resource("secrets").Name("ada-keys")
		verdict(t, request.Param(query[0], query[1]).Do(ctx).Error(), "would contain the Secret's values")
	}
	emptied, err := service.Update(ctx, usersSecret("ada-git", "", func(s *corev1.Secret) { s.StringData = nil }), metav1.UpdateOptions{})
	if err != nil || len(emptied.Data) > 0 {
		t.Errorf("an update gives %v, %v", emptied, err)
	}
	response, err := api.RESTClient().Delete().Namespace(runtimes).Resource("secrets").Name("ada-keys").SetHeader("Accept", "application/json").DoRaw(ctx)
	if err != nil || !strings.Contains(string(response), `"kind":"Status"`) {
		t.Errorf("a deletion gives %s, %v", response, err)
	}
}
