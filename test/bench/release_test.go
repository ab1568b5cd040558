package bench

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-logr/logr"
	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/assets"
)

const (
	releaseNamespace = "node-mounts-system"
	agentAccount     = "datalayer-node-mounts"
	// serviceAccount is that of the service that creates the claims.
	serviceAccount = "service"
)

// sandboxDefinition stands in for a CRD of agent-sandbox. The arguments are the plural, the group and the kind.
const sandboxDefinition = `
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: %[1]s.%[2]s, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: %[2]s
  scope: Namespaced
  names: {plural: %[1]s, kind: %[3]s}
  versions: [{name: v1beta1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
`

// release is an API server with the chart's objects. None of its Pods run.
type release struct {
	b       *testing.B
	config  *rest.Config
	admin   kubernetes.Interface
	objects dynamic.Interface
}

// newRelease takes further values of the chart, as NAME=VALUE.
func newRelease(b *testing.B, values ...string) *release {
	b.Helper()
	log.SetLogger(logr.Discard()) // envtest warns if no logger is set
	config := apiserver.Start(b).Admin
	config.QPS, config.WarningHandler = -1, rest.NoWarnings{}
	c := &release{b: b, config: config, admin: kubernetes.NewForConfigOrDie(config), objects: dynamic.NewForConfigOrDie(config)}
	helm := exec.Command(assets.Path(b, "helm", "bin/helm"), "template", "node-mounts", "../../charts/node-mounts", "-n", releaseNamespace,
		"--kube-version=v1.37.0", "--set", "profile=sandboxes,sharedVolume.claimName=shared,namespaces={"+namespace+"}")
	for _, value := range values {
		helm.Args = append(helm.Args, "--set", value)
	}
	helm.Stderr = os.Stderr
	manifest, err := helm.Output()
	must(b, err)
	for _, r := range []agentsandbox.Resource{agentsandbox.Claims(), agentsandbox.Sandboxes()} {
		manifest = fmt.Appendf(manifest, sandboxDefinition, r.Plural, r.GroupVersionResource().Group, r.Kind)
	}
	kubeconfig, cache := writeKubeconfig(b, config), b.TempDir()
	kubectl := func(input []byte, args string) {
		cmd := exec.Command(assets.Path(b, "kubernetes", "kubectl"), append(strings.Fields(args), "--kubeconfig", kubeconfig, "--cache-dir", cache)...)
		cmd.Stdin = bytes.NewReader(input)
		if out, err := cmd.CombinedOutput(); err != nil {
			b.Fatalf("kubectl %s: %v\n%s", args, err, out)
		}
	}
	kubectl(nil, "create namespace "+namespace)
	kubectl(nil, "create namespace "+releaseNamespace)
	kubectl(manifest, "apply --server-side --force-conflicts --validate=false -f -")
	kubectl(nil, "wait --for=condition=Established crd --all")
	kubectl(nil, "create serviceaccount "+serviceAccount+" -n "+releaseNamespace)
	kubectl([]byte(`{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: delegate},
rules: [{apiGroups: [mounts.datalayer.io], resources: [mountpolicies], verbs: [delegate]}]}`), "create --validate=false -f -")
	account := fmt.Sprintf(" --serviceaccount %s:%s", releaseNamespace, serviceAccount)
	kubectl(nil, "create clusterrolebinding delegate --clusterrole delegate"+account)
	kubectl(nil, "create rolebinding service --clusterrole node-mounts-service -n "+namespace+account)
	return c
}

// configOf returns the configuration of a service account in the release's namespace. Its token is bound to node,
// unless that is nil.
func (c *release) configOf(account string, node *corev1.Node) *rest.Config {
	var request authenticationv1.TokenRequest
	if node != nil {
		request.Spec.BoundObjectRef = &authenticationv1.BoundObjectReference{APIVersion: "v1", Kind: "Node", Name: node.Name, UID: node.UID}
	}
	token, err := c.admin.CoreV1().ServiceAccounts(releaseNamespace).CreateToken(c.b.Context(), account, &request, metav1.CreateOptions{})
	must(c.b, err)
	config := rest.AnonymousClientConfig(c.config)
	config.BearerToken = token.Status.Token
	return config
}

// writeKubeconfig writes a configuration to a file.
func writeKubeconfig(b *testing.B, config *rest.Config) string {
	path := filepath.Join(b.TempDir(), "kubeconfig")
	must(b, clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters:  map[string]*clientcmdapi.Cluster{"bench": {Server: config.Host, CertificateAuthorityData: config.CAData}},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{"bench": {Token: config.BearerToken, ClientCertificateData: config.CertData, ClientKeyData: config.KeyData}},
		Contexts:  map[string]*clientcmdapi.Context{"bench": {Cluster: "bench", AuthInfo: "bench"}}, CurrentContext: "bench",
	}, path))
	return path
}

// startController runs a component with the chart's arguments and service account. flags override those arguments.
func (c *release) startController(path, component string, flags ...string) *process {
	found, err := c.admin.AppsV1().Deployments(releaseNamespace).List(c.b.Context(), metav1.ListOptions{LabelSelector: "app.kubernetes.io/component=" + component})
	must(c.b, err)
	pod := found.Items[0].Spec.Template.Spec
	cmd := exec.Command(path, append(pod.Containers[0].Args, "--leader-elect=false", "--metrics-listen=0", "--health-listen=0")...)
	cmd.Args = append(cmd.Args, flags...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+writeKubeconfig(c.b, c.configOf(pod.ServiceAccountName, nil)))
	return startProcess(c.b, cmd, "Starting workers")
}
