package teams_test

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
)

func ada() user { return user{"ada", "red"} }
func bob() user { return user{"bob", "red"} }
func cy() user  { return user{"cy", "blue"} }
func hub() user { return user{"system:serviceaccount:hub:hub", "system:serviceaccounts"} }

// TestSeveralTeams runs its subtests in order. Each starts without objects and grants.
func TestSeveralTeams(t *testing.T) {
	c := newCluster(t)
	run := func(name string, test func(*testing.T, *cluster)) {
		t.Run(name, func(t *testing.T) { test(t, c) })
		for _, u := range []user{ada(), bob(), cy()} {
			must(t, c.admin.DeleteAllOf(t.Context(), &v1alpha1.MountBinding{}, client.InNamespace(u.group)))
			c.awaitGrant(t, c.pod(t, u.group, u.name))
		}
	}
	run("objects have a largest size", objectSizes)
	run("a user's objects are counted", objectCounts)
	run("a user's Secrets are counted", bridgeSecrets)
	run("the owner of a namespace cannot turn the limits off", limitsOutlastSabotage)
	run("the owner of a namespace cannot write a status", statusesAreTheControllers)
	run("service accounts share their namespace's objects", namespaceObjects)
	run("service accounts share their namespace's storage", namespaceStorage)
	run("killed shares lock no user out", killedShares)
	run("each gets exactly what the policies allow", matrix)
	run("no spelling of a source leaves its rule", spellings)
	run("each user name has its own directory", userNames)
	run("a longer name gets no directory of a shorter one", overlappingPatterns)
	run("a label cannot widen a rule", labelValues)
	run("no user can act as another", forgedIdentities)
	run("a workspace is its user's", workspaces)
	run("only the author changes an object", othersObjects)
	run("attachments are checked", attachments)
	run("a finalizer keeps no mount", finalizers)
	run("an older object cannot take a target", displacedTarget)
	run("a later Pod of the same name gets nothing", laterPod)
	run("relabeling the namespace revokes", relabeledNamespace)
	run("rights that are lost while the controller is down count", restartedController)
	run("the owner of a namespace gets no other home", namespaceOwner)
	run("nothing that the owner stores blocks a revocation", hostileOwner)
	run("a stale controller is visible, and undoes no forced revocation", staleController)
	run("users cannot choose a registry", registries)
	run("users read only their own Pods", othersPods)
	c.letTeamReadPods(t)
	run("can-i lists and checks permissions", canI)
	run("users grant and revoke their own mounts", grantAndRevoke)
	run("editing or revoking a copy discards nothing", copies)
	run("users mount only their own snapshots", snapshots)
	run("without a store, each call that needs one fails at once", withoutStore)
	run("users discard only their own copies", othersCopies) // last, because it schedules a Pod
}

// request returns an object as u would honestly write it. The hub acts for the Pod's user.
func request(u user, policy string, p *corev1.Pod, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	access := v1alpha1.Access{Policy: policy, Author: &v1alpha1.Author{Name: u.name, Groups: []string{u.group}}}
	if u == hub() {
		access.Author, access.User = nil, p.Name
	}
	return &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, GenerateName: "test-"},
		Spec:       v1alpha1.MountBindingSpec{Access: access, Pods: v1alpha1.PodSelector{Name: p.Name, UID: p.UID}, Mounts: mounts},
	}
}

func files(path string) v1alpha1.Mount { return home(path, "t") }

func home(path, target string) v1alpha1.Mount {
	return v1alpha1.Mount{Home: &v1alpha1.HomeSource{Path: path}, Target: target}
}

func scratch(target, size string) v1alpha1.Mount {
	return v1alpha1.Mount{Empty: &v1alpha1.EmptySource{}, Target: target, CopyOnWrite: &v1alpha1.CopyOnWrite{Size: new(resource.MustParse(size))}}
}

// ask creates an object with one mount, and returns the source that the Pod is granted, or "" if the API server or
// the controller refuses. It then deletes the object.
func (c *cluster) ask(t *testing.T, u user, o *v1alpha1.MountBinding) (source string) {
	t.Helper()
	if err := c.as(t, u).Create(t.Context(), o); apierrors.IsForbidden(err) || apierrors.IsInvalid(err) {
		return ""
	} else if err != nil {
		t.Fatal(err)
	}
	source = c.outcome(t, o)
	must(t, c.as(t, u).Delete(t.Context(), o))
	c.awaitGrant(t, c.pod(t, o.Namespace, o.Spec.Pods.Name))
	return source
}

func (c *cluster) outcome(t *testing.T, o *v1alpha1.MountBinding) (source string) {
	t.Helper()
	await.Until(t, "the controller's decision", func() bool {
		must(t, c.admin.Get(t.Context(), client.ObjectKeyFromObject(o), o))
		for _, m := range c.granted(t, c.pod(t, o.Namespace, o.Spec.Pods.Name)) {
			if m.UID == o.Origin() {
				source = m.Source
				return true
			}
		}
		return o.ReadyCondition().Reason == v1alpha1.ReasonNoPods ||
			slices.ContainsFunc(o.Status.Mounts, func(m v1alpha1.MountStatus) bool { return m.State == v1alpha1.MountFailed })
	})
	return source
}

func matrix(t *testing.T, c *cluster) {
	mounts := []v1alpha1.Mount{
		home("home/users/ada", "ada"),
		home("home/users/bob", "bob"),
		home("home/users/cy", "cy"),
		home("home/users", "homes"),
		home("teams/red/a", "red"),
		home("teams/blue", "blue"),
		{Home: &v1alpha1.HomeSource{Path: "teams/$(namespace)"}, Target: "as-root", Owner: "0:0"},
		{SharedFolder: &v1alpha1.SharedFolderSource{Path: "datasets/a"}, Target: "data"},
		{SharedFolder: &v1alpha1.SharedFolderSource{Path: "datasets/a"}, Target: "data-rw", ReadOnly: new(false)},
		scratch("small", "1Gi"),
		scratch("large", "2Gi"),
		{NFS: &v1alpha1.NFSSource{Server: "nas.example.org", Path: "/red"}, Target: "nas", ReadOnly: new(true)},
		{Secret: &v1alpha1.SecretSource{Name: "keys"}, Target: "keys"},
	}
	want := map[string]string{ // by requester, policy and Pod; all others get nothing
		"ada researchers ada": "ada data red small", "ada red-tools ada": "nas",
		"bob researchers bob": "bob data red small", "bob red-tools bob": "nas",
		"cy researchers cy":     "blue cy data small",
		hub().name + " hub ada": "ada", hub().name + " hub bob": "bob", hub().name + " hub cy": "cy",
	}
	for _, u := range []user{ada(), bob(), cy(), hub()} {
		api := c.as(t, u)
		for _, policy := range []string{"researchers", "red-tools", "hub", "default", "missing"} {
			for _, owner := range []user{ada(), bob(), cy()} {
				p := c.pod(t, owner.group, owner.name)
				o, key := request(u, policy, p, mounts...), u.name+" "+policy+" "+p.Name
				if err := api.Create(t.Context(), o); apierrors.IsForbidden(err) && want[key] == "" {
					continue
				} else if err != nil {
					t.Fatalf("%s: %v", key, err)
				}
				c.outcome(t, o)
				await.Until(t, key+" to get exactly "+want[key], func() bool {
					var got []string
					for _, m := range c.granted(t, p) {
						got = append(got, m.Target)
					}
					slices.Sort(got)
					return strings.Join(got, " ") == want[key]
				})
				must(t, api.Delete(t.Context(), o))
				c.awaitGrant(t, p)
			}
		}
	}
	await.Until(t, "an audit record with the policy and the user", func() bool {
		return slices.ContainsFunc(strings.Split(c.readLog(t), "\n"), func(line string) bool {
			return strings.Contains(line, `"source":"teams/blue"`) && strings.Contains(line, `"policy":"researchers"`) &&
				strings.Contains(line, `"user":"ada"`) && strings.Contains(line, string(grant.CodePolicyDenied))
		})
	})
}

func spellings(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "ada")
	for kind, sources := range map[grant.Kind]struct{ allowed, refused []string }{
		"files": {
			[]string{"/teams//red/", "teams/red/%2e%2e/blue"}, // a directory's name is never decoded
			[]string{
				"teams/red-2", "teams/redder/a", "teams", "teams/red/../blue", "teams/red/./../blue", "teams/red%2F..%2Fblue",
				`teams/red\..\blue`, "teams/Red", "teams/*", "home/users/ada2", "home/users/ada/../bob", "home/users/%61da",
			},
		},
		"git": {
			[]string{"https://github.com/acme/app.git", "https://GitHub.com:443/acme/app"},
			[]string{
				"https://github.com/acme-2/app", "https://github.com/acme/../evil/app", "https://github.com/acme/%2e%2e%2fevil%2fapp",
				"https://github.com/acme/..;", "https://github.com.evil.org/acme/app", "https://github.com@evil.org/acme/app",
				"https://github.com:8443/acme/app", "git@github.com:acme/app", "https://evil.org/github.com/acme/app",
			},
		},
		"nfs": {
			[]string{"NAS.example.org:/red/"},
			[]string{"nas.example.org:/red-2", "nas.example.org:/red/../blue", "nas.example.org:/", "nas.example.org.:/blue", "nas.example.org.evil.org:/red"},
		},
		"image": {
			[]string{"ghcr.io/acme/tools:v1"},
			[]string{"ghcr.io/acme-2/tools", "ghcr.io/acme/../evil/tools", "docker.io/ghcr.io/acme/tools", "ghcr.io:5000/acme/tools", "acme/tools", "ghcr.io/evil:acme"},
		},
	} {
		for _, source := range slices.Concat(sources.allowed, sources.refused) {
			m, policy := grant.Mount{Kind: kind, Source: source, Target: "t", Mode: grant.ReadOnly, AllowExec: true}, "red-tools"
			m.Revision = strings.Repeat("a", 40) // MountOf keeps it only for git
			if kind == grant.KindHome {
				policy = "researchers"
			}
			if got := c.ask(t, ada(), request(ada(), policy, p, v1alpha1.MountOf(m))); (got != "") != slices.Contains(sources.allowed, source) {
				t.Errorf("%s %s is granted as %q", kind, source, got)
			}
		}
	}
}

func userNames(t *testing.T, c *cluster) {
	p, owners := c.pod(t, "red", "ada"), map[string]string{}
	for _, name := range []string{"ada", "Ada", "ada.", "%61da", "ada/x", "../bob", "..", "*", "**", "$(namespace)", "oidc:ada", "oidc-ada", "oidc%3Aada"} {
		o := request(hub(), "hub", p, files("home/users/$(user)"))
		o.Spec.User = name
		source := c.ask(t, hub(), o)
		if dir, ok := strings.CutPrefix(source, "home/users/"); !ok || strings.ContainsAny(dir, "/*$") || owners[strings.ToLower(dir)] != "" {
			t.Errorf("%q gets %q; the others have %q", name, source, owners)
		} else {
			owners[strings.ToLower(dir)] = name
		}
		o = request(hub(), "hub", p, files("home/users/bob"))
		if o.Spec.User = name; c.ask(t, hub(), o) != "" {
			t.Errorf("%q gets Bob's folder", name)
		}
	}
	for _, source := range []string{"home/users/$(user)", "home/users", "home/users/ada"} {
		o := request(hub(), "hub", p, files(source))
		if o.Spec.User = ""; c.ask(t, hub(), o) != "" {
			t.Errorf("an omitted user gets %s", source)
		}
	}
}

func overlappingPatterns(t *testing.T, c *cluster) {
	c.allow(t, "work/$(user)/**")
	c.allow(t, "work/$(user)-web")
	gets := func(name, source string) bool {
		o := request(hub(), "red-tools", c.pod(t, "red", "ada"), files(source))
		o.Spec.User = name
		return c.ask(t, user{}, o) != ""
	}
	await.Until(t, "Ada's second directory", func() bool { return gets("ada", "work/ada-web") })
	if gets("ada-web", "work/ada-web") || gets("ada-web", "work/ada-web/src") {
		t.Error("the user ada-web gets Ada's directory")
	}
	if !gets("ada-smith", "work/ada-smith") {
		t.Error("the user ada-smith does not get their own directory")
	}
}

// patch applies a merge patch as the administrator.
func (c *cluster) patch(t *testing.T, o client.Object, patch string) {
	t.Helper()
	must(t, c.admin.Patch(t.Context(), o, mergePatch(patch)))
}

// allow adds a rule for home folders to the policy red-tools.
func (c *cluster) allow(t *testing.T, source string) {
	t.Helper()
	patch := `[{"op": "add", "path": "/spec/allow/-", "value": {"readOnly": false, "home": {"path": "` + source + `"}}}]`
	must(t, c.admin.Patch(t.Context(), &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: "red-tools"}}, client.RawPatch(types.JSONPatchType, []byte(patch))))
}

func labelValues(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "bob")
	c.allow(t, "projects/$(metadata.labels['example.org/project'])/**")
	label := func(u user, value string) error {
		return c.as(t, u).Patch(t.Context(), p, mergePatch(`{"metadata": {"labels": {"example.org/project": "`+value+`"}}}`))
	}
	c.shell(t, "kubectl create role label -n red --verb patch --resource pods; kubectl create rolebinding label -n red --role label --user bob --serviceaccount hub:hub", "")
	await.Until(t, "admission to refuse Bob's own label", func() bool { return isDenied(label(bob(), "x")) })
	for _, value := range []string{"a/b", "*", "$(user)", "a:b", ".."} {
		if err := label(hub(), value); !apierrors.IsInvalid(err) {
			t.Errorf("the label %q: %v", value, err)
		}
	}
	for _, source := range []string{"projects", "projects/x"} {
		if c.ask(t, bob(), request(bob(), "red-tools", p, files(source))) != "" {
			t.Errorf("a Pod without the label gets %s", source)
		}
	}
	must(t, label(hub(), "x"))
	await.Until(t, "the label's project", func() bool { return c.ask(t, bob(), request(bob(), "red-tools", p, files("projects/x"))) != "" })
	if c.ask(t, bob(), request(bob(), "red-tools", p, files("projects/x2"))) != "" {
		t.Error("the label x gets the project x2")
	}
}
