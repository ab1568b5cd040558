package chart

import (
	"encoding/json"
	"fmt"
	"maps"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/test/apiserver"
)

const (
	mountsGroup = "mounts.datalayer.io"
	mountsAPI   = "/apis/" + mountsGroup + "/v1alpha1"

	mayNotUse    = "may not use the MountPolicy"
	needsAuthor  = "spec.author is required"
	falseAuthor  = "spec.author must have the name"
	onlyOwnPod   = "may only name one Pod"
	anotherUsers = "belongs to another user"
	aServices    = "belongs to a service"
)

// fields is a JSON object.
type fields = map[string]any

func member(name string) user { return user{name: name, groups: []string{"red"}} }

func onPolicy(name string, verbs ...string) rbacv1.PolicyRule {
	r := rule(mountsGroup, "mountpolicies", verbs...)
	r.ResourceNames = []string{name}
	return r
}

// bindTeam gives the group red the use of the policy red. Each member may exec into the Pod of their name. The
// services hub and ci may delegate the policy of their name, and hub also red.
func bindTeam(t *testing.T, j *judge) {
	person := func(name string) rbacv1.Subject { return rbacv1.Subject{Kind: rbacv1.UserKind, Name: name} }
	red := rbacv1.Subject{Kind: rbacv1.GroupKind, Name: "red"}
	j.bind(t, runtimes, red, onPolicy("red", "use"), rule(mountsGroup, "*", "deletecollection"))
	for _, name := range []string{"ada", "bob"} {
		exec := rule("", "pods/exec", "create")
		exec.ResourceNames = []string{name}
		j.bind(t, runtimes, person(name), exec)
	}
	j.bind(t, "", person("hub"), onPolicy("hub", "delegate"), onPolicy("red", "delegate"))
	j.bind(t, "", person("ci"), onPolicy("ci", "delegate"))
	j.bind(t, "", person("planner"), rule(mountsGroup, "mountpolicies", "get", "list", "watch", "create", "update", "patch", "delete"))
	j.bind(t, runtimes, person("owner"), everything())
	j.bind(t, runtimes, person("manager"), rule(mountsGroup, "*", "manage"))
	j.bind(t, runtimes, person("editor"), rule("", "secrets", "create", "update"))
	j.bind(t, runtimes, person("creator"), rule("", "secrets", "create"))
	for _, ns := range []string{"elsewhere", runtimes} {
		for role, subjects := range map[string][]rbacv1.Subject{
			"node-mounts-service": {person("hub"), person("ci"), person("manager"), person(operatorUser)},
			"node-mounts-user":    {red, person("ada"), person("planner")},
		} {
			binding := &rbacv1.RoleBinding{ObjectMeta: metav1.ObjectMeta{Name: role}, RoleRef: rbacv1.RoleRef{Kind: "ClusterRole", Name: role}, Subjects: subjects}
			_, err := j.admin.RbacV1().RoleBindings(ns).Create(t.Context(), binding, metav1.CreateOptions{})
			ok(t, err)
		}
	}
	apiserver.WaitForRBAC(t, j.admin)
}

// collection is the MountBinding or the MountSnapshots of a namespace.
type collection struct {
	*judge
	resource, namespace string
}

// spec returns a valid spec for a Pod and an author, if any, with some fields replaced.
func (o collection) spec(pod, author string, more fields) fields {
	spec := fields{"policy": "red", "workspace": fields{"name": "work"}}
	if o.resource == "mountbindings" {
		spec = fields{"policy": "red", "pods": fields{"name": pod, "uid": "1"}, "mounts": []fields{{"empty": fields{}, "target": "x"}}}
	}
	if o.resource == "workspaces" {
		spec = fields{"policy": "red"}
	}
	if o.resource == "mountexports" {
		spec = fields{"policy": "red", "workspaceName": "work"}
	}
	if author != "" {
		spec["author"] = fields{"name": author}
	}
	maps.Copy(spec, more)
	return spec
}

func (o collection) object(name string, spec fields) fields {
	kind := map[string]string{"mountbindings": "MountBinding", "mountsnapshots": "MountSnapshot", "workspaces": "Workspace", "mountexports": "MountExport"}[o.resource]
	return fields{"apiVersion": mountsGroup + "/v1alpha1", "kind": kind, "metadata": fields{"name": name}, "spec": spec}
}

func (o collection) api(t *testing.T, who user) rest.Interface {
	return o.withOwnRights(t, who).CoreV1().RESTClient()
}

// dryRun sends a request for an object, or for the collection if name is "".
func (o collection) dryRun(t *testing.T, r *rest.Request, name string, body fields) error {
	text, err := json.Marshal(body)
	ok(t, err)
	return r.AbsPath(mountsAPI, "namespaces", o.namespace, o.resource, name).Param("dryRun", "All").Body(text).Do(t.Context()).Error()
}

func (o collection) tryCreate(t *testing.T, who user, spec fields) error {
	return o.dryRun(t, o.api(t, who).Post(), "", o.object("new", spec))
}

func (o collection) tryPatch(t *testing.T, who user, name string, body fields) error {
	return o.dryRun(t, o.api(t, who).Patch(types.MergePatchType), name, body)
}

func (o collection) tryDelete(t *testing.T, who user, name string) error {
	return o.dryRun(t, o.api(t, who).Delete(), name, fields{"dryRun": []string{"All"}})
}

func (o collection) add(t *testing.T, who user, name string, spec fields) {
	text, err := json.Marshal(o.object(name, spec))
	ok(t, err)
	ok(t, o.api(t, who).Post().AbsPath(mountsAPI, "namespaces", o.namespace, o.resource).Body(text).Do(t.Context()).Error())
}

func TestWhoMayUseAMountPolicy(t *testing.T) {
	t.Parallel()
	j := startServer(t)
	agentSandbox(t, j)
	applyChart(t, j, withWorkspaces, "credentials: true", "controller: {labels: {example.org/person: [hub]}}", "admission: {grants: {writers: ['"+operatorUser+"']}}")
	bindTeam(t, j)
	for _, resource := range []string{"mountbindings", "mountsnapshots"} {
		o := collection{j, resource, runtimes}
		j.waitForResource(t, mountsAPI+"/"+resource)
		t.Run("creating "+resource, func(t *testing.T) { creations(t, o) })
		o.add(t, member("ada"), "adas", o.spec("ada", "ada", fields{"author": fields{"name": "ada", "groups": []string{"red"}}}))
		o.add(t, user{name: "hub"}, "hubs", o.spec("ada", "", fields{"policy": "hub", "user": "ada"}))
		t.Run("relabelling and deleting "+resource, func(t *testing.T) { ownership(t, o) })
	}
	t.Run("exports", func(t *testing.T) { exportAuthors(t, collection{j, "mountexports", runtimes}) })
	t.Run("purging snapshots", func(t *testing.T) { purgeRequests(t, collection{j, "mountsnapshots", runtimes}) })
	t.Run("retained data", func(t *testing.T) { retainedData(t, collection{j, "retaineddata", runtimes}) })
	t.Run("workspaces", func(t *testing.T) { workspaceAuthors(t, collection{j, "workspaces", runtimes}) })
	t.Run("changing the spec", func(t *testing.T) { specChanges(t, collection{j, "mountbindings", runtimes}) })
	t.Run("discarding", func(t *testing.T) { discards(t, collection{j, "mountbindings", runtimes}) })
	t.Run("sandboxes", func(t *testing.T) { sandboxAuthors(t, collection{j, "mountbindings", runtimes}) })
	t.Run("the Secret of a bridge", func(t *testing.T) { bridgeSecrets(t, j) })
	t.Run("the controllers' tokens", func(t *testing.T) { stolenTokens(t, j) })
}

func creations(t *testing.T, o collection) {
	ada, hub, writer, owner := member("ada"), user{name: "hub"}, user{name: operatorUser}, user{name: "owner"}
	inGroups := func(groups ...string) fields { return fields{"author": fields{"name": "ada", "groups": groups}} }
	type creation struct {
		who     user
		spec    fields
		refusal string
	}
	cases := map[string]creation{
		"a user's own Pod":               {ada, o.spec("ada", "ada", inGroups("red", "system:authenticated")), ""},
		"another user's name":            {ada, o.spec("ada", "bob", nil), falseAuthor},
		"forged groups":                  {ada, o.spec("ada", "ada", inGroups("red", "system:masters")), falseAuthor},
		"no author":                      {ada, o.spec("ada", "", nil), needsAuthor},
		"a user in place of the author":  {ada, o.spec("ada", "", fields{"user": "bob"}), needsAuthor},
		"another policy":                 {ada, o.spec("ada", "ada", fields{"policy": "hub"}), mayNotUse},
		"no policy":                      {ada, o.spec("ada", "ada", fields{"policy": nil}), mayNotUse + " default"},
		"a user who left the team":       {user{name: "ada"}, o.spec("ada", "ada", nil), mayNotUse},
		"the author of the policy":       {user{name: "planner"}, o.spec("ada", "planner", nil), mayNotUse},
		"a service for any user":         {hub, o.spec("bob", "", fields{"user": "ada"}), ""},
		"a service as the author":        {hub, o.spec("bob", "hub", nil), ""},
		"a service with a false author":  {hub, o.spec("ada", "ada", nil), falseAuthor},
		"a service with another policy":  {hub, o.spec("ada", "", fields{"policy": "ci"}), mayNotUse},
		"a writer with no policy":        {writer, o.spec("ada", "", fields{"policy": nil}), ""},
		"a writer with another policy":   {writer, o.spec("ada", "", nil), mayNotUse},
		"a namespace's owner":            {owner, o.spec("ada", "owner", nil), ""},
		"the owner as a service":         {owner, o.spec("ada", "", nil), "ClusterRoleBinding"},
		"the owner with no policy":       {owner, o.spec("ada", "owner", fields{"policy": nil}), "ClusterRoleBinding"},
		"an administrator":               {user{}, o.spec("ada", "", nil), ""},
		"an administrator as the author": {user{}, o.spec("ada", "ada", nil), falseAuthor},
	}
	var unpinned []fields
	if o.resource == "mountbindings" {
		cases["another user's Pod"] = creation{ada, o.spec("bob", "ada", nil), onlyOwnPod}
		unpinned = []fields{{"pods": fields{"name": "ada"}}, {"pods": fields{"sandboxClaim": "ada"}}, {"pods": fields{"selector": fields{"matchLabels": fields{"a": "b"}}}}}
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			verdict(t, o.tryCreate(t, c.who, c.spec), c.refusal)
			if c.spec["policy"] != nil { // apply does not default a null
				apply := o.api(t, c.who).Patch(types.ApplyPatchType).Param("fieldManager", "test")
				verdict(t, o.dryRun(t, apply, "new", o.object("new", c.spec)), c.refusal)
			}
		})
	}
	unserved := collection{o.judge, o.resource, "elsewhere"}
	verdict(t, unserved.tryCreate(t, ada, o.spec("ada", "", nil)), mayNotUse)

	for _, pods := range unpinned {
		wantInvalid(t, o.tryCreate(t, ada, o.spec("ada", "ada", pods)), "an object with an author needs")
		verdict(t, o.tryCreate(t, ada, o.spec("ada", "", pods)), needsAuthor)
		verdict(t, o.tryCreate(t, hub, o.spec("ada", "", pods)), "")
	}
	wantInvalid(t, o.tryCreate(t, ada, o.spec("ada", "ada", fields{"user": "bob"})), "user must be the author's name")
}

func ownership(t *testing.T, o collection) {
	type outcome struct {
		who        user
		adas, hubs string
	}
	cases := []outcome{
		{member("ada"), "", aServices},
		{user{name: "ada"}, "", aServices}, // no longer a user of the policy
		{member("bob"), anotherUsers, aServices},
		{user{name: "hub"}, anotherUsers, ""},
		{user{name: "ci"}, anotherUsers, aServices},
		{user{name: operatorUser}, anotherUsers, aServices},
		{user{name: "manager"}, "", ""},
		{user{}, "", ""},
		{serviceAccount("kube-system", "generic-garbage-collector", ""), "", ""},
	}
	if o.resource == "mountsnapshots" {
		o.add(t, member("ada"), "expiring", o.spec("ada", "ada", fields{"ttlSeconds": 60}))
		verdict(t, o.tryDelete(t, workspaceController(), "expiring"), "")
	}
	for _, name := range []string{"adas", "hubs"} {
		switch o.resource {
		case "mountsnapshots":
			verdict(t, o.tryDelete(t, workspaceController(), name), "a MountSnapshot that has spec.ttlSeconds")
		case "mountexports":
			verdict(t, o.tryDelete(t, workspaceController(), name), "")
		}
	}
	for i, c := range cases {
		t.Run(fmt.Sprint(i, " ", c.who), func(t *testing.T) {
			for name, refusal := range map[string]string{"adas": c.adas, "hubs": c.hubs} {
				verdict(t, o.tryPatch(t, c.who, name, meta("labels", "a", "b")), refusal)
				verdict(t, o.tryDelete(t, c.who, name), refusal)
				if c.who.name == "ada" && refusal == "" {
					refusal = "only a service or an administrator may change the finalizers"
				}
				verdict(t, o.tryPatch(t, c.who, name, fields{"metadata": fields{"finalizers": []string{"example.org/x"}}}), refusal)
			}
		})
	}
	verdict(t, o.tryDelete(t, serviceAccount("kube-system", "namespace-controller", ""), ""), "")
	deleteAll := o.api(t, member("bob")).Delete().Param("fieldSelector", "metadata.name=adas")
	verdict(t, o.dryRun(t, deleteAll, "", fields{"dryRun": []string{"All"}}), anotherUsers)
}

func specChanges(t *testing.T, o collection) {
	ada, hub := member("ada"), user{name: "hub"}
	mounts := fields{"mounts": []fields{{"empty": fields{}, "target": "y"}}}
	for name, c := range map[string]struct {
		who     user
		object  string
		spec    fields
		refusal string
	}{
		"the author":                     {ada, "adas", mounts, ""},
		"the author, without use":        {user{name: "ada"}, "adas", mounts, mayNotUse},
		"the author, to another Pod":     {ada, "adas", fields{"pods": fields{"name": "bob"}}, onlyOwnPod},
		"the author, to another policy":  {ada, "adas", fields{"policy": "default"}, mayNotUse},
		"the author, to other groups":    {ada, "adas", fields{"author": fields{"groups": []string{"blue"}}}, falseAuthor},
		"another user":                   {member("bob"), "adas", mounts, anotherUsers},
		"a delegate of the policy":       {hub, "adas", mounts, anotherUsers},
		"a manager without the policy":   {user{name: "manager"}, "adas", mounts, mayNotUse},
		"an administrator":               {user{}, "adas", mounts, ""},
		"the service":                    {hub, "hubs", fields{"policy": "red"}, ""},
		"the service, to another policy": {hub, "hubs", fields{"policy": "ci"}, mayNotUse},
		"another service, to its policy": {user{name: "ci"}, "hubs", fields{"policy": "ci"}, aServices},
		"the garbage collector":          {serviceAccount("kube-system", "generic-garbage-collector", ""), "hubs", mounts, mayNotUse},
	} {
		t.Run(name, func(t *testing.T) { verdict(t, o.tryPatch(t, c.who, c.object, fields{"spec": c.spec}), c.refusal) })
	}
	for _, author := range []any{nil, fields{"name": "bob"}} {
		wantInvalid(t, o.tryPatch(t, ada, "adas", fields{"spec": fields{"author": author}}), "the author cannot be added, removed or replaced")
	}
}

// The controller discards only copies of the object's author or user, so admission must protect both, and the Pod.
func discards(t *testing.T, o collection) {
	ada, ids := member("ada"), []string{"0123456789abcdef"}
	only := fields{"mounts": nil, "discard": ids}
	verdict(t, o.tryCreate(t, ada, o.spec("ada", "ada", only)), "")
	verdict(t, o.tryCreate(t, ada, o.spec("bob", "ada", only)), onlyOwnPod)
	verdict(t, o.tryCreate(t, ada, o.spec("ada", "bob", only)), falseAuthor)
	verdict(t, o.tryCreate(t, ada, o.spec("ada", "", only)), needsAuthor)
	verdict(t, o.tryCreate(t, user{name: "hub"}, o.spec("ada", "ada", only)), falseAuthor)

	add := fields{"spec": fields{"discard": ids}}
	verdict(t, o.tryPatch(t, ada, "adas", add), "")
	verdict(t, o.tryPatch(t, ada, "hubs", add), aServices)
	verdict(t, o.tryPatch(t, member("bob"), "adas", add), anotherUsers)
	verdict(t, o.tryPatch(t, user{name: "hub"}, "adas", add), anotherUsers)
	verdict(t, o.tryPatch(t, user{name: "ada"}, "adas", add), mayNotUse)
}

func trySecret(t *testing.T, j *judge, who user, namespace string, s *corev1.Secret) error {
	s.GenerateName = "bridge-"
	_, err := j.withOwnRights(t, who).CoreV1().Secrets(namespace).Create(t.Context(), s, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	return err
}

func bridgeSecrets(t *testing.T, j *judge) {
	const onlyBridges, onlyOwned = "may only create the Secret of a bridge", "must be owned by one Pod"
	owner := func(pod string) metav1.OwnerReference {
		return metav1.OwnerReference{APIVersion: "v1", Kind: "Pod", Name: pod, UID: types.UID(pod)}
	}
	for name, c := range map[string]struct {
		change  func(*corev1.Secret)
		refusal string
	}{
		"a generated name":      {func(*corev1.Secret) {}, ""},
		"a chosen name":         {func(s *corev1.Secret) { s.Name = "bridge-ada-1" }, ""},
		"a controller's name":   {func(s *corev1.Secret) { s.Name = "session-1-2" }, onlyBridges},
		"another type":          {func(s *corev1.Secret) { s.Type = "helm.sh/release.v1" }, onlyBridges},
		"another key":           {func(s *corev1.Secret) { s.StringData = map[string]string{"token": "x"} }, onlyBridges},
		"the mountable label":   {func(s *corev1.Secret) { s.Labels[mountsGroup+"/mountable"] = "true" }, onlyBridges},
		"no label":              {func(s *corev1.Secret) { s.Labels = nil }, onlyBridges},
		"another author":        {func(s *corev1.Secret) { s.Annotations[mountsGroup+"/author"] = "bob" }, onlyBridges},
		"a large token":         {func(s *corev1.Secret) { s.Data["mount-token"] = make([]byte, 20_000) }, "too large"},
		"a finalizer":           {func(s *corev1.Secret) { s.Finalizers = []string{"example.org/x"} }, onlyBridges},
		"no owner":              {func(s *corev1.Secret) { s.OwnerReferences = nil }, onlyOwned},
		"a second owner":        {func(s *corev1.Secret) { s.OwnerReferences = append(s.OwnerReferences, owner("bob")) }, onlyOwned},
		"another kind of owner": {func(s *corev1.Secret) { s.OwnerReferences[0].Kind = "ConfigMap" }, onlyOwned},
		"an account's token": {func(s *corev1.Secret) {
			s.Type, s.Annotations = corev1.SecretTypeServiceAccountToken, map[string]string{corev1.ServiceAccountNameKey: "default"}
		}, onlyBridges},
	} {
		t.Run(name, func(t *testing.T) {
			s := &corev1.Secret{
				ObjectMeta: metav1.ObjectMeta{
					OwnerReferences: []metav1.OwnerReference{owner("ada")},
					Labels:          map[string]string{mountsGroup + "/bridge": "true"}, Annotations: map[string]string{mountsGroup + "/author": "ada"},
				},
				Data: map[string][]byte{"mount-token": []byte("x"), "relay-url": []byte("x")},
			}
			c.change(s)
			verdict(t, trySecret(t, j, member("ada"), runtimes, s), c.refusal)
			for _, unaffected := range []user{member("editor"), {name: "creator"}, {}} {
				verdict(t, trySecret(t, j, unaffected, runtimes, s), "")
			}
		})
	}
	verdict(t, trySecret(t, j, member("ada"), "elsewhere", &corev1.Secret{}), onlyBridges)
}
