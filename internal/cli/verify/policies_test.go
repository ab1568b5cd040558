package verify_test

import (
	admissionv1 "k8s.io/api/admissionregistration/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
)

const (
	homesApart = "Policies keep home folders apart"
	execPerPod = "Policy users exec only into own Pods"
)

func authorsPolicy(writer string) admissionv1.ValidatingAdmissionPolicy {
	return verifytest.Policy(verify.AuthorsPolicy, "", writer)
}

// binds gives a user or a group one verb in a namespace, or in all if that is "".
func binds(kind, name, namespace, verb, group, resource string, names ...string) func(*verify.Facts) {
	return func(f *verify.Facts) {
		f.Bindings.Value = append(f.Bindings.Value, verify.Binding{
			ObjectMeta: metav1.ObjectMeta{Namespace: namespace}, Subjects: []rbacv1.Subject{{Kind: kind, Name: name}},
			Rules: []rbacv1.PolicyRule{{Verbs: []string{verb}, APIGroups: []string{group}, Resources: []string{resource}, ResourceNames: names}},
		})
	}
}

// adaUses adds a policy with one rule, which Ada may use.
func adaUses(kind string, source v1alpha1.Pattern) func(*verify.Facts) {
	rule := map[string]v1alpha1.Rule{
		"files": {Home: &v1alpha1.PathRule{Path: source}}, "shared-folder": {SharedFolder: &v1alpha1.PathRule{Path: source}}, "git": {Git: &v1alpha1.GitRule{URL: source}},
	}[kind]
	return func(f *verify.Facts) {
		f.MountPolicies.Value = append(f.MountPolicies.Value, v1alpha1.MountPolicy{
			ObjectMeta: metav1.ObjectMeta{Name: "team"}, Spec: v1alpha1.MountPolicySpec{Allow: []v1alpha1.Rule{rule}},
		})
		binds("User", "ada", runtimes, "use", "mounts.datalayer.io", "mountpolicies", "team")(f)
	}
}

func mountPolicyCases() map[string]testCase {
	wide, own := adaUses("files", "**"), adaUses("files", "home/users/$(user)/**")
	unselected := func(f *verify.Facts) {
		f.MountPolicies.Value[0].Spec.NamespaceSelector.MatchLabels = map[string]string{"team": "blue"}
	}
	namesAda := func(f *verify.Facts) {
		f.AdmissionPolicies.Value[len(f.AdmissionPolicies.Value)-1] = authorsPolicy("ada")
	}
	cases := map[string]testCase{
		"policies without controller":  {homesApart, noController, verify.Skip, "no controller"},
		"roles that cannot be read":    {homesApart, func(f *verify.Facts) { f.Bindings.Err = errForbidden }, verify.Fail, "forbidden"},
		"one's own home":               {homesApart, own, verify.OK, "yes"},
		"a sibling of the homes":       {homesApart, adaUses("files", "home/users-2/**"), verify.OK, "yes"},
		"every repository":             {homesApart, adaUses("git", "**"), verify.OK, "yes"},
		"all homes, read-only":         {homesApart, adaUses("shared-folder", "**"), verify.Warn, "allows **"},
		"all homes, elsewhere":         {homesApart, all(wide, unselected), verify.OK, "yes"},
		"all homes for a writer":       {homesApart, all(wide, namesAda), verify.OK, "yes"},
		"all homes for an admin":       {homesApart, all(wide, binds("User", "ada", "", "*", "*", "*")), verify.OK, "yes"},
		"all verbs in a namespace":     {homesApart, all(wide, binds("Group", "leads", runtimes, "*", "*", "*")), verify.Warn, "group leads may use"},
		"exec into one Pod":            {execPerPod, all(own, binds("User", "ada", runtimes, "create", "", "pods/exec", "adas")), verify.OK, "yes"},
		"exec into all Pods":           {execPerPod, all(own, binds("User", "ada", runtimes, "create", "", "pods/exec")), verify.Warn, "ada may use a policy and exec"},
		"reading one Pod":              {execPerPod, all(own, binds("User", "ada", runtimes, "list", "", "pods", "adas")), verify.OK, "yes"},
		"reading all Pods":             {execPerPod, all(own, binds("User", "ada", runtimes, "list", "", "pods")), verify.Warn, "and read every Pod"},
		"exec for all users":           {execPerPod, all(own, binds("Group", "system:authenticated", "", "*", "", "*")), verify.Warn, "ada may"},
		"exec in another namespace":    {execPerPod, all(own, binds("User", "ada", "other", "create", "", "pods/exec")), verify.OK, "yes"},
		"exec without use of a policy": {execPerPod, all(own, binds("User", "bob", runtimes, "create", "", "pods/exec")), verify.OK, "yes"},
	}
	for _, source := range []v1alpha1.Pattern{"**", "*", "home", "home/**", "home/*", "home/users", "/home/users/", "home/users/*", "home/users/a*", "*/users/*/notes"} {
		cases["a rule for "+source] = testCase{homesApart, adaUses("files", source), verify.Warn, "ada may use the policy team in " + runtimes}
	}
	return cases
}
