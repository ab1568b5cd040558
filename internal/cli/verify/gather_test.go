package verify_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
)

// fakeAgents are agents that answer so.
type fakeAgents struct {
	responses []verify.AgentResponse
	err       error
}

func (a fakeAgents) Nodes(context.Context) ([]verify.AgentResponse, error) { return a.responses, a.err }

// testGather: what is gathered of a healthy cluster is judged healthy, and a
// change of what is there changes one row.
func testGather(t *testing.T, api testAPI) {
	c := verify.Cluster{API: api.admin, Agents: fakeAgents{responses: healthy().Responses.Value}}
	forged := verifytest.AgentDaemonSet() // a tenant's, which would move the checks elsewhere
	forged.Namespace = runtimes
	_, err := api.admin.AppsV1().DaemonSets(runtimes).Create(t.Context(), &forged, metav1.CreateOptions{})
	must(t, err)
	f := verify.Gather(t.Context(), c)
	expect(t, verify.Evaluate(f), map[string]verify.Status{runtimeGrants: verify.Warn, controller: verify.Skip, relay: verify.Skip, snapshotController: verify.Skip, holders: verify.Skip, homesApart: verify.Skip, execPerPod: verify.Skip})
	silent := verify.Gather(t.Context(), verify.Cluster{API: api.admin, Agents: fakeAgents{responses: []verify.AgentResponse{{Node: "one"}}}})
	if found := of(verify.Evaluate(silent), checkGatewayEnabled); verify.Worst(found) != verify.Fail {
		t.Errorf("an agent that tells nothing, without an error: %+v", found)
	}
	if len(f.Pods.Value) != 1 || f.Pods.Value[0].Name != "sandbox" {
		t.Errorf("the Pods are %v", stillThere(f.Pods.Value))
	}
	if len(f.APIAddresses.Value) < 2 || f.Handlers.Value["safe"] != "kata-qemu" {
		t.Errorf("the API server is at %v, the handlers are %v (%v)", f.APIAddresses.Value, f.Handlers.Value, f.Handlers.Err)
	}

	must(t, verifytest.Allow(t.Context(), api.admin, "secrets", agentAccount.Namespace, agentAccount.Name, "secrets", "get"))
	rest := map[string]verify.Status{runtimeGrants: verify.Warn, controller: verify.Skip, relay: verify.Skip, snapshotController: verify.Skip, holders: verify.Skip, homesApart: verify.Skip, execPerPod: verify.Skip, checkSecretAccess: verify.Fail}
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	must(t, api.admin.RbacV1().RoleBindings(runtimes).Delete(t.Context(), "agent", metav1.DeleteOptions{}))
	rest[checkAgentPodAccess] = verify.Fail
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	must(t, api.admin.CoreV1().ServiceAccounts(runtimes).Delete(t.Context(), runtimeAccount.Name, metav1.DeleteOptions{}))
	rest[runtimeGrants] = verify.Fail
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	must(t, api.admin.CoreV1().PersistentVolumeClaims(agentNamespace).Delete(t.Context(), "datalayer-shared-fs", metav1.DeleteOptions{}))
	rest[checkClaim] = verify.Warn // in use, by its finalizer
	expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)

	alone := verifytest.ControllerDeployment() // without its CRD
	_, err = api.admin.AppsV1().Deployments(alone.Namespace).Create(t.Context(), &alone, metav1.CreateOptions{})
	must(t, err)
	rest[controller], rest[homesApart], rest[execPerPod] = verify.Fail, verify.OK, verify.OK
	results := verify.Evaluate(verify.Gather(t.Context(), c))
	expect(t, results, rest)
	if says := of(results, controller)[0].Detail; !strings.HasPrefix(says, "there is no CRD") {
		t.Errorf("of a controller without its CRD it says %q", says)
	}

	role, err := api.admin.RbacV1().Roles(runtimes).Get(t.Context(), "runtime", metav1.GetOptions{})
	must(t, err)
	role.Rules = append(role.Rules, rbacv1.PolicyRule{APIGroups: []string{"mounts.datalayer.io"}, Resources: []string{"podmounts"}, Verbs: []string{"create"}})
	_, err = api.admin.RbacV1().Roles(runtimes).Update(t.Context(), role, metav1.UpdateOptions{})
	must(t, err)
	_, err = api.admin.CoreV1().ServiceAccounts(runtimes).Create(t.Context(), &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: runtimeAccount.Name}}, metav1.CreateOptions{})
	must(t, err)
	rest[trusted], rest[writers] = verify.Warn, verify.Fail
	for _, spec := range []string{
		`{"validationActions": ["Warn"]}`,
		`{"validationActions": ["Deny"], "matchResources": {"objectSelector": {"matchLabels": {"a": "b"}}}}`,
	} {
		_, err = api.admin.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings().Patch(t.Context(), verify.GrantsPolicy, types.MergePatchType, []byte(`{"spec": `+spec+`}`), metav1.PatchOptions{})
		must(t, err)
		expect(t, verify.Evaluate(verify.Gather(t.Context(), c)), rest)
	}
}

// testGatherWithLimitedPermissions: an account that may list DaemonSets and nothing else.
func testGatherWithLimitedPermissions(t *testing.T, api testAPI) {
	reader, _ := api.User(t, "reader", rbacv1.PolicyRule{APIGroups: []string{"apps"}, Resources: []string{"daemonsets"}, Verbs: []string{"list"}})
	f := verify.Gather(t.Context(), verify.Cluster{API: reader, Settings: verify.Settings{AgentNamespace: agentNamespace}, Agents: fakeAgents{err: errors.New("pods is forbidden")}})
	if f.DaemonSets.Err != nil {
		t.Errorf("the DaemonSets: %v", f.DaemonSets.Err)
	}
	for what, err := range map[string]error{
		"nodes": f.Nodes.Err, "pods": f.Pods.Err, "deployments": f.Operators.Err, "classes": f.Handlers.Err, "policies": f.NetworkPolicies.Err, "services": f.APIAddresses.Err, "agents": f.Responses.Err,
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

// expect fails the test for every row that is not OK, or not what rest says.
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
