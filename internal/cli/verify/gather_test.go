package verify_test

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

// testGather: what is gathered of a healthy cluster is judged healthy, and a
// change of what is there changes one row.
func testGather(t *testing.T, api testAPI) {
	agents := &agentclienttest.Fake{}
	for _, a := range healthy().Responses.Value {
		agents.AddNode(*a.View)
	}
	c := verify.Cluster{API: api.admin, Agents: agents}
	forged := verifytest.AgentDaemonSet() // a tenant's, which would move the checks elsewhere
	forged.Namespace = runtimes
	_, err := api.admin.AppsV1().DaemonSets(runtimes).Create(t.Context(), &forged, metav1.CreateOptions{})
	must(t, err)
	f := verify.Gather(t.Context(), c)
	rest := map[string]verify.Status{runtimeGrants: verify.Warn, components: verify.Skip, caches: verify.Skip, imageVolumes: verify.Skip, homesApart: verify.Skip, execPerPod: verify.Skip, store: verify.Skip}
	rest[deletedNamespaces], rest[duplicates], rest[agentSandbox] = verify.Skip, verify.Skip, verify.Skip
	expect(t, verify.Evaluate(f), rest)
	if len(f.Pods.Value) != 1 || f.Pods.Value[0].Name != "sandbox" {
		t.Errorf("the Pods are %v", stillThere(f.Pods.Value))
	}

	must(t, verifytest.Allow(t.Context(), api.admin, "secrets", agentAccount.Namespace, agentAccount.Name, "secrets", "get"))
	apiserver.WaitForRBAC(t, api.admin)
	rest[checkSecretAccess] = verify.Fail
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	must(t, api.admin.RbacV1().RoleBindings(runtimes).Delete(t.Context(), "agent", metav1.DeleteOptions{}))
	apiserver.WaitForRBAC(t, api.admin)
	rest[checkAgentPodAccess] = verify.Fail
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	must(t, api.admin.CoreV1().ServiceAccounts(runtimes).Delete(t.Context(), runtimeAccount.Name, metav1.DeleteOptions{}))
	rest[runtimeGrants] = verify.Fail
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	must(t, api.admin.CoreV1().PersistentVolumeClaims(agentNamespace).Delete(t.Context(), "datalayer-shared-fs", metav1.DeleteOptions{}))
	rest[checkClaim] = verify.Warn // in use, by its finalizer
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	alone := verifytest.ControllerDeployment() // without its CRDs, its Pod and its admission policy
	_, err = api.admin.AppsV1().Deployments(alone.Namespace).Create(t.Context(), &alone, metav1.CreateOptions{})
	must(t, err)
	rest[components], rest[writers], rest[homesApart], rest[execPerPod] = verify.Fail, verify.Fail, verify.OK, verify.OK
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	role, err := api.admin.RbacV1().Roles(runtimes).Get(t.Context(), "runtime", metav1.GetOptions{})
	must(t, err)
	role.Rules = append(role.Rules, rbacv1.PolicyRule{APIGroups: []string{"mounts.datalayer.io"}, Resources: []string{"mountbindings"}, Verbs: []string{"create"}})
	_, err = api.admin.RbacV1().Roles(runtimes).Update(t.Context(), role, metav1.UpdateOptions{})
	must(t, err)
	_, err = api.admin.CoreV1().ServiceAccounts(runtimes).Create(t.Context(), &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: runtimeAccount.Name}}, metav1.CreateOptions{})
	must(t, err)
	apiserver.WaitForRBAC(t, api.admin)
	rest[trusted] = verify.Warn
	for _, spec := range []string{
		`{"validationActions": ["Warn"]}`,
		`{"validationActions": ["Deny"], "matchResources": {"objectSelector": {"matchLabels": {"a": "b"}}}}`,
	} {
		_, err = api.admin.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings().Patch(t.Context(), verify.GrantsPolicy, types.MergePatchType, []byte(`{"spec": `+spec+`}`), metav1.PatchOptions{})
		must(t, err)
		results := verify.Evaluate(verify.Gather(t.Context(), c))
		expect(t, results, rest)
		if !slices.ContainsFunc(results, func(r verify.Result) bool { return strings.HasPrefix(r.Detail, "no admission policy denies grants") }) {
			t.Errorf("with the binding %s: %+v", spec, of(results, writers))
		}
	}
	createMountBinding(t, api)
	if found := verify.Gather(t.Context(), c).MountBindings; found.Err != nil || len(found.Value) != 1 || found.Value[0].CreationTimestamp.IsZero() {
		t.Errorf("the MountBindings are %+v", found)
	}
}

// createMountBinding installs the CRD, and creates one object as soon as it is served.
func createMountBinding(t *testing.T, api testAPI) {
	t.Helper()
	post := func(path string, body []byte) error {
		return api.admin.CoreV1().RESTClient().Post().AbsPath(path).SetHeader("Content-Type", "application/yaml").Body(body).Do(t.Context()).Error()
	}
	crd, err := os.ReadFile("../../../charts/node-mounts/files/mounts.datalayer.io_mountbindings.yaml")
	must(t, err)
	must(t, post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd))
	const object = `{apiVersion: mounts.datalayer.io/v1alpha1, kind: MountBinding, metadata: {name: home},
  spec: {pods: {name: sandbox}, mounts: [{target: ada, home: {path: home/users/ada}}]}}`
	await.Until(t, "the CRD is served", func() bool {
		err = post("/apis/mounts.datalayer.io/v1alpha1/namespaces/"+runtimes+"/mountbindings", []byte(object))
		return !apierrors.IsNotFound(err)
	})
	must(t, err)
}

// testGatherWithLimitedPermissions: an account that may list DaemonSets and nothing else.
func testGatherWithLimitedPermissions(t *testing.T, api testAPI) {
	reader, _ := api.User(t, "reader", rbacv1.PolicyRule{APIGroups: []string{"apps"}, Resources: []string{"daemonsets"}, Verbs: []string{"list"}})
	f := verify.Gather(t.Context(), verify.Cluster{API: reader, Settings: verify.Settings{AgentNamespace: agentNamespace}, Agents: &agentclienttest.Fake{Err: errors.New("pods is forbidden")}})
	if f.DaemonSets.Err != nil {
		t.Errorf("the DaemonSets: %v", f.DaemonSets.Err)
	}
	for what, err := range map[string]error{
		"pods": f.Pods.Err, "deployments": f.Operators.Err, "claims": f.Claims.Err, "bindings": f.Bindings.Err, "agents": f.Responses.Err,
	} {
		if err == nil || !strings.Contains(err.Error(), "forbidden") {
			t.Errorf("%s: %v", what, err)
		}
	}
	for _, r := range verify.Evaluate(f) {
		if r.Status == verify.OK && r.Check != checkDaemonSet && r.Check != checkOwnNamespace {
			t.Errorf("what could not be read is ok: %+v", r)
		}
	}
}

// testImageVolumes gives the dry run to the real server, also as one without the feature would decode it.
func testImageVolumes(t *testing.T, api testAPI) {
	ds := verifytest.AgentDaemonSet()
	ds.Spec.Template.Annotations[agentconfig.Annotation] = "kinds: {image: {enabled: true}}"
	for name, c := range map[string]struct {
		change func(*corev1.VolumeSource)
		want   verify.Status
	}{
		"it is kept":            {func(*corev1.VolumeSource) {}, verify.OK},
		"its source is dropped": {func(v *corev1.VolumeSource) { *v = corev1.VolumeSource{} }, verify.Fail},
	} {
		server := fake.NewClientset(&ds)
		server.PrependReactor("create", "podtemplates", func(action clienttesting.Action) (bool, runtime.Object, error) {
			create := action.(clienttesting.CreateActionImpl)
			template := create.Object.(*corev1.PodTemplate)
			c.change(&template.Template.Spec.Volumes[0].VolumeSource)
			created, err := api.admin.CoreV1().PodTemplates(agentNamespace).Create(t.Context(), template, create.CreateOptions)
			return true, created, err
		})
		f := verify.Gather(t.Context(), verify.Cluster{API: server, Agents: &agentclienttest.Fake{}, Settings: verify.Settings{AgentNamespace: agentNamespace}})
		if found := of(verify.Evaluate(f), imageVolumes); f.ImageVolumes.Err != nil || verify.Worst(found) != c.want {
			t.Errorf("%s: %+v", name, found)
		}
	}
}

// expect fails the test for every row that is not OK, or differs from rest.
func expect(t *testing.T, results []verify.Result, rest map[string]verify.Status) {
	t.Helper()
	for _, c := range verify.Checks() {
		want, ok := rest[c.Name]
		if !ok {
			want = verify.OK
		}
		if found := of(results, c.Name); verify.Worst(found) != want || len(found) == 0 {
			t.Errorf("want %s: %+v", want, found)
		}
	}
	if slices.ContainsFunc(results, func(r verify.Result) bool { return r.Check == "" }) {
		t.Error("a result of no check")
	}
}
