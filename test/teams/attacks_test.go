package teams_test

import (
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
)

func mergePatch(text string) client.Patch { return client.RawPatch(types.MergePatchType, []byte(text)) }

func forgedIdentities(t *testing.T, c *cluster) {
	p, bobs := c.pod(t, "red", "ada"), c.pod(t, "red", "bob")
	for name, forge := range map[string]func(*v1alpha1.MountBindingSpec){
		"no author":                 func(s *v1alpha1.MountBindingSpec) { s.Author = nil },
		"a user without an author":  func(s *v1alpha1.MountBindingSpec) { s.Author, s.User = nil, "bob" },
		"a user beside the author":  func(s *v1alpha1.MountBindingSpec) { s.User = "bob" },
		"another author":            func(s *v1alpha1.MountBindingSpec) { s.Author.Name = "bob" },
		"another group":             func(s *v1alpha1.MountBindingSpec) { s.Author.Groups = []string{"system:masters"} },
		"no Pod UID":                func(s *v1alpha1.MountBindingSpec) { s.Pods.UID = "" },
		"the UID of another's Pod":  func(s *v1alpha1.MountBindingSpec) { s.Pods.UID = bobs.UID },
		"the name of another's Pod": func(s *v1alpha1.MountBindingSpec) { s.Pods.Name = "bob" },
		"a selector": func(s *v1alpha1.MountBindingSpec) {
			s.Pods = v1alpha1.PodSelector{Selector: &metav1.LabelSelector{MatchLabels: p.Labels}}
		},
	} {
		o := request(ada(), "researchers", p, files("teams/red"))
		if forge(&o.Spec); c.ask(t, ada(), o) != "" || len(c.granted(t, bobs)) > 0 {
			t.Errorf("an object with %s is granted", name)
		}
	}
}

func othersObjects(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "ada")
	own := request(ada(), "researchers", p, files("teams/red"))
	hubs := request(hub(), "hub", p, home("home/users/ada", "home"))
	must(t, c.as(t, ada()).Create(t.Context(), own))
	must(t, c.as(t, hub()).Create(t.Context(), hubs))
	for u, o := range map[user]*v1alpha1.MountBinding{bob(): own, hub(): own, ada(): hubs} {
		api := c.as(t, u)
		for what, err := range map[string]error{
			"edit":   api.Patch(t.Context(), o.DeepCopy(), mergePatch(`{"spec": {"mounts": [{"home": {"path": "teams/red/b"}, "target": "t"}]}}`)),
			"orphan": api.Patch(t.Context(), o.DeepCopy(), mergePatch(`{"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "x", "uid": "x"}]}}`)),
			"delete": api.Delete(t.Context(), o.DeepCopy()),
		} {
			if !isDenied(err) {
				t.Errorf("%s may %s another's object: %v", u.name, what, err)
			}
		}
	}
	if err := c.as(t, bob()).DeleteAllOf(t.Context(), own, client.InNamespace("red")); err == nil {
		t.Error("Bob may delete all objects")
	}
	if err := c.as(t, ada()).Patch(t.Context(), own, mergePatch(`{"spec": {"policy": "default"}}`)); !isDenied(err) {
		t.Errorf("Ada may switch to the policy default: %v", err)
	}
	c.awaitGrant(t, p, "home=home/users/ada", "t=teams/red")
	must(t, c.as(t, ada()).Patch(t.Context(), own, mergePatch(`{"spec": {"mounts": [{"home": {"path": "teams/blue"}, "target": "t"}]}}`)))
	c.awaitGrant(t, p, "home=home/users/ada")
}

func attachments(t *testing.T, c *cluster) {
	for source, want := range map[string]string{"home/users/ada": "home/users/ada", "home/users/bob": "", "teams/blue": ""} {
		o := request(ada(), "researchers", c.pod(t, "red", "ada"))
		o.Spec.Attachments = []v1alpha1.Attachment{{UID: "a", Kind: "files", Delivery: "mount", Source: source, Target: "t"}}
		if got := c.ask(t, ada(), o); got != want {
			t.Errorf("the attachment %s is granted as %q", source, got)
		}
	}
}

// reportCopies schedules a Pod, and acts as its agent.
func (c *cluster) reportCopies(t *testing.T, p *corev1.Pod, copies ...grant.Copy) {
	t.Helper()
	const node = "node-1"
	must(t, c.admin.SubResource("binding").Create(t.Context(), p, &corev1.Binding{Target: corev1.ObjectReference{Kind: "Node", Name: node}}))
	config := rest.CopyConfig(c.config)
	config.Impersonate = rest.ImpersonationConfig{
		UserName: "system:serviceaccount:" + system + ":datalayer-node-mounts", Extra: map[string][]string{"authentication.kubernetes.io/node-name": {node}},
	}
	agent, err := client.New(config, client.Options{Mapper: c.admin.RESTMapper()})
	must(t, err)
	status := grant.Status{State: grant.StateReady, Copies: copies}.Encode()
	must(t, agent.Patch(t.Context(), p, mergePatch(fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, grant.NamesFor("").Ready, status))))
}

func othersCopies(t *testing.T, c *cluster) {
	p := c.pod(t, "blue", "cy")
	own, hubs, admins := request(cy(), "researchers", p), request(hub(), "hub", p), request(user{}, "default", p)
	admins.Spec.Author = nil
	var copies []grant.Copy
	var ids []string
	for i, owner := range []string{own.Spec.UserID(), hubs.Spec.UserID(), "", request(bob(), "", p).Spec.UserID()} {
		ids = append(ids, fmt.Sprintf("%016d", i))
		copies = append(copies, grant.Copy{ID: ids[i], Target: "work", User: owner, Size: 1 << 30})
	}
	c.reportCopies(t, p, copies...)
	var want grant.Discards
	for i, u := range []user{cy(), hub(), {}} { // each asks for all copies
		o := []*v1alpha1.MountBinding{own, hubs, admins}[i]
		o.Spec.Discard, want = ids, append(want, copies[i].Discard())
		must(t, c.as(t, u).Create(t.Context(), o))
		var got grant.Discards
		await.Until(t, "the discard of "+ids[i], func() bool {
			got = grant.DecodeDiscards(c.pod(t, p.Namespace, p.Name).Annotations[grant.NamesFor("").Discards]).Pending(copies)
			return len(got) >= len(want)
		})
		if !slices.Equal(got, want) {
			t.Fatalf("%q discards %v, want %v", u.name, got, want)
		}
	}
}

func laterPod(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "ada")
	must(t, c.as(t, ada()).Create(t.Context(), request(ada(), "researchers", p, files("home/users/ada"))))
	c.awaitGrant(t, p, "t=home/users/ada")
	must(t, c.admin.Delete(t.Context(), p, client.GracePeriodSeconds(0)))
	later := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name, Labels: p.Labels}, Spec: p.Spec}
	must(t, c.admin.Create(t.Context(), later))
	// The newer object's mount shows that the controller has handled the Pod.
	must(t, c.as(t, ada()).Create(t.Context(), request(ada(), "researchers", later, home("teams/red", "team"))))
	c.awaitGrant(t, later, "team=teams/red")
}

func relabeledNamespace(t *testing.T, c *cluster) {
	p, namespace := c.pod(t, "red", "ada"), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "red"}}
	must(t, c.as(t, ada()).Create(t.Context(), request(ada(), "researchers", p, files("teams/red"), scratch("copy", "1Gi"))))
	c.awaitGrant(t, p, "copy=", "t=teams/red")
	const unlabel = `{"metadata": {"labels": {"example.org/team": null}}}`
	if err := c.as(t, ada()).Patch(t.Context(), namespace, mergePatch(unlabel)); err == nil {
		t.Error("Ada may label her namespace")
	}
	c.patch(t, namespace, unlabel)
	c.awaitGrant(t, p)
	c.patch(t, namespace, `{"metadata": {"labels": {"example.org/team": "red"}}}`)
	c.awaitGrant(t, p, "copy=", "t=teams/red")
}

func restartedController(t *testing.T, c *cluster) {
	adas, bobs, cys := c.pod(t, "red", "ada"), c.pod(t, "red", "bob"), c.pod(t, "blue", "cy")
	must(t, c.as(t, bob()).Create(t.Context(), request(bob(), "researchers", bobs, files("home/users/bob"))))
	c.awaitGrant(t, bobs, "t=home/users/bob")
	c.stop()
	// Admission accepts both. Then Bob loses his Pod, and the hub's policy is narrowed.
	byBob := request(bob(), "researchers", bobs, home("teams/red", "team"))
	byHub := request(hub(), "hub", cys, files("home/users/cy"))
	must(t, c.as(t, bob()).Create(t.Context(), byBob))
	must(t, c.as(t, hub()).Create(t.Context(), byHub))
	must(t, c.as(t, ada()).Create(t.Context(), request(ada(), "researchers", adas, files("teams/red"))))
	c.shell(t, "kubectl delete rolebinding exec-bob -n red", "")
	c.patch(t, &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: "hub"}}, `{"spec": {"allow": []}}`)
	defer c.patch(t, &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: "hub"}}, `{"spec": {"allow": [{"home": {"path": "home/users/$(user)"}, "readOnly": false}]}}`)
	c.startController(t)
	if got := c.outcome(t, byBob) + c.outcome(t, byHub); got != "" {
		t.Errorf("the new controller grants %s", got)
	}
	c.awaitGrant(t, bobs)
	c.awaitGrant(t, adas, "t=teams/red")
	c.shell(t, "kubectl create rolebinding exec-bob -n red --role exec-bob --user bob", "")
	c.awaitGrant(t, bobs, "t=home/users/bob", "team=teams/red")
}

func finalizers(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "ada")
	own, hubs := request(ada(), "researchers", p, files("teams/red")), request(hub(), "hub", p, files("home/users/ada"))
	own.Finalizers, hubs.Finalizers = []string{"example.org/keep"}, []string{"example.org/keep"}
	if err := c.as(t, ada()).Create(t.Context(), own); !isDenied(err) {
		t.Errorf("Ada may set a finalizer: %v", err)
	}
	must(t, c.as(t, hub()).Create(t.Context(), hubs))
	c.awaitGrant(t, p, "t=home/users/ada")
	must(t, c.admin.Delete(t.Context(), hubs.DeepCopy()))
	c.awaitGrant(t, p)
	c.patch(t, hubs, `{"metadata": {"finalizers": null}}`)
}

func displacedTarget(t *testing.T, c *cluster) {
	p := c.pod(t, "red", "ada")
	older, own := request(hub(), "hub", p, home("home/users/ada", "home")), request(ada(), "researchers", p, files("teams/red"))
	older.Name, own.Name = "a", "b" // within a second, the name decides which is older
	must(t, c.as(t, hub()).Create(t.Context(), older))
	must(t, c.as(t, ada()).Create(t.Context(), own))
	c.awaitGrant(t, p, "home=home/users/ada", "t=teams/red")
	must(t, c.as(t, hub()).Patch(t.Context(), older, mergePatch(`{"spec": {"user": "eve", "mounts": [{"home": {"path": "home/users/eve"}, "target": "t"}]}}`)))
	c.awaitGrant(t, p, "t=teams/red")
}
