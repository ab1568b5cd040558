package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// kubeSpawnerEnv is a folder: a Python environment with the KubeSpawner of JupyterHub.
const kubeSpawnerEnv = "NODE_MOUNTS_KUBESPAWNER"

const jupyterHubPage = "docs/tasks/jupyterhub.md"

// cluster has what the page starts with: the claim, and the hub's service account with the
// rights that Zero to JupyterHub gives it. The file hub is its kubeconfig.
const cluster = `
kubectl apply -f "$REPOSITORY/docs/first-mount.yaml"
kubectl create namespace jhub
kubectl create serviceaccount hub -n jhub
kubectl create role hub -n jhub --verb=get,watch,list,create,delete --resource=pods,persistentvolumeclaims,secrets,services,events
kubectl create rolebinding hub -n jhub --role=hub --serviceaccount=jhub:hub
token=$(kubectl create token hub -n jhub)
cp "$KUBECONFIG" hub
kubectl config --kubeconfig=hub set-credentials hub --token="$token"
kubectl config --kubeconfig=hub set-context --current --user=hub
`

// TestJupyterHubServersGetHomeFolders follows docs/tasks/jupyterhub.md. The real KubeSpawner makes
// the server of the page's values.
func TestJupyterHubServersGetHomeFolders(t *testing.T) {
	n := startNode(t, nil)
	tag(t, n, importAgent(t, n), releasedImage)
	tag(t, n, sandboxImage, "docker.io/library/busybox:1.37")
	provision(t, n)
	w := &world{Node: n}
	r := reader{dir: t.TempDir(), kubeconfig: n.Kubeconfig()}
	do := func(script string) {
		t.Helper()
		if out, err := r.run(t, script, ""); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	text, err := os.ReadFile(filepath.Join("../..", jupyterHubPage))
	must(t, err)
	shown := strings.Split(string(text), "\n```yaml\n")[1:]
	for i, name := range []string{"values.yaml", "homes.yaml"} {
		block, _, _ := strings.Cut(shown[i], "\n```")
		must(t, os.WriteFile(filepath.Join(r.dir, name), []byte(block), 0o600))
	}
	for _, dir := range []string{"datasets/penguins", "datasets/taxis"} {
		must(t, os.MkdirAll(n.Path("/srv/shared", dir), 0o755))
		must(t, os.WriteFile(n.Path("/srv/shared", dir, "name"), []byte(dir+"\n"), 0o644))
	}

	do(cluster)
	r.follow(t, jupyterHubPage, "1. Install the agents")
	r.follow(t, jupyterHubPage, "3. Mount a home and a dataset into every server")
	do(`KUBECONFIG=hub "$` + kubeSpawnerEnv + `/bin/python" "$REPOSITORY/test/e2e/testdata/spawn.py" values.yaml ` + sandboxImage + ` ada`)
	do("kubectl wait -n jhub --for=condition=Ready --timeout=60s podmounts/homes")
	ada, err := n.Client().CoreV1().Pods("jhub").Get(t.Context(), "jupyter-ada", metav1.GetOptions{})
	must(t, err)
	if got := w.in(t, ada, "sh", "-c", "cd "+inPod+" && echo hello >home/notes && cat penguins/name"); got != "datasets/penguins\n" {
		t.Errorf("the server reads %q", got)
	}
	if got, err := os.ReadFile(n.Path("/srv/shared/home/users/ada/notes")); string(got) != "hello\n" {
		t.Errorf("Ada's home has %q, %v", got, err)
	}

	r.follow(t, jupyterHubPage, "4. Mount another folder into a server that runs")
	if got := w.in(t, ada, "cat", inPod+"/taxis/name"); got != "datasets/taxis\n" {
		t.Errorf("the server reads %q", got)
	}
}
