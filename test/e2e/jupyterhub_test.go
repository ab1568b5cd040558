package e2e_test

import (
	"bytes"
	"context"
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

	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/s3test"
	"github.com/datalayer/node-mounts/test/soak"
)

// jupyterImage is in the asset "jupyter".
const jupyterImage = "docker.io/datalayer/node-mounts-jupyter:test"

const jupyterHubPage = "docs/guides/jupyterhub.md"

// weatherBucket is the bucket of that page.
const weatherBucket = "acme-weather"

// hubShell is the reader's shell. It replaces what needs the internet, and gives our chart the test's S3 server. The
// hub itself listens on the port that the page forwards. The variable token outlives a section.
const hubShell = `
git() { mkdir node-mounts && cp -r "$REPOSITORY"/{docs,charts} node-mounts/; }
docker() { :; }
make() { command make -n -C "$REPOSITORY" "$@" >/dev/null; }
kubectl() {
	case "$1 $2" in
	"port-forward "*) ;;
	"exec deploy/hub") shift 6 && "$VENV/bin/python" "$@" ;;
	*) command kubectl "$@" ;;
	esac
}
helm() {
	case "$1 $2" in
	"pull jupyterhub") cp -r "$REPOSITORY/test/e2e/testdata/jupyterhub-chart" jupyterhub ;;
	"install node-mounts") command helm "$@" --set "$S3_VALUES" ;;
	*) command helm "$@" && command helm get values jhub -n jhub -o yaml >values.yaml ;;
	esac
}
[ ! -e token ] || token=$(<token)
trap '[ -z "${token:-}" ] || echo "$token" >token' EXIT
unset BASH_ENV
`

// TestJupyterHubServersGetTheirFolders runs every command of docs/guides/jupyterhub.md, in order, on an empty cluster.
// The real hub and KubeSpawner start real Jupyter servers from the page's values.
//
//soak:only operations
func TestJupyterHubServersGetTheirFolders(t *testing.T) {
	n := startNode(t, nil)
	image := importAgent(t, n)
	tag(t, n, image, "registry.example.org/node-mounts:dev")
	tag(t, n, image, releasedImage)
	importImage(t, n, assets.Path(t, "jupyter", "image.tar"))
	provision(t, n)
	w := &world{Node: n, api: n.Client()}
	w.offerGVisor(t)
	r := reader{dir: t.TempDir(), kubeconfig: n.Kubeconfig()}
	must(t, os.WriteFile(r.dir+"/shell", []byte(hubShell), 0o600))
	r.env = append(serveWeather(t, w), "BASH_ENV="+r.dir+"/shell", "REGISTRY=registry.example.org", "JUPYTER_IMAGE="+jupyterImage)

	r.follow(t, jupyterHubPage, "1. Build two images")
	r.dir = filepath.Join(r.dir, "node-mounts")
	for _, section := range []string{"2. Install Node Mounts", "3. Define what servers may mount", "4. Install the hub"} {
		r.follow(t, jupyterHubPage, section)
	}
	r.saveKubeconfig(t, "jhub", "hub")

	t.Run("group folders follow the membership", func(t *testing.T) { groupFoldersFollowMembership(t, w, r) })
	t.Run("homes are on the shared volume", func(t *testing.T) { homesAreOnTheSharedVolume(t, w, r) })
	t.Run("a deleted user's name gives no home", func(t *testing.T) { deletedUserLeavesNoHome(t, w, r) })
	t.Run("a workspace is the home", func(t *testing.T) {
		r.follow(t, jupyterHubPage, "A workspace as the home")
		homeOutlivesServer(t, w, r, hubUser{"emmy", "", 1000})
		r.do(t, "kubectl get workspace "+objectname.Prefix("jupyterhub", "emmy")+"jupyter-emmy -n jhub")
	})
	t.Run("a deleted user's name gives no workspace", func(t *testing.T) { deletedUserLeavesNoWorkspace(t, w, r) })
	t.Run("users keep their volumes", func(t *testing.T) {
		r.follow(t, jupyterHubPage, "Keep your users' volumes")
		r.do(t, "cp hub.yaml values.yaml")
		p := hubUser{"lise", "", 1000}.spawn(t, w, r)
		r.do(t, "node-mounts grant "+p.Name+" -n jhub --source groups/climate --target groups/climate --wait")
		w.in(t, p, "sh", "-c", "until [ -e ~/groups/climate/plan.ipynb ]; do busybox sleep 0.1; done")
	})
}

// serveWeather starts an S3 server with the page's bucket, and returns the shell's variables for it.
func serveWeather(t *testing.T, w *world) []string {
	port := ports.Reserve(t)
	s3 := s3test.Start(t, []string{"--listen", net.JoinHostPort(w.Address(), port)}, weatherBucket)
	s3.Put(weatherBucket, "readme.txt", []byte("sunny\n"))
	key := s3.Key()
	return []string{
		"AWS_ACCESS_KEY_ID=" + key.AccessKeyID, "AWS_SECRET_ACCESS_KEY=" + key.SecretAccessKey, "AWS_REGION=" + s3.Region,
		fmt.Sprintf("S3_VALUES=kinds.bucket.endpointURL=%s,kinds.bucket.ports={%s}", s3.Endpoint, port),
	}
}

func groupFoldersFollowMembership(t *testing.T, w *world, r reader) {
	api := func(method, path, body string) {
		t.Helper()
		r.do(t, fmt.Sprintf(`curl -fsS -H "Authorization: token token-of-test" -X %s localhost:8080/hub/api/%s -d '%s'`, method, path, body))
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
	contents(t, ada, http.MethodPut, "diary.ipynb", notebook, http.StatusCreated)
	contents(t, named, http.MethodGet, "diary.ipynb", "", http.StatusOK)
	contents(t, bob, http.MethodGet, "diary.ipynb", "", http.StatusNotFound)
	if got := w.in(t, bob, "sh", "-c", "echo /home/groups/*"); !regexp.MustCompile(`^/home/groups/lab-7-user--\w+\n$`).MatchString(got) {
		t.Errorf("bob has %s", got)
	}

	r.do(t, `curl -fsS "localhost:8080/hub/login?user=bob&group=optics"`) // manage_groups
	contents(t, bob, http.MethodGet, "groups/optics", "", http.StatusOK)
	api("DELETE", "groups/optics", "")
	contents(t, bob, http.MethodGet, "groups/optics", "", http.StatusNotFound)

	begin = time.Now()
	r.follow(t, jupyterHubPage, "6. Remove the user")
	for _, p := range []*corev1.Pod{ada, named} { // they share the link, so look at each one's mount too
		contents(t, p, http.MethodGet, "groups/climate/plan.ipynb", "", http.StatusNotFound)
		w.in(t, p, "sh", "-c", "while [ -e /home/groups/climate/plan.ipynb ]; do busybox sleep 0.1; done")
	}
	t.Logf("the running servers lost the folder after %s", time.Since(begin).Round(100*time.Millisecond))

	const students = `kubectl get mountbindings -n jhub -o jsonpath='{.items[?(@.spec.mounts[0].target=="groups/students")].metadata.uid}'`
	before := r.do(t, students)
	api("POST", "groups/climate/users", `{"users": ["bob"]}`)
	contents(t, bob, http.MethodGet, "groups/climate/plan.ipynb", "", http.StatusOK)
	r.follow(t, jupyterHubPage, "Give a group a bucket")
	stop()
	stop = startHub(t, r)
	contents(t, bob, http.MethodGet, "weather/readme.txt", "", http.StatusOK)
	w.refused(t, ada, "cat", "/home/weather/readme.txt")
	api("DELETE", "groups/climate/users", `{"users": ["bob"]}`)
	contents(t, bob, http.MethodGet, "groups/climate/plan.ipynb", "", http.StatusNotFound)
	contents(t, bob, http.MethodGet, "weather/readme.txt", "", http.StatusNotFound)
	w.refused(t, bob, "cat", "/home/groups/climate/plan.ipynb")
	if after := r.do(t, students); after != before || len(strings.Fields(after)) != 2 {
		t.Errorf("the hub's restart changed the objects of another group from %q to %q", before, after)
	}
	r.wantNoWarning(t)

	w.in(t, named, "sh", "-c", "cd ~/groups/students; busybox sleep 3600 >/dev/null 2>&1 &")
	api("DELETE", "groups/students/users", `{"users": ["ada"]}`)
	r.do(t, "kubectl wait --for=delete pod/"+named.Name+" -n jhub --timeout=3m")
	contents(t, ada, http.MethodGet, "diary.ipynb", "", http.StatusOK) // this server did not use the folder

	stop()
	r.do(t, "kubectl delete pods -n jhub --all && kubectl wait --for=delete mountbindings -n jhub -l app.kubernetes.io/managed-by=node-mounts-jupyterhub --timeout=60s")
}

// startHub runs JupyterHub with the hub's service account until stop kills it. Its database stays.
func startHub(t *testing.T, r reader) (stop func()) {
	t.Helper()
	testdata, err := filepath.Abs("testdata")
	must(t, err)
	var log bytes.Buffer
	hub := exec.CommandContext(t.Context(), assets.Path(t, "python-client", "bin/python"), "-m", "jupyterhub", "-f", testdata+"/jupyterhub_config.py")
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
	r.do(t, `curl -fs --retry 120 --retry-delay 1 --retry-connrefused 127.0.0.1:8080/hub/api`)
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

// hubUser is a user whose servers have a runtime class and a user ID.
type hubUser struct {
	name, class string
	uid         int
}

// spawn starts a server with KubeSpawner alone, which saves starting the hub.
func (u hubUser) spawn(t *testing.T, w *world, r reader) *corev1.Pod {
	t.Helper()
	r.do(t, fmt.Sprintf(`KUBECONFIG=hub.kubeconfig "$VENV/bin/python" "$REPOSITORY/test/e2e/testdata/spawn.py" %s %s %d %s`, jupyterImage, u.name, u.uid, u.class))
	return w.server(t, u.name, "")
}

func homeOutlivesServer(t *testing.T, w *world, r reader, u hubUser) {
	p := u.spawn(t, w, r)
	const firstProcess = `readlink /proc/1/cwd; tr '\0' '\n' </proc/1/environ; echo "[user]" >~/.gitconfig`
	if got := w.in(t, p, "sh", "-c", firstProcess); !strings.HasPrefix(got, "/home/jovyan\n") || !strings.Contains(got, "\nHOME=/home/jovyan\n") {
		t.Errorf("the first process of %s has %s", p.Name, got)
	}
	contents(t, p, http.MethodPut, "thesis.ipynb", notebook, http.StatusCreated)
	w.remove(t, p)

	p = u.spawn(t, w, r)
	wantMatch(t, w.in(t, p, "sh", "-c", "cat ~/.gitconfig ~/thesis.ipynb"), `\A\[user\]$`, "Chapter one")
	must(t, w.api.CoreV1().Pods(p.Namespace).Delete(within(t, time.Minute), p.Name, *metav1.NewDeleteOptions(1)))
}

func homesAreOnTheSharedVolume(t *testing.T, w *world, r reader) {
	users := []hubUser{{"grace", gvisor, 2000}, {"ada", "", 1000}, {"joan", gvisor, 1000}, {"mary", "", 2000}}
	for _, u := range users[:soak.Size(1, len(users))] {
		homeOutlivesServer(t, w, r, u)
		for _, name := range []string{".", "thesis.ipynb"} {
			var st syscall.Stat_t
			if err := syscall.Stat(w.Path("/srv/shared/home/users", u.name, name), &st); err != nil || int(st.Uid) != u.uid {
				t.Errorf("on the shared volume, %s of %s belongs to %d, %v", name, u.name, st.Uid, err)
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
	must(t, node.Until(within(t, 5*time.Minute), method+" "+file+" in "+p.Name, func(ctx context.Context) error {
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
