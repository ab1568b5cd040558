package teams_test

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// A Pod's spec may have credentials, such as the API token that KubeSpawner puts into its environment.
func othersPods(t *testing.T, c *cluster) {
	api := c.as(t, ada())
	for what, err := range map[string]error{
		"get Bob's Pod": api.Get(t.Context(), client.ObjectKey{Namespace: "red", Name: "bob"}, &corev1.Pod{}),
		"list Pods":     api.List(t.Context(), &corev1.PodList{}, client.InNamespace("red")),
		"list Events":   api.List(t.Context(), &corev1.EventList{}, client.InNamespace("red")),
	} {
		if !apierrors.IsForbidden(err) {
			t.Fatalf("Ada may %s: %v", what, err)
		}
	}
	if out := c.run(t, ada(), 0, "status", " ada "); strings.Contains(out, "bob") {
		t.Errorf("Ada's status has Bob's Pod: %s", out)
	}
	c.run(t, ada(), 1, "status --watch", "name your Pod")
	c.run(t, ada(), 1, "grant bob --source teams/red --target t", `cannot get resource "pods"`, "resourceNames")

	// Dee may not watch her Pod, and her Role also names one that is gone.
	dee := user{"dee", "red"}
	c.shell(t, "kubectl create role dee -n red --verb get,create --resource pods,pods/exec --resource-name ada --resource-name gone;"+
		"kubectl create rolebinding dee -n red --role dee --user dee", "")
	c.run(t, dee, 0, "status", " ada ")
	c.run(t, dee, 0, "grant ada --source teams/red --target t")                        // on a busy machine, the next one can time out before it writes
	c.run(t, dee, 4, "grant ada --source teams/red --target t --wait --timeout 300ms") // there is no agent
	c.run(t, dee, 4, "revoke ada t --wait --timeout 300ms")
}

// letTeamReadPods lets later subtests reach our refusals, which RBAC's would hide.
func (c *cluster) letTeamReadPods(t *testing.T) {
	c.shell(t, "kubectl create role read -n red --verb get --resource pods; kubectl create rolebinding read -n red --role read --group red", "")
}

func owner() user { return user{"olga", "owners"} }

func namespaceOwner(t *testing.T, c *cluster) {
	c.shell(t, "kubectl create rolebinding owner -n red --clusterrole cluster-admin --user olga", "")
	api, p, cys := c.as(t, owner()), c.pod(t, "red", "ada"), files("home/users/cy")
	for _, access := range []v1alpha1.Access{
		{}, {Author: &v1alpha1.Author{Name: "olga"}}, {Policy: "hub", User: "cy"}, {Policy: "researchers", User: "cy"},
	} {
		o := request(owner(), "", p, cys)
		o.Spec.Access = access
		if err := api.Create(t.Context(), o); !isDenied(err) || !strings.Contains(err.Error(), "ClusterRoleBinding") {
			t.Errorf("an object with %+v: %v", access, err)
		}
	}
	hubs := request(hub(), "hub", p, files("home/users/$(user)"))
	must(t, c.as(t, hub()).Create(t.Context(), hubs))
	annotate := func(key string) client.Patch {
		return mergePatch(`{"metadata": {"annotations": {"` + key + `": "[]"}}}`)
	}
	for what, err := range map[string]error{
		"change the user of the hub's object": api.Patch(t.Context(), hubs.DeepCopy(), mergePatch(`{"spec": {"user": "cy"}}`)),
		"write a grant":                       api.Status().Patch(t.Context(), p.DeepCopy(), annotate(grant.NamesFor("").Mounts)),
		"record a copy of a snapshot":         api.Status().Patch(t.Context(), p.DeepCopy(), annotate(grant.NamesFor("").Snapshots)),
	} {
		if !isDenied(err) {
			t.Errorf("the owner may %s: %v", what, err)
		}
	}
	must(t, api.Delete(t.Context(), hubs))
	if got := c.ask(t, owner(), request(owner(), "hub", p, cys)); got != "" {
		t.Errorf("the hub's policy gives the owner %s", got)
	}
	if out := c.run(t, user{"olga", "blue"}, 0, "can-i", "researchers use home home/users/olga"); strings.Contains(out, "default") || strings.Contains(out, "delegate") {
		t.Errorf("it lists rights that the owner lacks: %s", out)
	}
	c.run(t, owner(), 1, "grant ada --source home/users/cy --target t --policy default", "ClusterRoleBinding")

	// The owner keeps the verb in the namespace.
	c.letUseDefault(t, owner(), func() {
		must(t, api.Create(t.Context(), request(owner(), "default", p, cys)))
		c.awaitGrant(t, p, "t=home/users/cy")
	})
	c.awaitGrant(t, p)
}

// letUseDefault gives a user the policy default while during runs.
func (c *cluster) letUseDefault(t *testing.T, u user, during func()) {
	c.shell(t, "kubectl apply -f -; kubectl create clusterrolebinding use-default --clusterrole use-default --user "+u.name,
		`{"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "use-default"},
		"rules": [{"apiGroups": ["mounts.datalayer.io"], "resources": ["mountpolicies"], "resourceNames": ["default"], "verbs": ["use"]}]}`)
	o := request(u, "default", c.pod(t, "red", "ada"), files("a"))
	must(t, c.as(t, u).Create(t.Context(), o, client.DryRunAll))
	during()
	c.shell(t, "kubectl delete clusterrolebinding use-default", "")
}

// A registry that claims to have a digest gets that image from the node's cache.
func registries(t *testing.T, c *cluster) {
	for pattern, valid := range map[string]bool{
		"ghcr.io/acme/**": true, "ghcr.io/$(user)/*": true, "localhost:5000/**": true, "acme/*": true, "busybox:1.*": true,
		"**": false, "*/**": false, "*.example.org/**": false, "ghcr.io*/a": false, "ghcr.io:*/a": false, "$(user)/**": false, "/*.org/a": false,
		"$(metadata.labels['example.org/project'])/a": false,
	} {
		err := c.admin.Create(t.Context(), &v1alpha1.MountPolicy{
			ObjectMeta: metav1.ObjectMeta{Name: "images"},
			Spec:       v1alpha1.MountPolicySpec{Allow: []v1alpha1.Rule{{Image: &v1alpha1.ImageRule{Reference: pattern}}}},
		}, client.DryRunAll)
		if (err == nil) != valid || err != nil && !strings.Contains(err.Error(), "registry") {
			t.Errorf("a rule for %s: %v", pattern, err)
		}
	}
	p, source := c.pod(t, "red", "ada"), "evil.example/a@sha256:"+strings.Repeat("a", 64)
	image := v1alpha1.Mount{Target: "t", Image: &v1alpha1.ImageSource{Reference: source}}
	c.letUseDefault(t, ada(), func() {
		c.run(t, ada(), 1, "can-i --kind image --source "+source, "needs the registry in image.reference")
		if c.ask(t, ada(), request(ada(), "default", p, image)) != "" {
			t.Error("the policy default lets Ada choose the registry")
		}
	})
	admins := request(user{}, "default", p, image)
	admins.Spec.Author = nil
	if c.ask(t, user{}, admins) != source {
		t.Error("an administrator may not choose the registry")
	}
}
