package controllercmd

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/apiserver"
)

const denied = v1alpha1.ReasonPolicyDenied

func folders(pattern v1alpha1.Pattern) v1alpha1.Rule {
	return v1alpha1.Rule{Home: &v1alpha1.PathRule{Path: pattern}, ReadOnly: new(false)}
}

func (c cluster) policy(name string, rules ...v1alpha1.Rule) *v1alpha1.MountPolicy {
	c.Helper()
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: v1alpha1.MountPolicySpec{Allow: rules}}
	c.must(c.Create(c.Context(), p))
	return p
}

func (c cluster) mountsWith(access v1alpha1.Access, name string, pods v1alpha1.PodSelector, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	c.Helper()
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.MountBindingSpec{Access: access, Pods: pods, Mounts: mounts}}
	c.must(c.Create(c.Context(), o))
	return o
}

// edit patches what change does to o.
func (c cluster) edit(o client.Object, change func()) {
	c.Helper()
	patch := client.MergeFrom(o.DeepCopyObject().(client.Object))
	change()
	c.must(c.Patch(c.Context(), o, patch))
}

func (c cluster) waitForPolicyStatus(p *v1alpha1.MountPolicy, want string) {
	c.Helper()
	c.eventually("the status of "+p.Name, func() error {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
		if s := p.Status; len(s.Conditions) != 1 || fmt.Sprint(s.Conditions[0].Reason, " ", s.Namespaces, s.Bindings, s.Users) != want {
			return fmt.Errorf("it is %+v, want %s", s, want)
		}
		return nil
	})
}

// author returns an author whose group may use the policy, and exec into the Pod, of the same name.
func (c cluster) author(name string) (v1alpha1.Access, *rbacv1.Role) {
	c.Helper()
	named := metav1.ObjectMeta{Namespace: namespace, Name: name}
	role := &rbacv1.Role{ObjectMeta: named, Rules: []rbacv1.PolicyRule{
		{APIGroups: []string{v1alpha1.GroupVersion.Group}, Resources: []string{"mountpolicies"}, ResourceNames: []string{name}, Verbs: []string{v1alpha1.VerbUse}},
		{APIGroups: []string{""}, Resources: []string{"pods/exec"}, ResourceNames: []string{name}, Verbs: []string{"create"}},
	}}
	c.must(errors.Join(c.Create(c.Context(), role), c.Create(c.Context(), &rbacv1.RoleBinding{
		ObjectMeta: named, RoleRef: rbacv1.RoleRef{Kind: "Role", Name: name}, Subjects: []rbacv1.Subject{{Kind: rbacv1.GroupKind, Name: name}},
	})))
	apiserver.WaitForRBAC(c, c.server.Client(c))
	return v1alpha1.Access{Policy: name, Author: &v1alpha1.Author{Name: "oidc:ada", Groups: []string{name}}}, role
}

func policyIsNarrowedAndDeleted(c cluster) {
	p, access := c.pod("narrowed", nil), v1alpha1.Access{Policy: "narrowed", User: "ada"}
	o := c.mountsWith(access, p.Name, v1alpha1.PodSelector{Name: p.Name},
		homeAt("home/$(user)", "home"), homeAt("teams/$(namespace)", "team"),
		homeAt("teams/$(namespace)-2", "sibling"))
	c.edit(o, func() {
		o.Spec.Attachments = []v1alpha1.Attachment{{UID: "a", Kind: "files", Delivery: "mount", Source: "home/bob", Target: "bob"}}
	})
	c.waitForCondition(o, denied, "home: the MountPolicy narrowed does not exist")
	policy := c.policy(access.Policy, folders("home/$(user)"), folders("teams/$(namespace)/**"))
	c.waitForGrants(p, map[string]string{"home": "home/ada", "team": "teams/default"})
	c.waitForCondition(o, denied, `bob: the MountPolicy narrowed does not allow the home source "home/bob"`)
	c.waitForPolicyStatus(policy, "Valid 1 1 1")
	c.edit(policy, func() { policy.Spec.Allow[1] = folders("teams/$(metadata.labels['team'])") })
	c.waitForGrants(p, map[string]string{"home": "home/ada"})
	c.waitForPolicyStatus(policy, "UnlistedLabel 1 1 1")
	c.must(c.Delete(c.Context(), policy))
	c.waitForGrants(p, map[string]string{})
}

func namespaceIsRelabelled(c cluster) {
	p, policy := c.pod("relabelled", nil), c.policy("relabelled", v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}})
	c.edit(policy, func() { policy.Spec.NamespaceSelector.MatchLabels = map[string]string{"team": "red"} })
	own := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}
	label := func(team string) { c.edit(own, func() { own.Labels = map[string]string{"team": team} }) }
	label("red")
	o := c.mountsWith(v1alpha1.Access{Policy: policy.Name}, p.Name, v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "scratch", Empty: &v1alpha1.EmptySource{}})
	c.waitForGrants(p, map[string]string{"scratch": ""})
	label("blue")
	c.waitForGrants(p, map[string]string{})
	c.waitForCondition(o, denied, "does not select the namespace default")
	c.waitForPolicyStatus(policy, "Valid 0 1 0")
	label("red")
	c.waitForGrants(p, map[string]string{"scratch": ""})
	c.waitForCondition(o, "Mounted", "")
}

func authorLosesRights(c cluster) {
	p := c.pod("authored", nil)
	c.policy(p.Name, folders("home/$(user)"))
	access, role := c.author(p.Name)
	o := c.mountsWith(access, p.Name, v1alpha1.PodSelector{Name: p.Name, UID: p.UID}, homeAt("home/$(user)", "home"))
	home := map[string]string{"home": "home/oidc%3Aada"}
	c.waitForGrants(p, home)
	c.edit(role, func() { role.Rules[1].Verbs = []string{"get"} })
	c.waitForGrants(p, map[string]string{})
	c.waitForCondition(o, denied, "pods/exec")
	c.edit(role, func() { role.Rules[0].Verbs, role.Rules[1].Verbs = []string{v1alpha1.VerbDelegate}, []string{"create"} })
	c.waitForCondition(o, denied, "may not use the MountPolicy")
	named := metav1.ObjectMeta{Name: role.Name}
	c.must(errors.Join(c.Create(c.Context(), &rbacv1.ClusterRole{ObjectMeta: named, Rules: role.Rules[:1]}), c.Create(c.Context(), &rbacv1.ClusterRoleBinding{
		ObjectMeta: named, RoleRef: rbacv1.RoleRef{Kind: "ClusterRole", Name: role.Name}, Subjects: []rbacv1.Subject{{Kind: rbacv1.GroupKind, Name: role.Name}},
	})))
	c.waitForGrants(p, home)

	c.must(c.Delete(c.Context(), p))
	later := c.pod(p.Name, nil)
	c.mounts("authored-later", v1alpha1.PodSelector{Name: later.Name}, homeAt("other", "other"))
	c.waitForGrants(later, map[string]string{"other": "other"})
	c.waitForCondition(o, "NoPods", "")
}

func restartBetweenCheckAndGrant(c cluster) {
	p, api := c.pod("interrupted", nil), c.handler()
	c.policy(p.Name, folders("**"))
	access, role := c.author(p.Name)
	o := c.mountsWith(access, p.Name, v1alpha1.PodSelector{Name: p.Name, UID: p.UID}, homeAt("home", "home"))
	granting := make(chan struct{}, 100)
	withoutGrants := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPatch || !strings.HasSuffix(r.URL.Path, "/pods/"+p.Name) {
			api.ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body) // else the end of the connection is not seen
		granting <- struct{}{}
		<-r.Context().Done()
	})
	kill := c.runBehind(withoutGrants)
	defer func() { kill() }()
	select {
	case <-granting:
	case <-time.After(time.Minute):
		c.Fatal("the controller grants nothing")
	}
	kill()
	c.must(c.Delete(c.Context(), role))
	c.eventually("the authorizer", func() error {
		review := &authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
			Groups:             access.Author.Groups,
			ResourceAttributes: &authorizationv1.ResourceAttributes{Namespace: namespace, Verb: "create", Resource: "pods", Subresource: "exec", Name: p.Name},
		}}
		if c.must(c.Create(c.Context(), review)); review.Status.Allowed {
			return errors.New("it still has the Role")
		}
		return nil
	})
	kill = c.runBehind(withoutGrants)
	c.waitForCondition(o, denied, "may not use the MountPolicy interrupted")
	if len(granting) > 0 {
		c.Error("the restarted controller writes a grant")
	}
}
