package chart

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// rights lists what the objects let the accounts do: "account: verbs resources
// in namespace".
func rights(t testing.TB, objects []runtime.Object) []string {
	t.Helper()
	var list []string
	give := func(subjects []rbacv1.Subject, where string, rules []rbacv1.PolicyRule) {
		for _, s := range subjects {
			for _, r := range rules {
				if len(r.NonResourceURLs) > 0 || len(r.APIGroups) != 1 {
					t.Errorf("an unusual rule: %+v", r)
				}
				group := ""
				if r.APIGroups[0] != "" {
					group = "." + r.APIGroups[0]
				}
				if len(r.ResourceNames) > 0 {
					group += fmt.Sprint(r.ResourceNames)
				}
				list = append(list, fmt.Sprintf("%s/%s: %s %s%s in %s", s.Namespace, s.Name, strings.Join(r.Verbs, ","),
					strings.Join(r.Resources, ","), group, where))
			}
		}
	}
	for _, b := range all[*rbacv1.RoleBinding](objects) {
		roles := all[*rbacv1.Role](objects)
		i := slices.IndexFunc(roles, func(r *rbacv1.Role) bool { return r.Namespace == b.Namespace && r.Name == b.RoleRef.Name })
		if i < 0 || b.RoleRef.Kind != "Role" {
			t.Fatalf("the binding %s/%s is of %s %s, which is not in its namespace", b.Namespace, b.Name, b.RoleRef.Kind, b.RoleRef.Name)
		}
		give(b.Subjects, b.Namespace, roles[i].Rules)
	}
	for _, b := range all[*rbacv1.ClusterRoleBinding](objects) {
		give(b.Subjects, "all namespaces", named[*rbacv1.ClusterRole](t, objects, b.RoleRef.Name).Rules)
	}
	slices.Sort(list)
	return list
}

func TestTheAgentMayDoThisAndNothingElse(t *testing.T) {
	const agent = namespace + "/" + fullname
	for name, test := range map[string]struct {
		values string
		want   []string
	}{
		"in one namespace": {"{}", []string{agent + ": create,patch events in datalayer-runtimes", agent + ": get,list,watch,patch pods in datalayer-runtimes"}},
		"in another":       {"nodeMountGateway: {namespace: other}", []string{agent + ": create,patch events in other", agent + ": get,list,watch,patch pods in other"}},
		"in all":           {`nodeMountGateway: {namespace: ""}`, []string{agent + ": create,patch events in all namespaces", agent + ": get,list,watch,patch pods in all namespaces"}},
		"with credentials": {"nodeMountGateway: {credentials: true}", []string{
			agent + ": create,patch events in datalayer-runtimes", agent + ": get secrets in datalayer-runtimes",
			agent + ": get,list,watch,patch pods in datalayer-runtimes",
		}},
		"with credentials, in a list": {"nodeMountGateway: {namespaces: [red, blue], events: false, credentials: true}", []string{
			agent + ": get secrets in blue", agent + ": get secrets in red",
			agent + ": get,list,watch,patch pods in blue", agent + ": get,list,watch,patch pods in red",
		}},
		"with buckets": {"nodeMountGateway: {events: false, buckets: true, credentials: true}", []string{
			agent + ": get secrets in datalayer-runtimes", agent + ": get,list,watch,patch pods in datalayer-runtimes", agent + ": list pods in " + namespace,
		}},
		"with bridges": {"{nodeMountGateway: {events: false, localBridges: true, credentials: true}, relay: {host: relay.example.org}}", []string{
			agent + ": get sandboxclaims.extensions.agents.x-k8s.io in datalayer-runtimes", agent + ": get sandboxes.agents.x-k8s.io in datalayer-runtimes",
			agent + ": get secrets in datalayer-runtimes", agent + ": get,list,watch,patch pods in datalayer-runtimes", agent + ": list pods in " + namespace,
		}},
		"without events":                      {"nodeMountGateway: {events: false}", []string{agent + ": get,list,watch,patch pods in datalayer-runtimes"}},
		"with a holder, which may do nothing": {"{nodeMountGateway: {events: false}, claimHolder: {enabled: true}}", []string{agent + ": get,list,watch,patch pods in datalayer-runtimes"}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := rights(t, must(t, least, test.values).objects); !slices.Equal(got, test.want) {
				t.Errorf("it may\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(test.want, "\n"))
			}
		})
	}
}

func TestTheControllerWritesSecretsInEachServedNamespace(t *testing.T) {
	r := must(t, least, "{nodeMountGateway: {namespaces: [red, blue], credentials: true, localBridges: true}, relay: {host: relay.example.org}, controller: {enabled: true}}")
	got := slices.DeleteFunc(rights(t, r.objects), func(right string) bool {
		return !strings.Contains(right, "-controller: ") || !strings.Contains(right, " secrets ")
	})
	const may = namespace + "/" + fullname + "-controller: get,list,watch,create,update,delete secrets in "
	if want := []string{may + "blue", may + "red"}; !slices.Equal(got, want) {
		t.Errorf("it may %q, want %q", got, want)
	}
}

func TestTheControllersAccessToSecretsAndEventsFollowsTheValues(t *testing.T) {
	for _, on := range []bool{false, true} {
		r := must(t, least, fmt.Sprintf("{nodeMountGateway: {credentials: %t, events: %t}, controller: {enabled: true}}", on, on))
		args := all[*appsv1.Deployment](r.objects)[0].Spec.Template.Spec.Containers[0].Args
		for resource, flag := range map[string]string{"secrets": "--copy-secrets", "events": "--events"} {
			allowed := slices.ContainsFunc(rights(t, r.objects), func(right string) bool {
				return strings.Contains(right, "-controller: ") && strings.HasSuffix(right, " "+resource+" in "+runtimes)
			})
			if allowed != on || !slices.Contains(args, fmt.Sprintf("%s=%t", flag, on)) {
				t.Errorf("with the value %t, access to %s is %t, and the arguments are %q", on, resource, allowed, args)
			}
		}
	}
}

func TestThePreDeleteHookChecksEachServedNamespace(t *testing.T) {
	hooks := hooksFor(t, must(t, least, "nodeMountGateway: {namespaces: [red, blue]}"), "pre-delete")
	var checked []string
	for _, c := range all[*corev1.Pod](hooks)[0].Spec.Containers {
		checked = append(checked, strings.Join(c.Command[len(c.Command)-2:], " "))
	}
	if want := []string{"-n blue", "-n red"}; !slices.Equal(checked, want) || len(rights(t, hooks)) != 2 {
		t.Errorf("it checks %q with the rights %q, want %q", checked, rights(t, hooks), want)
	}
}

func TestTheHelmTestsPermissionsAreTemporaryHooks(t *testing.T) {
	r := must(t, least)
	const account = namespace + "/" + fullname + "-verify"
	want := []string{
		account + ": create subjectaccessreviews.authorization.k8s.io in all namespaces",
		account + ": get persistentvolumeclaims in " + namespace,
		account + ": get serviceaccounts,services in all namespaces",
		account + ": get,create pods/exec in " + namespace,
		account + ": list daemonsets,deployments.apps in all namespaces",
		account + ": list endpointslices.discovery.k8s.io in all namespaces",
		account + ": list namespaces,nodes,pods,serviceaccounts in all namespaces",
		account + ": list networkpolicies.networking.k8s.io in all namespaces",
		account + ": list runtimeclasses.node.k8s.io in all namespaces",
		account + ": list validatingadmissionpolicies,validatingadmissionpolicybindings.admissionregistration.k8s.io in all namespaces",
	}
	tests := hooksFor(t, r, "test")
	if got := rights(t, tests); !slices.Equal(got, want) {
		t.Errorf("it may\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if gone := going(t, tests, "hook-succeeded"); gone != len(tests)-1 {
		t.Errorf("%d of %d hooks go; all but the Pod, which keeps the log, must", gone, len(tests))
	}
}

func TestThePreDeleteHookMayListPodsAndIsDeleted(t *testing.T) {
	for values, where := range map[string]string{"{}": runtimes, `nodeMountGateway: {namespace: ""}`: "all namespaces"} {
		hooks := hooksFor(t, must(t, least, values), "pre-delete")
		want := []string{namespace + "/" + fullname + "-revoke-first: list pods in " + where}
		if got := rights(t, hooks); !slices.Equal(got, want) {
			t.Errorf("it may %q, want %q", got, want)
		}
		if len(hooks) != 4 || going(t, hooks, "hook-succeeded") != 4 || going(t, hooks, "hook-failed") != 4 {
			t.Errorf("not all of %d hooks go, whatever becomes of them", len(hooks))
		}
	}
}

// annotation is one of an object.
func annotation(t *testing.T, o runtime.Object, key string) string {
	t.Helper()
	meta, ok := o.(interface{ GetAnnotations() map[string]string })
	if !ok {
		t.Fatalf("a %T has no annotations", o)
	}
	return meta.GetAnnotations()[key]
}

// hooksFor are the hooks that an event runs, and no others.
func hooksFor(t *testing.T, r rendered, event string) []runtime.Object {
	t.Helper()
	return slices.DeleteFunc(slices.Clone(r.hooks), func(o runtime.Object) bool { return annotation(t, o, "helm.sh/hook") != event })
}

// going counts the hooks that are deleted after an end.
func going(t *testing.T, hooks []runtime.Object, end string) int {
	t.Helper()
	n := 0
	for _, o := range hooks {
		if strings.Contains(annotation(t, o, "helm.sh/hook-delete-policy"), end) {
			n++
		}
	}
	return n
}
