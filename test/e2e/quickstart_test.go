package e2e_test

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
)

// offlineClone copies the repository, and edits the example for a cluster without the internet. A local server stands in
// for github.com, so the chart has to allow and trust it, and another for the model. No command is replaced.
const offlineClone = `
rm charts
tar c -C "$REPOSITORY" --exclude=./{.git,.venv,bin,dist,kubeconfig,fix.patch} --exclude='.*_cache' . | tar x
cd examples/coding-agent
sed -i "s,https://github.com/,https://$GIT_SERVER/," *.*
for variable in GIT_SSL_NO_VERIFY=1 OPENAI_AGENTS_DISABLE_TRACING=1 OPENAI_BASE_URL=$MODEL_SERVER; do
	sed -i "s|^      env:|&\n        - {name: ${variable%=*}, value: '${variable#*=}'}|" service.yaml
done
echo --- >>namespaces.yaml
kubectl create configmap git-ca -n node-mounts-system --from-file=ca.crt="$GIT_SSL_CAINFO" --dry-run=client -o yaml >>namespaces.yaml
echo "kinds: {git: {caConfigMap: git-ca, allow: ['$GIT_SERVER']}}" >>values.yaml
`

// withDocker, followed by a command, runs it with an engine that has the layers of our images.
func withDocker(t *testing.T) string {
	t.Helper()
	assets.Path(t, "docker-layers")
	return `tools/with-docker "$(dpkg --print-architecture)" `
}

// serveExampleRepository returns the address of a server with jpvanhal/inflection.git, and the file of its CA.
func serveExampleRepository(t *testing.T) (address, ca string) {
	root := t.TempDir()
	repo := gitserver.NewRepository(t, root, "jpvanhal/inflection.git")
	repo.Git("--work-tree="+assets.Path(t, "coding-agent", "repository"), "add", "--all")
	// The source release lacks the repository's .gitignore.
	must(t, os.WriteFile(root+"/.gitignore", []byte("*.egg-info/\n__pycache__/\n"), 0o644))
	repo.Git("--work-tree="+root, "add", root+"/.gitignore")
	repo.Git("tag", "0.5.1", repo.Commit("main", repo.Git("write-tree")))
	server := &gitserver.HTTPS{ListenAddr: netip.MustParseAddrPort(node.LabAddress + ":" + ports.Reserve(t))}
	server.Start(t, root)
	must(t, os.WriteFile(root+"/ca.crt", server.CA(), 0o644))
	return server.ListenAddr.String(), root + "/ca.crt"
}

// newQuickstartReader returns a reader with a clone and a registry. The nodes get only the image python:3.11, whose pip
// installs from a directory of wheels. agent-sandbox's manifests come from its source.
func newQuickstartReader(t *testing.T, nodes ...*node.Node) reader {
	downloads := assets.Path(t, "coding-agent")
	for _, n := range nodes {
		importImage(t, n, downloads+"/python.tar")
	}
	startRegistries(t)
	for _, worker := range nodes[1:] {
		forwardRegistry(t, worker, publicRegistryHost)
	}

	gitServer, ca := serveExampleRepository(t)
	root := t.TempDir()
	must(t, os.WriteFile(root+"/agent-sandbox.yaml", []byte(agentSandboxManifest(t)), 0o644))
	r := reader{dir: t.TempDir(), kubeconfig: nodes[0].Kubeconfig(), timeout: 30 * time.Minute, env: []string{
		"REGISTRY=" + publicRegistryHost + "/team", "AGENT_SANDBOX_MANIFEST=" + root + "/agent-sandbox.yaml",
		"GIT_SERVER=" + gitServer, "GIT_SSL_CAINFO=" + ca,
		"MODEL_SERVER=" + startScriptedModel(t), "OPENAI_API_KEY=" + modelKey,
	}}
	r.do(t, offlineClone)
	return r
}

// agentSandboxCommands returns the first block of commands on the coding agent's page that contains text.
func agentSandboxCommands(t *testing.T, text string) string {
	t.Helper()
	return commandsWith(t, agentSandboxPage, text)
}

// commandsWith returns the first block of commands on a page that contains text.
func commandsWith(t *testing.T, page, text string) string {
	t.Helper()
	for _, block := range codeBlocks(t, page, "sh") {
		if strings.Contains(block, text) {
			return block
		}
	}
	t.Fatalf("%s has no commands with %q", page, text)
	return ""
}

// quickstartCommand is the page's command for an existing cluster.
func quickstartCommand(t *testing.T) string {
	t.Helper()
	return withDocker(t) + agentSandboxCommands(t, "make quickstart KUBE_CONTEXT")
}

// quickstart checks that the command prints what the README shows and leaves the kubeconfig alone. It returns the output.
func (r reader) quickstart(t *testing.T) string {
	t.Helper()
	before, err := os.ReadFile(r.kubeconfig)
	must(t, err)
	out := r.do(t, quickstartCommand(t))
	t.Log(out)
	_, shown, _ := strings.Cut(codeBlocks(t, "README.md", "console")[0], "\n...\n")
	if shown == "" || !strings.Contains(out, "\n"+shown+"\n") {
		t.Fatalf("the quickstart does not print what the README shows:\n%s", shown)
	}
	if after, err := os.ReadFile(r.kubeconfig); err != nil || !bytes.Equal(before, after) {
		t.Errorf("the quickstart has changed the kubeconfig (%v)", err)
	}
	const values = `{{range .items}}{{range .data}}{{base64decode .}}{{end}}{{end}}`
	if strings.Contains(r.do(t, "kubectl get secrets -n "+runtimes+" -o go-template='"+values+"'"), "PRIVATE KEY") {
		t.Error("the pool's namespace contains a private key, which every node agent can read")
	}
	return out
}

// wantFailure runs a script that must fail with each of these patterns in its output.
func (r reader) wantFailure(t *testing.T, script string, patterns ...string) {
	t.Helper()
	out, err := r.run(t, script, "")
	if err == nil {
		t.Fatalf("%s has not failed:\n%s", script, out)
	}
	wantMatch(t, out, patterns...)
}

// nameImages gives the images that the node has pulled the names of the manifests, as the quickstart does on kind.
func (r reader) nameImages(t *testing.T, nodes ...*node.Node) {
	t.Helper()
	ours := r.do(t, "kubectl get sandboxtemplate assistants -n "+runtimes+" -o jsonpath='{.spec.podTemplate.spec.initContainers[0].image}'")
	for _, n := range nodes {
		tag(t, n, ours, releasedImage)
		tag(t, n, sandboxImage, "docker.io/library/busybox:1.37")
		forgetPulls(t, n)
	}
}

// forgetPulls makes kubelet treat its images as preloaded, as those of `kind load` are. With the feature
// KubeletEnsureSecretPulledImages, it records each pull, and pulls again if a Pod names the image in another repository.
func forgetPulls(t *testing.T, n *node.Node) {
	t.Helper()
	records := n.Path(filepath.Join(n.KubeletDir(), "image_manager"))
	if _, err := os.Stat(records); errors.Is(err, os.ErrNotExist) {
		return // this kubelet keeps none
	}
	must(t, n.StopComponent(within(t, time.Minute), node.Kubelet)) // it also has them in memory
	must(t, os.RemoveAll(records))
	must(t, n.StartComponent(within(t, time.Minute), node.Kubelet))
}

// quickstartClean checks that the page's command spares a user's volume, leaves no object of ours, and can be repeated.
func (r reader) quickstartClean(t *testing.T) {
	t.Helper()
	clean := agentSandboxCommands(t, "quickstart-clean")
	const addedClaim = `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: thesis, namespace: coding-agent},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}`
	r.wantFailure(t, "kubectl create -f - <<<'"+addedClaim+"'; "+clean, "^error: the namespace coding-agent has a PersistentVolumeClaim")
	t.Log(r.do(t, "kubectl delete pvc thesis -n coding-agent; "+clean))
	objects := r.do(t, "kubectl get namespaces,crds,clusterroles,clusterrolebindings,validatingadmissionpolicies,validatingadmissionpolicybindings -o name")
	for name := range strings.Lines(objects) {
		if strings.Contains(name, "mounts") || strings.Contains(name, "datalayer") || strings.Contains(name, "coding-agent") {
			t.Errorf("it leaves %s", name)
		}
	}
	r.do(t, clean)
}

// wantQuickstartRefused checks that neither command touches an installation that the quickstart has not made.
func (r reader) wantQuickstartRefused(t *testing.T) {
	t.Helper()
	const refusal = "^error: the namespace node-mounts-system exists, and the quickstart has not created it"
	r.wantFailure(t, quickstartCommand(t), refusal)
	r.wantFailure(t, agentSandboxCommands(t, "quickstart-clean"), refusal)
}
