package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/soak"
)

// fields are those of an object.
type fields = map[string]any

// resources are where the API has each kind.
var resources = map[string][2]string{
	"Sandbox":         {"agents.x-k8s.io/v1beta1", "sandboxes"},
	"SandboxTemplate": {"extensions.agents.x-k8s.io/v1beta1", "sandboxtemplates"},
	"SandboxWarmPool": {"extensions.agents.x-k8s.io/v1beta1", "sandboxwarmpools"},
	"SandboxClaim":    {"extensions.agents.x-k8s.io/v1beta1", "sandboxclaims"},
	"MountBinding":    {"mounts.datalayer.io/v1alpha1", "mountbindings"},
}

func at(kind string) string {
	return "/apis/" + resources[kind][0] + "/namespaces/" + runtimes + "/" + resources[kind][1]
}

// make makes an object, as kubectl does once it has started.
func (w *world) make(t *testing.T, kind, name string, spec fields) {
	t.Helper()
	body, err := json.Marshal(fields{"apiVersion": resources[kind][0], "kind": kind, "metadata": fields{"name": name}, "spec": spec})
	must(t, err)
	must(t, w.api.CoreV1().RESTClient().Post().AbsPath(at(kind)).SetHeader("Content-Type", "application/json").Body(body).Do(within(t, time.Minute)).Error())
}

func (w *world) unmake(t *testing.T, kind, name string) {
	t.Helper()
	must(t, w.api.CoreV1().RESTClient().Delete().AbsPath(at(kind), name).Do(within(t, time.Minute)).Error())
}

// pool has a warm pool of sandboxes that wait for a home.
func (w *world) pool(t *testing.T, size int) {
	t.Helper()
	p := pooled(t, "", func(r *client.Runtime) {
		withWait(r)
		r.StartAfter, r.Command = []string{"home"}, watching(inPod+"/home")
	})
	name := fmt.Sprint("homes-", size)
	w.make(t, "SandboxTemplate", name, fields{"podTemplate": fields{"metadata": fields{"labels": p.Labels}, "spec": p.Spec}})
	w.make(t, "SandboxWarmPool", name, fields{"replicas": size, "sandboxTemplateRef": fields{"name": name}, "updateStrategy": fields{"type": "Recreate"}})
}

// warmUp waits until the pool is full.
func (w *world) warmUp(t *testing.T, name string, size int) {
	t.Helper()
	must(t, node.Until(within(t, 10*time.Minute), "a warm pool", func(ctx context.Context) error {
		text, err := w.api.CoreV1().RESTClient().Get().AbsPath(at("SandboxWarmPool"), name).Do(ctx).Raw()
		if err != nil {
			return err
		}
		var pool struct{ Status struct{ ReadyReplicas int } }
		if err := json.Unmarshal(text, &pool); err != nil || pool.Status.ReadyReplicas >= size {
			return err
		}
		return fmt.Errorf("%d of %d are ready", pool.Status.ReadyReplicas, size)
	}))
}

// watching returns the command for both new and warm Pods. The command reads the file in the folder as soon as it can,
// and leaves one of its own there, whose time is the kernel's, so the test does not have to poll. Then it prints what
// it has seen.
func watching(folder string) []string {
	return []string{"sh", "-c", `until read line <` + folder + `/file; do usleep 1000; done 2>/dev/null; : >` + folder + `/seen
echo $line $(hostname) $(ls ` + folder + `/..) >>` + folder + `/who; exec tenant wait`}
}

// folder makes one with a file that the Pods' user may write beside.
func (w *world) folder(t *testing.T, name string) string {
	t.Helper()
	dir := w.claim("home/users", name)
	must(t, os.MkdirAll(dir, 0o755))
	must(t, os.WriteFile(path.Join(dir, "file"), []byte(name+"\n"), 0o644))
	must(t, os.Chown(dir, client.DefaultUser, client.DefaultGroup))
	return dir
}

// claimHome asks for a sandbox of a pool, with a home folder.
func (w *world) claimHome(t *testing.T, pool int, name string) {
	t.Helper()
	w.make(t, "SandboxClaim", name, fields{"warmPoolRef": fields{"name": fmt.Sprint("homes-", pool)}})
	w.make(t, "MountBinding", name, fields{"pods": fields{"sandboxClaim": name}, "mounts": []fields{{"target": "home", "home": fields{"path": "home/users/" + name}}}})
}

// manyAtOnce has many people come at once, and both controllers killed meanwhile.
func manyAtOnce(t *testing.T, w *world) {
	w.agentSandbox(t)
	size := soak.Size(4, min(100, w.room(t)))
	w.pool(t, size)
	people := make([]string, size)
	for i := range people {
		people[i] = fmt.Sprintf("person-%d", i)
		w.folder(t, people[i])
	}
	w.warmUp(t, fmt.Sprint("homes-", size), size)
	begin := time.Now()
	for _, name := range people {
		w.claimHome(t, size, name)
	}
	for namespace, label := range map[string]string{system: "app.kubernetes.io/component=controller", "agent-sandbox-system": "app=agent-sandbox-controller"} {
		now := int64(0)
		must(t, w.api.CoreV1().Pods(namespace).DeleteCollection(within(t, time.Minute), metav1.DeleteOptions{GracePeriodSeconds: &now}, metav1.ListOptions{LabelSelector: label}))
	}
	for _, name := range people {
		must(t, node.Until(within(t, 5*time.Minute), "the home of "+name, func(ctx context.Context) error {
			text, err := w.api.CoreV1().RESTClient().Get().AbsPath(at("SandboxClaim"), name).Do(ctx).Raw()
			if err != nil {
				return err
			}
			var claim struct {
				Status struct{ Sandbox struct{ Name string } }
			}
			must(t, json.Unmarshal(text, &claim))
			who, err := os.ReadFile(w.claim("home/users", name, "who"))
			if want := fmt.Sprintf("%s %s home\n", name, claim.Status.Sandbox.Name); err == nil && string(who) != want {
				err = fmt.Errorf("it was read by %q, want %q", who, want)
			}
			return err
		}))
	}
	t.Logf("%d claims have their homes after %s", size, time.Since(begin).Round(time.Millisecond))
}
