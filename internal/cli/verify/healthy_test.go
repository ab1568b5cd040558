package verify_test

import (
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
)

const (
	agentNamespace = verifytest.AgentNamespace
	runtimes       = verifytest.RuntimesNamespace
	volume         = grant.DefaultVolumeName
	mountBindings  = "mountbindings.mounts.datalayer.io"
)

var agentAccount, runtimeAccount = verifytest.AgentAccount(), verifytest.RuntimeAccount()

// healthy is a cluster of two nodes with one pooled Pod, as it is right after an
// installation.
func healthy() verify.Facts {
	c := agentconfig.Default()
	c.SharedVolume.ClaimName, c.Kinds.Image.Enabled = "datalayer-shared-fs", true
	f := verify.Facts{
		Settings: verify.Settings{
			Names: grant.NamesFor(""), Operator: verify.DefaultOperator, RuntimeAccount: verify.DefaultRuntimeAccount, Companions: []string{client.DefaultCompanion},
		},
		DaemonSets: verify.Fetched[[]appsv1.DaemonSet]{Value: []appsv1.DaemonSet{verifytest.AgentDaemonSet()}},
		Configs:    verify.Fetched[[]agentconfig.Config]{Value: []agentconfig.Config{c}},
		Responses: verify.Fetched[[]agentclient.Response]{Value: []agentclient.Response{
			{Agent: agentclient.Agent{Node: "one"}, View: verifytest.View("one")}, {Agent: agentclient.Agent{Node: "two"}, View: verifytest.View("two")},
		}},
		Operators: verify.Fetched[[]appsv1.Deployment]{Value: []appsv1.Deployment{verifytest.OperatorDeployment()}},
		Pods:      verify.Fetched[[]corev1.Pod]{Value: []corev1.Pod{verifytest.Sandbox()}},
		Claims: verify.Fetched[[]corev1.PersistentVolumeClaim]{Value: []corev1.PersistentVolumeClaim{{
			ObjectMeta: metav1.ObjectMeta{Namespace: agentNamespace, Name: c.SharedVolume.ClaimName, UID: "claim"},
			Spec:       corev1.PersistentVolumeClaimSpec{AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany}},
			Status:     corev1.PersistentVolumeClaimStatus{Phase: corev1.ClaimBound},
		}}},
		Deployments:       verify.Fetched[[]appsv1.Deployment]{Value: []appsv1.Deployment{verifytest.ControllerDeployment()}},
		ImageVolumes:      verify.Fetched[bool]{Value: true},
		AdmissionPolicies: verify.Fetched[[]admissionv1.ValidatingAdmissionPolicy]{Value: []admissionv1.ValidatingAdmissionPolicy{verifytest.GrantsPolicy()}},
		Namespaces:        verify.Fetched[[]corev1.Namespace]{Value: []corev1.Namespace{verifytest.Namespace(runtimes)}},
		Accounts:          verify.Fetched[[]verify.Account]{Value: []verify.Account{runtimeAccount}},
		Automount:         map[verify.Account]verify.Fetched[*bool]{runtimeAccount: {Value: ptr.To(false)}},
		Allowed:           map[verify.Permission]verify.Fetched[bool]{},
	}
	runsAgentSandbox(":v1.0.13")(&f)
	for _, verb := range []string{"get", "list", "watch", "patch"} {
		may(agentAccount, verb, "pods", "", runtimes, true)(&f)
	}
	for _, ns := range []string{"", agentNamespace, runtimes, "kube-system", "default"} {
		for _, verb := range []string{"get", "list", "watch"} {
			may(agentAccount, verb, "secrets", "", ns, false)(&f)
		}
	}
	for _, verb := range []string{"patch", "update", "create"} {
		may(runtimeAccount, verb, "pods", "", runtimes, verb == "patch")(&f)
		may(runtimeAccount, verb, "pods", "status", runtimes, false)(&f)
		may(runtimeAccount, verb, mountBindings, "", runtimes, false)(&f)
	}
	f.DaemonSets.Value[0].UID = "agents"
	addLeader(&f)
	addWorkspaceController(&f)
	f.AdmissionPolicies.Value = append(f.AdmissionPolicies.Value, verifytest.Policy(verify.HoldersPolicy, "", ""), authorsPolicy("installer"))
	return f
}

// config returns the agents' configuration, for a test to change.
func config(f *verify.Facts) *agentconfig.Config { return &f.Configs.Value[0] }
