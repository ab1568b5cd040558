package chart

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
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
	t.Parallel()
	const agent = namespace + "/" + fullname
	for name, test := range map[string]struct {
		values string
		want   []string
	}{
		"in one namespace": {"{}", []string{agent + ": create,patch events in datalayer-runtimes", agent + ": get,list,watch,patch pods in datalayer-runtimes"}},
		"in another":       {"namespaces: [other]", []string{agent + ": create,patch events in other", agent + ": get,list,watch,patch pods in other"}},
		"in all":           {`namespaces: ["*"]`, []string{agent + ": create,patch events in all namespaces", agent + ": get,list,watch,patch pods in all namespaces"}},
		"with credentials": {"credentials: true", []string{
			agent + ": create,patch events in datalayer-runtimes", agent + ": get secrets in datalayer-runtimes",
			agent + ": get,list,watch,patch pods in datalayer-runtimes",
		}},
		"with credentials, in a list": {"{namespaces: [red, blue], events: false, credentials: true}", []string{
			agent + ": get secrets in blue", agent + ": get secrets in red",
			agent + ": get,list,watch,patch pods in blue", agent + ": get,list,watch,patch pods in red",
		}},
		"with buckets": {"{events: false, kinds.bucket.enabled: true, credentials: true}", []string{
			agent + ": get secrets in datalayer-runtimes", agent + ": get,list,watch,patch pods in datalayer-runtimes", agent + ": list pods in " + namespace,
		}},
		"with bridges": {"{events: false, kinds.bridge.enabled: true, credentials: true, relay: {host: relay.example.org}}", []string{
			agent + ": get sandboxclaims.extensions.agents.x-k8s.io in datalayer-runtimes", agent + ": get sandboxes.agents.x-k8s.io in datalayer-runtimes",
			agent + ": get secrets in datalayer-runtimes", agent + ": get,list,watch,patch pods in datalayer-runtimes", agent + ": list pods in " + namespace,
		}},
		"without events":                     {"events: false", []string{agent + ": get,list,watch,patch pods in datalayer-runtimes"}},
		"with keepMounted, which needs none": {"{events: false, sharedVolume.keepMounted: true}", []string{agent + ": get,list,watch,patch pods in datalayer-runtimes"}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := rights(t, must(t, least, test.values).objects); !slices.Equal(got, test.want) {
				t.Errorf("it may\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(test.want, "\n"))
			}
		})
	}
}

func TestTheControllerWritesSecretsInEachServedNamespace(t *testing.T) {
	t.Parallel()
	r := must(t, least, "{namespaces: [red, blue], credentials: true, kinds.bridge.enabled: true, relay: {host: relay.example.org}, controller: {enabled: true}}")
	got := slices.DeleteFunc(rights(t, r.objects), func(right string) bool {
		return !strings.Contains(right, "-controller: ") || !strings.Contains(right, " secrets ")
	})
	const may = namespace + "/" + fullname + "-controller: get,list,watch,create,update,delete secrets in "
	if want := []string{may + "blue", may + "red"}; !slices.Equal(got, want) {
		t.Errorf("it may %q, want %q", got, want)
	}
}

func TestTheControllersAccessToSecretsAndEventsFollowsTheValues(t *testing.T) {
	t.Parallel()
	for _, on := range []bool{false, true} {
		r := must(t, least, fmt.Sprintf("{credentials: %t, events: %t, controller: {enabled: true}}", on, on))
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

// `helm template | kubectl apply` and Argo CD apply every object, hooks included.
func TestTheChartRenderedWithoutAClusterIsSafeToApply(t *testing.T) {
	t.Parallel()
	variants := valuesFiles(t)
	for _, profile := range []string{"sandboxes", "jupyterhub", "datalayer"} {
		variants[profile] = "{sharedVolume.claimName: shared-fs, profile: " + profile + "}"
	}
	entersPods := regexp.MustCompile(`\*|pods/(exec|attach|ephemeralcontainers|portforward|proxy)|nodes/proxy`)
	for name, values := range variants {
		t.Run(name, func(t *testing.T) {
			r := must(t, values)
			if strings.Contains(r.text, "helm.sh/hook") {
				t.Error("it has a hook")
			}
			if must(t, values).text != r.text {
				t.Error("a second rendering differs")
			}
			for _, right := range rights(t, r.objects) {
				_, rule, _ := strings.Cut(right, ": ")
				words := strings.Fields(rule) // verbs, resources, "in", namespace
				// If all namespaces are served, only admission keeps the components from the agents' Pods.
				reachesAgents := words[3] == namespace || words[3] == "all" && configIn(t, r).ServedNamespaces() != nil
				onlyLists := words[0] == "list" || words[0] == "list,watch" // a watch shows no more than a list
				if entersPods.MatchString(rule) || reachesAgents && slices.Contains(strings.Split(words[1], ","), "pods") && !onlyLists {
					t.Error(right)
				}
			}
		})
	}
}
