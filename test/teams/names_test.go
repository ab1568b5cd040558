package teams_test

import (
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/test/await"
)

// service returns an account that may delegate only this policy, and has a service's rights in the namespace red.
func (f *fleet) service(t *testing.T, policy string) user {
	t.Helper()
	f.shell(t, strings.ReplaceAll(`kubectl apply -f - <<END
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: POLICY}
rules: [{apiGroups: [mounts.datalayer.io], resources: [mountpolicies], resourceNames: [POLICY], verbs: [delegate]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: POLICY}
roleRef: {kind: ClusterRole, name: POLICY, apiGroup: rbac.authorization.k8s.io}
subjects: [{kind: User, name: POLICY}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: POLICY, namespace: red}
roleRef: {kind: ClusterRole, name: node-mounts-service, apiGroup: rbac.authorization.k8s.io}
subjects: [{kind: User, name: POLICY}]
END`, "POLICY", policy), "")
	account := user{policy, "services"}
	api := f.as(t, account)
	await.NoError(t, "the service's rights", func() error {
		return api.Create(t.Context(), appOf(policy, "anyone"), client.DryRunAll)
	})
	return account
}

// appOf returns the workspace "app" of a service's user.
func appOf(policy, name string) *v1alpha1.Workspace {
	return newWorkspace("red", objectname.Prefix(policy, name)+"app", v1alpha1.Access{Policy: policy, User: name})
}

// inAdasPod gives a binding a Pod that Ada and the services may name.
func (f *fleet) inAdasPod(t *testing.T, binding *v1alpha1.MountBinding) *v1alpha1.MountBinding {
	t.Helper()
	p := f.pod(t, "red", "ada")
	binding.Name, binding.GenerateName = "", "test-"
	binding.Spec.Pods = v1alpha1.PodSelector{Name: p.Name, UID: p.UID}
	return binding
}

// wantDenial creates a binding that the controller must refuse, and deletes it.
func (f *fleet) wantDenial(t *testing.T, u user, binding *v1alpha1.MountBinding) {
	t.Helper()
	f.ask(t, u, f.inAdasPod(t, binding))
	if ready := binding.ReadyCondition(); ready.Reason != v1alpha1.ReasonPolicyDenied {
		t.Errorf("the mount %+v of %+v has ended with %+v", binding.Spec.Mounts[0], binding.Spec.Access, ready)
	}
}

func (f *fleet) namesCannotBeTaken(t *testing.T) {
	eves := appOf("agents", "eve").Name
	for u, access := range map[user]v1alpha1.Access{
		ada():                  authored("ada"),
		f.service(t, "others"): {Policy: "others", User: "eve"},
		f.service(t, "agent"):  {Policy: "agent", User: "eve"},
		f.service(t, "agents"): {Policy: "agents"},
	} {
		w := newWorkspace("red", eves, access)
		generated, fork := w.DeepCopy(), w.DeepCopy()
		generated.Name, generated.GenerateName = "", eves
		fork.Spec.Fork = &v1alpha1.ForkSource{Workspace: "own", Checkpoint: 1}
		snapshot := &v1alpha1.MountSnapshot{ObjectMeta: w.ObjectMeta, Spec: v1alpha1.MountSnapshotSpec{Access: access, Workspace: &v1alpha1.WorkspaceRef{Name: "own"}}}
		api := f.as(t, u)
		for way, o := range map[string]client.Object{
			"a Workspace": w, "generateName": generated, "a fork": fork, "a snapshot": snapshot,
			"a template": f.inAdasPod(t, bindingOf(w)), "a fork's template": f.inAdasPod(t, bindingOf(fork)),
		} {
			if err := api.Create(t.Context(), o, client.DryRunAll); !isDeniedFor(err, "reserved") {
				t.Errorf("%s can take Eve's name with %s: %v", u.name, way, err)
			}
		}
	}
	// A service that writes its own MountBindings passes on the name that Ada has chosen.
	f.wantDenial(t, user{}, bindingOf(newWorkspace("red", eves, served("ada"))))
}

func (f *fleet) servicesAreSeparate(t *testing.T) {
	before, rival := f.inventory(t), f.service(t, "others")
	w := f.createFilled(t, appOf("agents", "zoe"))
	spec := v1alpha1.MountSnapshotSpec{Access: w.Spec.Access, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name}}
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: w.Name}, Spec: spec}
	must(t, f.admin.Create(t.Context(), snapshot))
	f.awaitObject(t, "the snapshot", snapshot, snapshot.Done)

	namesake := appOf("others", "zoe")
	for _, m := range []v1alpha1.Mount{
		{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: w.Name}},
		{Target: "work", Snapshot: &v1alpha1.SnapshotSource{Name: snapshot.Name}},
	} {
		binding := bindingOf(namesake)
		binding.Spec.Mounts[0] = m
		f.wantDenial(t, rival, binding)
	}
	f.wantDenial(t, rival, bindingOf(f.newFork(t, namesake.Name, w, namesake.Spec.Access)))
	spec.Access = namesake.Spec.Access
	stolen := &v1alpha1.MountSnapshot{ObjectMeta: namesake.ObjectMeta, Spec: spec}
	must(t, f.as(t, rival).Create(t.Context(), stolen))
	f.awaitObject(t, "the decision on the snapshot", stolen, stolen.Done)
	if ready := stolen.ReadyCondition(); ready.Reason != v1alpha1.ReasonPolicyDenied {
		t.Fatalf("the other service's snapshot has ended with %+v", ready)
	}
	f.run(t, rival, 1, "delete workspace app --user zoe --policy agents", "app belongs to a service")
	f.run(t, rival, 0, "workspaces --user zoe --policy others", "no workspaces")

	f.createFilled(t, namesake)
	keys := f.createSecret(t, "red", "zoe-keys", ownedBy("zoe", "agents"))
	f.run(t, user{}, 2, "save app --user zoe", "--policy")
	f.run(t, user{}, 2, "delete-user zoe", "agents, others", "--all-policies")
	f.run(t, user{}, 0, "delete-user zoe --policy others", "2 objects")
	if left := f.list(t, "-n", "red", "--user", "zoe"); !slices.Equal(left, []string{w.Name}) {
		t.Errorf("Zoe's workspaces are %q", left)
	}
	f.run(t, user{}, 0, "delete snapshot app --user zoe", "mountsnapshot/app deleted")
	f.purge(t, w.Name)
	must(t, f.admin.Delete(t.Context(), keys))
	f.awaitInventory(t, before)
}

func (f *fleet) everyUserHasApp(t *testing.T) {
	before := f.inventory(t)
	f.run(t, user{}, 0, "grant ada --workspace app --size 16Mi --target work --user yan --policy agents", "workspace/app created")
	f.run(t, user{}, 0, "revoke ada work --user yan")
	zoes := f.createFilled(t, appOf("agents", "zoe"))
	f.createFilled(t, f.newFork(t, objectname.Prefix("agents", "zoe")+"attempt", zoes, zoes.Spec.Access))
	f.run(t, user{}, 0, "workspaces", " app yan ", " app zoe ", " attempt zoe ")
	f.run(t, user{}, 1, "save attempt --user yan", `no workspace "attempt"`)
	f.run(t, user{}, 0, "promote attempt --into app --user zoe", "workspace/app promoted", "rewind app -n red", "--user zoe --policy agents")
	f.run(t, user{}, 0, "snapshot --workspace app best --user zoe", "mountsnapshot/best stored")
	f.run(t, user{}, 0, "delete snapshot best --user zoe")
	f.purge(t, "attempt --user zoe", "app --user yan", "app --user zoe --retain")
	f.awaitRetained(t, zoes)
	f.run(t, user{}, 0, "retained list", "Workspace app zoe")

	var out strings.Builder
	cli.Run(t.Context(), cli.Invocation{Args: []string{"node-mounts", "store", "list", f.root, "red/zoe/app"}, Out: &out, Err: &out})
	if !strings.Contains(out.String(), " app  ") || !strings.Contains(out.String(), zoes.Status.StoreID) {
		t.Errorf("the store lists:\n%s", &out)
	}
	f.run(t, user{}, 0, "retained purge app --user zoe --policy agents", "workspace/app: its files are purged")
	f.awaitInventory(t, before)
}
