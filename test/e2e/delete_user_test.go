package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/test/node"
)

// These are steps of TestJupyterHubServersGetTheirFolders. test/teams has the other names and owners.

const deleteUserPage = "docs/operations/delete.md"

// callHub sends a request to the hub as its administrator.
func callHub(t *testing.T, r reader, method, path string) {
	t.Helper()
	r.do(t, fmt.Sprintf(`curl -fsS --retry 30 --retry-delay 2 --retry-all-errors -H "Authorization: token token-of-test" -X %s localhost:8080/hub/api/%s`, method, path))
}

// logIn creates a user in the hub, and returns the Pod of their server once it runs.
func logIn(t *testing.T, w *world, r reader, name string) *corev1.Pod {
	t.Helper()
	callHub(t, r, "POST", "users/"+url.PathEscape(name))
	return startServer(t, w, r, name)
}

func startServer(t *testing.T, w *world, r reader, name string) (p *corev1.Pod) {
	t.Helper()
	callHub(t, r, "POST", "users/"+url.PathEscape(name)+"/server")
	must(t, node.Until(within(t, 5*time.Minute), "the server of "+name, func(ctx context.Context) error {
		pods, err := w.api.CoreV1().Pods("jhub").List(ctx, metav1.ListOptions{FieldSelector: "status.phase=Running"})
		if err != nil {
			return err
		}
		i := slices.IndexFunc(pods.Items, func(p corev1.Pod) bool { return p.Annotations["hub.jupyter.org/username"] == name })
		if i < 0 {
			return errors.New("it does not run")
		}
		p = &pods.Items[i]
		return nil
	}))
	return p
}

// deleteHubUser follows the page as the administrator of a hub, and returns what its commands print. It leaves a new
// account with the name.
func deleteHubUser(t *testing.T, r reader, name string) string {
	t.Helper()
	callHub(t, r, "DELETE", "users/"+url.PathEscape(name))
	r.env = append(slices.Clone(r.env), "USER_NAME="+name)
	const withoutHub = 1 // the block that names the folder in the other way
	out := r.do(t, strings.Join(slices.Delete(commandBlocks(t, deleteUserPage, "Delete a user"), withoutHub, withoutHub+1), ""))
	t.Logf("%s:\n%s", deleteUserPage, out)

	callHub(t, r, "POST", "users/"+url.PathEscape(name))
	const spawn = `api=localhost:8080/hub/api/users/%s; auth="Authorization: token token-of-test"
		curl -sS -H "$auth" -X POST $api/server; curl -sS -m 60 -H "$auth" $api/server/progress`
	refusal := r.do(t, fmt.Sprintf(spawn, url.PathEscape(name)))
	group := regexp.MustCompile(`deleted-user-[\w-]+`).FindString(refusal)
	if group == "" {
		t.Fatalf("a new account with the name got: %s", refusal)
	}
	callHub(t, r, "DELETE", "groups/"+group)
	return out
}

func deletedUserLeavesNoHome(t *testing.T, w *world, r reader) {
	defer startHub(t, r)()
	// The hub escapes this name, and the other user's name and folder start with the same letters.
	const name = "rosa@example.org"
	other := logIn(t, w, r, "rosa")
	w.in(t, other, "sh", "-c", "echo hers >~/diary")
	p := logIn(t, w, r, name)
	w.in(t, p, "sh", "-c", "set -e; cd; echo private >diary; busybox ln -s ../rosa link; busybox mkdir -p locked/in; busybox chmod 0 locked")

	wantMatch(t, deleteHubUser(t, r, name), `deleted home/users/rosa-example-org--\w+`)
	if _, err := os.Lstat(w.Path("/srv/shared/home/users", p.Labels["node-mounts/home"])); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the home folder: %v", err)
	}
	w.refused(t, startServer(t, w, r, name), "cat", "/home/jovyan/diary")
	wantMatch(t, w.in(t, other, "cat", "/home/jovyan/diary"), "hers")
	r.do(t, "kubectl delete pods -n jhub --all --grace-period=1")
}

func deletedUserLeavesNoWorkspace(t *testing.T, w *world, r reader) {
	defer startHub(t, r)()
	w.in(t, logIn(t, w, r, "emm"), "sh", "-c", "echo private >~/diary")
	// Her second workspace has been deleted, and its files are retained.
	callHub(t, r, "POST", "users/emm/servers/old")
	old := w.server(t, "emm", "old")
	w.in(t, old, "sh", "-c", "echo private >~/diary")
	callHub(t, r, "DELETE", "users/emm/servers/old")
	r.do(t, "kubectl wait --for=delete pod/"+old.Name+" -n jhub --timeout=5m && kubectl delete workspace "+objectname.Prefix("jupyterhub", "emm")+old.Name+" -n jhub")

	wantMatch(t, deleteHubUser(t, r, "emm"), `Workspace +jupyter-emm `, `RetainedData .*`+old.Name)
	if left := r.do(t, "kubectl get workspaces,retaineddata -n jhub -o name"); left != "workspace.mounts.datalayer.io/"+objectname.Prefix("jupyterhub", "emmy")+"jupyter-emmy\n" {
		t.Errorf("the namespace has\n%s", left)
	}
	w.refused(t, startServer(t, w, r, "emm"), "cat", "/home/jovyan/diary")
	callHub(t, r, "POST", "users/emm/servers/old")
	w.refused(t, w.server(t, "emm", "old"), "cat", "/home/jovyan/diary")
	wantMatch(t, w.in(t, logIn(t, w, r, "emmy"), "cat", "/home/jovyan/thesis.ipynb"), "Chapter one")
	r.do(t, "kubectl delete pods -n jhub --all --grace-period=1")
}
