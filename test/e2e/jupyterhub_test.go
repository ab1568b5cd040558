package e2e_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/s3test"
)

// jupyterEnv is the archive of jupyterImage.
const jupyterEnv, jupyterImage = "NODE_MOUNTS_JUPYTER", "docker.io/datalayer/node-mounts-jupyter:test"

const jupyterHubPage = "docs/tasks/jupyterhub.md"

// weatherBucket is the bucket of that page.
const weatherBucket = "acme-weather"

// cluster has what the page starts with: the claim, and the hub's service account with the
// rights that Zero to JupyterHub gives it.
const cluster = `
kubectl apply -f "$REPOSITORY/docs/first-mount.yaml"
kubectl create namespace jhub
kubectl create serviceaccount hub -n jhub
kubectl create role hub -n jhub --verb=get,watch,list,create,delete --resource=pods,persistentvolumeclaims,secrets,services,events
kubectl create rolebinding hub -n jhub --role=hub --serviceaccount=jhub:hub
`

// TestJupyterHubServersGetTheirFolders follows docs/tasks/jupyterhub.md. The real KubeSpawner starts
// real Jupyter servers from the page's values.
func TestJupyterHubServersGetTheirFolders(t *testing.T) {
	n := startNode(t, nil)
	tag(t, n, importAgent(t, n), releasedImage)
	tag(t, n, sandboxImage, "docker.io/library/busybox:1.37")
	must(t, n.Import(within(t, 2*time.Minute), os.Getenv(jupyterEnv)))
	provision(t, n)
	w := &world{Node: n, api: n.Client()}
	w.offerGVisor(t)
	r := reader{dir: t.TempDir(), kubeconfig: n.Kubeconfig()}
	for i, name := range []string{"values.yaml", "homes.yaml"} {
		must(t, os.WriteFile(filepath.Join(r.dir, name), []byte(codeBlocks(t, jupyterHubPage, "yaml")[i]), 0o600))
	}
	for _, dir := range []string{"datasets/penguins", "datasets/taxis"} {
		must(t, os.MkdirAll(n.Path("/srv/shared", dir), 0o755))
		must(t, os.WriteFile(n.Path("/srv/shared", dir, "name"), []byte(dir+"\n"), 0o644))
	}
	r.do(t, cluster)
	r.saveKubeconfig(t, "jhub", "hub")
	s3Flags := serveWeather(t, w, &r)
	r.do(t, `helm() { command helm "$@" `+s3Flags+"; }\n"+codeBlocks(t, jupyterHubPage, "sh")[0])
	r.follow(t, jupyterHubPage, "2. Let the hub mount group folders")

	t.Run("group folders follow the membership", func(t *testing.T) { groupFoldersFollowMembership(t, w, r) })
	t.Run("homes are on the claim", func(t *testing.T) { homesAreOnTheClaim(t, w, r) })
}

// serveWeather starts an S3 server with the page's bucket, gives r its keys, and returns the flags of `install` for it.
func serveWeather(t *testing.T, w *world, r *reader) string {
	program, _, err := s3test.Build(t.TempDir())
	must(t, err)
	port := freePort(t, w.Address())
	s3 := s3test.Start(t, program, []string{"--listen", net.JoinHostPort(w.Address(), port)}, weatherBucket)
	s3.Put(weatherBucket, "readme.txt", []byte("sunny\n"))
	key := s3.Key()
	r.env = []string{"AWS_ACCESS_KEY_ID=" + key.AccessKeyID, "AWS_SECRET_ACCESS_KEY=" + key.SecretAccessKey}
	return fmt.Sprintf("--set 'kinds.cloudStorage.endpointURL=%s,kinds.cloudStorage.region=%s,kinds.cloudStorage.ports={%s}'", s3.Endpoint, s3.Region, port)
}

func groupFoldersFollowMembership(t *testing.T, w *world, r reader) {
	r.env = []string{"HUB=http://127.0.0.1:" + freePort(t, "127.0.0.1"), "TOKEN=" + rand.Text(), "JUPYTER_IMAGE=" + jupyterImage}
	api := func(method, path, body string) {
		t.Helper()
		r.do(t, fmt.Sprintf(`curl -fsS -H "Authorization: token $TOKEN" -X %s "$HUB/hub/api/%s" -d '%s'`, method, path, body))
	}
	stop := startHub(t, r)
	api("POST", "users", `{"usernames": ["ada", "bob"]}`)
	api("POST", "groups/students", `{"users": ["ada"]}`)
	api("POST", "groups/Lab%207%20%7Buser%7D", `{"users": ["bob"]}`)
	for _, path := range []string{"ada/server", "ada/servers/gpu", "bob/server"} {
		api("POST", "users/"+path, "{}")
	}
	ada, named, bob := w.server(t, "ada", ""), w.server(t, "ada", "gpu"), w.server(t, "bob", "")
	contents(t, ada, http.MethodGet, "groups/students", "", http.StatusOK)
	w.refused(t, ada, "sh", "-c", "echo >~/groups/students/solutions")

	begin := time.Now()
	r.follow(t, jupyterHubPage, "5. Add a user to a group")
	contents(t, ada, http.MethodGet, "groups/climate", "", http.StatusOK)
	t.Logf("the running server had the folder after %s", time.Since(begin).Round(100*time.Millisecond))
	contents(t, ada, http.MethodPut, "groups/climate/plan.ipynb", notebook, http.StatusCreated)
	contents(t, named, http.MethodGet, "groups/climate/plan.ipynb", "", http.StatusOK)
	contents(t, ada, http.MethodGet, "weather/readme.txt", "", http.StatusOK)
	if got := w.in(t, bob, "sh", "-c", "echo /mnt/datalayer/*/*"); !regexp.MustCompile(`^/mnt/datalayer/groups/lab-7-user--\w+\n$`).MatchString(got) {
		t.Errorf("bob has %s", got)
	}

	r.do(t, `curl -fsS "$HUB/hub/login?user=bob&group=optics"`) // manage_groups
	contents(t, bob, http.MethodGet, "groups/optics", "", http.StatusOK)
	api("DELETE", "groups/optics", "")
	contents(t, bob, http.MethodGet, "groups/optics", "", http.StatusNotFound)

	const students = `kubectl get mountbindings -n jhub -o jsonpath='{.items[?(@.spec.mounts[0].target=="groups/students")].metadata.uid}'`
	before := r.do(t, students)
	stop()
	stop = startHub(t, r)
	begin = time.Now()
	r.follow(t, jupyterHubPage, "6. Remove the user")
	for _, p := range []*corev1.Pod{ada, named} {
		contents(t, p, http.MethodGet, "groups/climate/plan.ipynb", "", http.StatusNotFound)
		contents(t, p, http.MethodGet, "weather/readme.txt", "", http.StatusNotFound)
	}
	t.Logf("the running servers lost the folder after %s", time.Since(begin).Round(100*time.Millisecond))
	w.refused(t, ada, "cat", "/mnt/datalayer/groups/climate/plan.ipynb")
	if after := r.do(t, students); after != before || len(strings.Fields(after)) != 2 {
		t.Errorf("the hub's restart changed the objects of another group from %q to %q", before, after)
	}
	r.follow(t, jupyterHubPage, "Mount a dataset into a server that runs")
	contents(t, ada, http.MethodGet, "datasets/taxis/name", "", http.StatusOK)

	stop()
	r.do(t, "kubectl delete pods -n jhub --all && kubectl wait --for=delete mountbindings -n jhub --all --timeout=60s")
}

// startHub runs JupyterHub with the hub's service account until stop kills it. Its database stays.
func startHub(t *testing.T, r reader) (stop func()) {
	t.Helper()
	testdata, err := filepath.Abs("testdata")
	must(t, err)
	var log bytes.Buffer
	hub := exec.CommandContext(t.Context(), filepath.Join(os.Getenv(venvEnv), "bin/python"), "-m", "jupyterhub", "-f", testdata+"/jupyterhub_config.py")
	hub.Dir, hub.Stdout, hub.Stderr = r.dir, &log, &log
	hub.Env = slices.Concat(os.Environ(), r.env, []string{"KUBECONFIG=hub.kubeconfig", "PYTHONPATH=" + testdata})
	must(t, hub.Start())
	stop = sync.OnceFunc(func() {
		_ = hub.Process.Kill()
		_ = hub.Wait()
	})
	t.Cleanup(func() {
		if stop(); t.Failed() {
			t.Logf("the hub's log:\n%s", &log)
		}
	})
	r.do(t, `curl -fs --retry 120 --retry-delay 1 --retry-connrefused "$HUB/hub/api"`)
	return stop
}

// server returns the Pod of a user's server, once it runs.
func (w *world) server(t *testing.T, user, name string) (p *corev1.Pod) {
	t.Helper()
	selector := "hub.jupyter.org/username=" + user + ",hub.jupyter.org/servername=" + name
	must(t, node.Until(within(t, 2*time.Minute), "the server "+selector, func(ctx context.Context) error {
		pods, err := w.api.CoreV1().Pods("jhub").List(ctx, metav1.ListOptions{LabelSelector: selector, FieldSelector: "status.phase=Running"})
		if err != nil || len(pods.Items) == 0 {
			return errors.Join(err, errors.New("it does not run"))
		}
		p = &pods.Items[0]
		return nil
	}))
	return p
}

func homesAreOnTheClaim(t *testing.T, w *world, r reader) {
	r.follow(t, jupyterHubPage, "Keep the homes on the claim too")
	spawn := func(user string, uid int, class string) *corev1.Pod {
		t.Helper()
		r.do(t, fmt.Sprintf(`KUBECONFIG=hub.kubeconfig "$%s/bin/python" "$REPOSITORY/test/e2e/testdata/spawn.py" %s %s %d %s`, venvEnv, jupyterImage, user, uid, class))
		return w.server(t, user, "")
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
			if err := syscall.Stat(w.Path("/srv/shared/home/users", s.user, name), &st); err != nil || int(st.Uid) != s.uid {
				t.Errorf("on the claim, %s of %s belongs to %d, %v", name, s.user, st.Uid, err)
			}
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
