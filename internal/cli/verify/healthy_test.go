package verify_test

import (
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
)

const (
	agentNamespace = verifytest.AgentNamespace
	runtimes       = verifytest.RuntimesNamespace
	volume         = grant.DefaultVolumeName
	podMounts      = "podmounts.mounts.datalayer.io"
)

var agentAccount, runtimeAccount = verifytest.AgentAccount(), verifytest.RuntimeAccount()

func settings() verify.Settings {
	return verify.Settings{
		Names: grant.NamesFor(""), Volume: volume, Operator: verify.DefaultOperator,
		RuntimeAccount: verify.DefaultRuntimeAccount, Companions: []string{client.DefaultCompanion},
		SandboxedRuntimes: []string{"kata"},
	}
}

// healthy is a cluster of two nodes with one pooled Pod, as it is right after an
// installation.
func healthy() verify.Facts {
	f := verify.Facts{
		Settings:   settings(),
		DaemonSets: verify.Fetched[[]appsv1.DaemonSet]{Value: []appsv1.DaemonSet{verifytest.AgentDaemonSet()}},
		Responses: verify.Fetched[[]verify.AgentResponse]{Value: []verify.AgentResponse{
			{Node: "one", Pod: "agent-1", Ready: true, View: verifytest.View("one")},
			{Node: "two", Pod: "agent-2", Ready: true, View: verifytest.View("two")},
		}},
		Nodes:        verify.Fetched[[]corev1.Node]{Value: []corev1.Node{verifytest.Node("one"), verifytest.Node("two")}},
		Operators:    verify.Fetched[[]appsv1.Deployment]{Value: []appsv1.Deployment{verifytest.OperatorDeployment()}},
		Pods:         verify.Fetched[[]corev1.Pod]{Value: []corev1.Pod{verifytest.Sandbox()}},
		APIAddresses: verify.Fetched[[]verify.Address]{Value: addresses()},
		Claims: map[string]verify.Fetched[*corev1.PersistentVolumeClaim]{"datalayer-shared-fs": {Value: &corev1.PersistentVolumeClaim{
			ObjectMeta: metav1.ObjectMeta{Namespace: agentNamespace, Name: "datalayer-shared-fs"},
			Spec:       corev1.PersistentVolumeClaimSpec{AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany}},
			Status:     corev1.PersistentVolumeClaimStatus{Phase: corev1.ClaimBound},
		}}},
		Controllers:         verify.Fetched[[]appsv1.Deployment]{Value: []appsv1.Deployment{verifytest.ControllerDeployment()}},
		Relays:              verify.Fetched[[]appsv1.Deployment]{Value: []appsv1.Deployment{verifytest.ControllerDeployment()}},
		SnapshotControllers: verify.Fetched[[]appsv1.Deployment]{Value: []appsv1.Deployment{verifytest.ControllerDeployment()}},
		CRD: verify.Fetched[*metav1.PartialObjectMetadata]{Value: &metav1.PartialObjectMetadata{
			ObjectMeta: metav1.ObjectMeta{Labels: verifytest.ControllerDeployment().Labels},
		}},
		AdmissionPolicies: verify.Fetched[[]admissionv1.ValidatingAdmissionPolicy]{Value: []admissionv1.ValidatingAdmissionPolicy{verifytest.GrantsPolicy()}},
		Namespaces:        verify.Fetched[[]corev1.Namespace]{Value: []corev1.Namespace{verifytest.Namespace(runtimes)}},
		Accounts:          verify.Fetched[[]verify.Account]{Value: []verify.Account{runtimeAccount}},
		Automount:         map[verify.Account]verify.Fetched[*bool]{runtimeAccount: {Value: ptr.To(false)}},
		Allowed:           map[verify.Permission]verify.Fetched[bool]{},
	}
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
		may(runtimeAccount, verb, podMounts, "", runtimes, false)(&f)
	}
	enableImages(&f)
	f.PolicyCRD.Value = f.CRD.Value.DeepCopy()
	f.AdmissionPolicies.Value = append(f.AdmissionPolicies.Value, authorsPolicy("installer"))
	return f
}
