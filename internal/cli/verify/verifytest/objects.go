// Package verifytest provides a cluster that passes every check of verify: as single objects for a
// test to modify, and as a whole in an API server.
package verifytest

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
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// Namespaces of the cluster.
const (
	AgentNamespace    = "datalayer-system"
	OperatorNamespace = "datalayer-api"
	RuntimesNamespace = verify.DefaultNamespace
)

// AgentAccount returns the agents' service account.
func AgentAccount() verify.Account {
	return verify.Account{Namespace: AgentNamespace, Name: "datalayer-node-mounts"}
}

// RuntimeAccount returns the runtimes' service account.
func RuntimeAccount() verify.Account {
	return verify.Account{Namespace: RuntimesNamespace, Name: verify.DefaultRuntimeAccount}
}

// View returns an agent's view of a healthy node.
func View(node string) *nodeview.Node {
	return &nodeview.Node{
		Node: node, Namespaces: []string{RuntimesNamespace}, Version: "v1.2.3", Ready: true, KubeletDir: "/var/lib/kubelet",
		Root: nodeview.DefaultRoot, VolumeName: grant.DefaultVolumeName,
		Facts: nodeview.Facts{
			Kernel: "6.8.0-1057-aws", MountSetattr: true, KubeletPropagation: nodeview.Shared, RootPropagation: nodeview.Shared, KubeletFound: true,
			SharedVolume: nodeview.SharedVolume{
				Path: nodeview.DefaultSharedRoot, Mounted: true, Filesystem: "nfs4", Backing: nodeview.BackedByKernel, Responsive: true,
				Bytes: nodeview.Capacity{Total: 1 << 40, Free: 1 << 39}, Inodes: nodeview.Capacity{Total: 1_000_000, Free: 900_000},
			},
		},
		Serves:      []grant.Kind{grant.KindPlain, grant.KindHome, grant.KindSharedFolder, grant.KindBucket, grant.KindEmpty},
		CopyOnWrite: &nodeview.CopyOnWrite{Budget: 64 << 30, Used: 4 << 30},
		Supervisor:  &nodeview.Supervisor{Reachable: true, Version: "v1.2.3", Instance: "SUPERVISOR", Children: 1},
		Pods:        []nodeview.Pod{{UID: "u", Namespace: RuntimesNamespace, Name: "sandbox", Published: true, Tree: "tmpfs"}},
	}
}

// ClaimVolume returns a volume for the shared volume.
func ClaimVolume(name string) corev1.Volume {
	return corev1.Volume{Name: name, VolumeSource: corev1.VolumeSource{
		PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "datalayer-shared-fs"},
	}}
}

// AgentDaemonSet returns the agents' DaemonSet, ready on two nodes.
func AgentDaemonSet() appsv1.DaemonSet {
	return appsv1.DaemonSet{
		ObjectMeta: metav1.ObjectMeta{Namespace: AgentNamespace, Name: "datalayer-node-mounts", Labels: AgentLabels()},
		Spec: appsv1.DaemonSetSpec{
			Selector: &metav1.LabelSelector{MatchLabels: AgentLabels()},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: AgentLabels(), Annotations: map[string]string{agentconfig.Annotation: "sharedVolume: {claimName: datalayer-shared-fs}"}},
				Spec: corev1.PodSpec{
					ServiceAccountName: "datalayer-node-mounts",
					Volumes:            []corev1.Volume{ClaimVolume("shared")},
					Containers: []corev1.Container{{
						Name: agentclient.Container, Image: "example.org/node-mounts:v1.2.3",
						VolumeMounts: []corev1.VolumeMount{{Name: "shared", MountPath: nodeview.DefaultSharedRoot}},
					}},
				},
			},
		},
		Status: appsv1.DaemonSetStatus{NumberReady: 2, DesiredNumberScheduled: 2, UpdatedNumberScheduled: 2},
	}
}

// OperatorDeployment returns an Operator with the gateway enabled.
func OperatorDeployment() appsv1.Deployment {
	labels := map[string]string{"app": "operator"}
	return appsv1.Deployment{
		ObjectMeta: metav1.ObjectMeta{Namespace: OperatorNamespace, Name: verify.DefaultOperator},
		Spec: appsv1.DeploymentSpec{
			Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: labels},
				Spec: corev1.PodSpec{Containers: []corev1.Container{{
					Name: "operator", Image: "example.org/operator", Env: []corev1.EnvVar{{Name: verify.EnabledVariable, Value: "true"}},
				}}},
			},
		},
	}
}

// ControllerDeployment returns a ready MountBinding controller.
func ControllerDeployment() appsv1.Deployment {
	const name = "datalayer-node-mounts-controller"
	labels := map[string]string{agentclient.NameLabel: agentclient.Name, agentclient.ComponentLabel: "controller"}
	return appsv1.Deployment{
		ObjectMeta: metav1.ObjectMeta{Namespace: AgentNamespace, Name: name, Labels: labels},
		Spec: appsv1.DeploymentSpec{
			Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: labels},
				Spec:       corev1.PodSpec{ServiceAccountName: name, Containers: []corev1.Container{{Name: "controller", Image: "example.org/node-mounts:v1.2.3"}}},
			},
		},
		Status: appsv1.DeploymentStatus{Replicas: 1, ReadyReplicas: 1, UpdatedReplicas: 1},
	}
}

// GrantsPolicy returns the fields that verify reads of the chart's grants policy, with the
// controller as the writer.
func GrantsPolicy() admissionv1.ValidatingAdmissionPolicy {
	return Policy(verify.GrantsPolicy, grant.NamesFor("").Mounts, "system:serviceaccount:"+AgentNamespace+":"+ControllerDeployment().Name)
}

// Policy returns an imitation of a chart policy that lets only one user write a key. It denies
// nothing.
func Policy(component, key, user string) admissionv1.ValidatingAdmissionPolicy {
	return admissionv1.ValidatingAdmissionPolicy{
		ObjectMeta: metav1.ObjectMeta{
			Name: component, Labels: map[string]string{agentclient.NameLabel: agentclient.Name, agentclient.ComponentLabel: component, agentclient.ReleaseNamespaceLabel: AgentNamespace},
			Annotations: map[string]string{
				verify.TrustedUsersAnnotation: `["` + user + `"]`, verify.TrustedGroupsAnnotation: "[]",
			},
		},
		Spec: admissionv1.ValidatingAdmissionPolicySpec{
			MatchConstraints: &admissionv1.MatchResources{
				NamespaceSelector: &metav1.LabelSelector{MatchLabels: map[string]string{corev1.LabelMetadataName: RuntimesNamespace}},
				ResourceRules: []admissionv1.NamedRuleWithOperations{{RuleWithOperations: admissionv1.RuleWithOperations{
					Operations: []admissionv1.OperationType{admissionv1.Create},
					Rule:       admissionv1.Rule{APIGroups: []string{""}, APIVersions: []string{"v1"}, Resources: []string{"pods"}},
				}}},
			},
			Validations: []admissionv1.Validation{{Expression: `"` + key + `" != ""`}},
		},
	}
}

// Namespace returns a namespace. The served one enforces the baseline level of Pod Security.
func Namespace(name string) corev1.Namespace {
	n := corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
	if name == RuntimesNamespace {
		n.Labels = map[string]string{verify.EnforceLabel: "baseline"}
	}
	return n
}

// TokenVolume returns a projected volume with the account's token.
func TokenVolume(name string) corev1.Volume {
	return corev1.Volume{Name: name, VolumeSource: corev1.VolumeSource{Projected: &corev1.ProjectedVolumeSource{
		Sources: []corev1.VolumeProjection{{ServiceAccountToken: &corev1.ServiceAccountTokenProjection{Path: "token"}}},
	}}}
}

// Sandbox returns a correctly configured pooled Pod, in which only the companion has a token.
func Sandbox() corev1.Pod {
	p := corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: RuntimesNamespace, Name: "sandbox", Labels: map[string]string{grant.NamesFor("").Label: "true"}},
		Spec: corev1.PodSpec{
			NodeName: "two", ServiceAccountName: verify.DefaultRuntimeAccount,
			SecurityContext: &corev1.PodSecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}},
			Volumes: []corev1.Volume{
				{Name: grant.DefaultVolumeName, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory}}},
				TokenVolume("token"),
			},
			InitContainers: []corev1.Container{{Name: "block-cloud-metadata", Image: "tools"}},
			Containers: []corev1.Container{
				{Name: "runtime", Image: "sandbox", VolumeMounts: []corev1.VolumeMount{{
					Name: grant.DefaultVolumeName, MountPath: "/mnt/datalayer", MountPropagation: ptr.To(corev1.MountPropagationHostToContainer),
				}}},
				{Name: client.DefaultCompanion, Image: "companion"},
			},
		},
	}
	MountToken(&p.Spec.Containers[1])
	return p
}

// MountToken mounts the volume "token" at the standard path.
func MountToken(c *corev1.Container) {
	c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: "token", MountPath: "/var/run/secrets/kubernetes.io/serviceaccount"})
}

// AgentLabels returns the labels of the agents.
func AgentLabels() map[string]string {
	return map[string]string{agentclient.NameLabel: agentclient.Name, agentclient.ComponentLabel: agentclient.Component}
}
