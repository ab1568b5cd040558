package e2e_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/node"
)

// kubeSpawnerEnv is a folder: a Python environment with the KubeSpawner of JupyterHub.
const kubeSpawnerEnv = "NODE_MOUNTS_KUBESPAWNER"

// jupyterEnv is the archive of jupyterImage.
const jupyterEnv, jupyterImage = "NODE_MOUNTS_JUPYTER", "docker.io/datalayer/node-mounts-jupyter:test"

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

// TestJupyterHubServersGetHomeFolders follows docs/tasks/jupyterhub.md. The real KubeSpawner starts
// a real Jupyter server from the page's values.
func TestJupyterHubServersGetHomeFolders(t *testing.T) {
	n := startNode(t, nil)
	tag(t, n, importAgent(t, n), releasedImage)
	tag(t, n, sandboxImage, "docker.io/library/busybox:1.37")
	must(t, n.Import(within(t, 2*time.Minute), os.Getenv(jupyterEnv)))
	provision(t, n)
	w := &world{Node: n, api: n.Client()}
	w.offerGVisor(t)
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
	spawn := func(user string, uid int, class string) *corev1.Pod {
		t.Helper()
		do(fmt.Sprintf(`KUBECONFIG=hub "$%s/bin/python" "$REPOSITORY/test/e2e/testdata/spawn.py" values.yaml %s %s %d %s`, kubeSpawnerEnv, jupyterImage, user, uid, class))
		p, err := n.Client().CoreV1().Pods("jhub").Get(t.Context(), "jupyter-"+user, metav1.GetOptions{})
		must(t, err)
		return p
	}
	type server struct {
		user, class string
		uid         int
	}
	servers := []server{{"ada", "", 1000}, {"grace", gvisor, 2000}}
	if os.Getenv("NODE_MOUNTS_SOAK") != "" {
		servers = append(servers, server{"joan", gvisor, 1000}, server{"mary", "", 2000})
	}
	for _, s := range servers {
		p := spawn(s.user, s.uid, s.class)
		const firstProcess = `readlink /proc/1/cwd; tr '\0' '\n' </proc/1/environ; echo "[user]" >~/.gitconfig`
		if got := w.in(t, p, "sh", "-c", firstProcess); !strings.HasPrefix(got, "/home/jovyan\n") || !strings.Contains(got, "\nHOME=/home/jovyan\n") {
			t.Errorf("the first process of %s has %s", p.Name, got)
		}
		contents(t, p, http.MethodPut, "thesis.ipynb", notebook, http.StatusCreated)
		w.remove(t, p)

		p = spawn(s.user, s.uid, s.class)
		if got := contents(t, p, http.MethodGet, "thesis.ipynb", "", http.StatusOK); !strings.Contains(got, "Chapter one") {
			t.Errorf("after a restart, the notebook of %s is %s", s.user, got)
		}
		if got := w.in(t, p, "sh", "-c", "cat ~/.gitconfig"); got != "[user]\n" {
			t.Errorf("after a restart, the dotfile of %s is %q", s.user, got)
		}
		contents(t, p, http.MethodGet, "datasets/penguins/name", "", http.StatusOK)
		for _, name := range []string{".", "thesis.ipynb"} {
			var st syscall.Stat_t
			if err := syscall.Stat(n.Path("/srv/shared/home/users", s.user, name), &st); err != nil || int(st.Uid) != s.uid {
				t.Errorf("on the claim, %s of %s belongs to %d, %v", name, s.user, st.Uid, err)
			}
		}
		if s.user == "ada" {
			r.follow(t, jupyterHubPage, "4. Mount another folder into a server that runs")
			contents(t, p, http.MethodGet, "datasets/taxis/name", "", http.StatusOK)
		}
	}
}

const notebook = `{"type": "notebook", "content": {"nbformat": 4, "nbformat_minor": 4, "metadata": {},
	"cells": [{"cell_type": "markdown", "metadata": {}, "source": "Chapter one"}]}}`

// contents repeats a request to a server's contents API until it has the status, and returns the response.
func contents(t *testing.T, p *corev1.Pod, method, file, body string, status int) (response string) {
	t.Helper()
	direct := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	url := "http://" + p.Status.PodIP + ":8888/api/contents/" + file + "?token=test"
	must(t, node.Until(within(t, 2*time.Minute), method+" "+file+" in "+p.Name, func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
		must(t, err)
		got, err := direct.Do(request)
		if err != nil {
			return err
		}
		defer got.Body.Close()
		text, err := io.ReadAll(got.Body)
		if response = string(text); err == nil && got.StatusCode != status {
			err = fmt.Errorf("%s: %s", got.Status, text)
		}
		return err
	}))
	return response
}
