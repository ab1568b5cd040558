package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/bench/results"
	"github.com/datalayer/node-mounts/test/node"
)

// fields are those of an object.
type fields = map[string]any

// resources are where the API has each kind.
var resources = map[string][2]string{
	"Sandbox":         {"agents.x-k8s.io/v1beta1", "sandboxes"},
	"SandboxTemplate": {"extensions.agents.x-k8s.io/v1beta1", "sandboxtemplates"},
	"SandboxWarmPool": {"extensions.agents.x-k8s.io/v1beta1", "sandboxwarmpools"},
	"SandboxClaim":    {"extensions.agents.x-k8s.io/v1beta1", "sandboxclaims"},
	"PodMounts":       {"mounts.datalayer.io/v1alpha1", "podmounts"},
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
func (w *world) warmUp(t *testing.T, size int) {
	t.Helper()
	must(t, node.Until(within(t, 10*time.Minute), "a warm pool", func(ctx context.Context) error {
		text, err := w.api.CoreV1().RESTClient().Get().AbsPath(at("SandboxWarmPool"), fmt.Sprint("homes-", size)).Do(ctx).Raw()
		if err != nil {
			return err
		}
		var pool struct{ Status struct{ ReadyReplicas int } }
		if err := json.Unmarshal(text, &pool); err != nil || pool.Status.ReadyReplicas < size {
			return fmt.Errorf("%d are ready, %w", pool.Status.ReadyReplicas, err)
		}
		return nil
	}))
}

// claimHome asks for a sandbox of a pool, with a home folder.
func (w *world) claimHome(t *testing.T, pool int, name string) {
	t.Helper()
	w.make(t, "SandboxClaim", name, fields{"warmPoolRef": fields{"name": fmt.Sprint("homes-", pool)}})
	w.make(t, "PodMounts", name, fields{"pods": fields{"sandboxClaim": name}, "mounts": []fields{{"source": "home/users/" + name, "target": "home"}}})
}

func claimsWithHomes(t *testing.T, w *world, r *report) {
	w.agentSandbox(t)
	t.Run("sooner than a new sandbox", func(t *testing.T) { soonerThanNew(t, w, r) })
	t.Run("many at once", func(t *testing.T) { manyAtOnce(t, w) })
}

// soonerThanNew measures, in turns, how long a person waits for a sandbox with their home.
func soonerThanNew(t *testing.T, w *world, r *report) {
	turns := scaled(1, 10)
	if os.Getenv("NODE_MOUNTS_SOAK") != "" {
		turns = 100
	}
	const size = 2
	w.pool(t, size)
	var cold, claimed, started, status, ready, lag []time.Duration
	for turn := range turns {
		name := fmt.Sprintf("new-%d", turn)
		dir, p := w.folder(t, name), pooled(t, name, func(r *client.Runtime) { r.Command = watching(inPod + "/home") })
		withVolume(p, name, inPod+"/home")
		w.warmUp(t, size)
		begin := time.Now()
		w.make(t, "Sandbox", name, fields{"podTemplate": fields{"spec": p.Spec}})
		cold = append(cold, seen(t, dir, begin))
		w.unmake(t, "Sandbox", name)
		must(t, w.WaitDeleted(within(t, time.Minute), runtimes, name))

		name = fmt.Sprintf("warm-%d", turn)
		dir = w.folder(t, name)
		claimReady := w.firstSeen(t, "SandboxClaim", isReady)
		statusWritten := w.firstSeen(t, "Pod", func(p *unstructured.Unstructured) bool {
			annotations, names := p.GetAnnotations(), grant.NamesFor("")
			return strings.Contains(annotations[names.Mounts], `/`+name+`"`) && annotations[names.Ready] != ""
		})
		mountsReady := w.firstSeen(t, "PodMounts", isReady)
		begin = time.Now()
		w.claimHome(t, size, name)
		started, claimed = append(started, seen(t, dir, begin)), append(claimed, claimReady().Sub(begin))
		status, ready = append(status, statusWritten().Sub(begin)), append(ready, mountsReady().Sub(begin))
		lag = append(lag, ready[turn]-status[turn])
		w.unmake(t, "SandboxClaim", name)
		w.unmake(t, "PodMounts", name)
	}
	w.unmake(t, "SandboxWarmPool", fmt.Sprint("homes-", size))
	t.Logf("cold %v, claim ready %v, started %v, status %v, PodMounts ready %v", cold, claimed, started, status, ready)
	r.printf(`
### A claim of agent-sandbox with a home folder

From the request that creates a SandboxClaim, followed by its PodMounts. The warm Pod's application waits in
%[1]snode-mounts-sandbox exec%[1]s. Meanwhile the pool creates its next Pod, on the same cores. Milliseconds, of %[2]d turns.
`, "`", turns)
	r.compare("Until an application in agent-sandbox has its home folder",
		results.Took("new Sandbox", quantile(cold, 0.5)), results.Took("claim and PodMounts", quantile(started, 0.5)))
	r.table("Until", "p50", "p99")
	for _, row := range []struct {
		name  string
		times []time.Duration
	}{
		{"the claim alone is Ready", claimed},
		{"the application's first instruction, in its home folder", started},
		{"the agent's status", status},
		{"the PodMounts is Ready", ready},
		{"of that, after the agent's status (target: 50)", lag},
		{"*for comparison:* a cold Sandbox with the folder as its volume reads it", cold},
	} {
		r.row(row.name, quantile(row.times, 0.5).Milliseconds(), quantile(row.times, 0.99).Milliseconds())
	}
}

// isReady reports whether an object has the condition Ready.
func isReady(o *unstructured.Unstructured) bool {
	conditions, _, _ := unstructured.NestedSlice(o.Object, "status", "conditions")
	return slices.ContainsFunc(conditions, func(c any) bool { return c.(fields)["type"] == "Ready" && c.(fields)["status"] == "True" })
}

// firstSeen starts to watch a kind. The result waits for the first change that matches, and returns when
// it arrived.
func (w *world) firstSeen(t *testing.T, kind string, matches func(*unstructured.Unstructured) bool) func() time.Time {
	t.Helper()
	resource := schema.GroupVersionResource{Version: "v1", Resource: "pods"}
	if group, version, found := strings.Cut(resources[kind][0], "/"); found {
		resource = schema.GroupVersionResource{Group: group, Version: version, Resource: resources[kind][1]}
	}
	objects, ctx := dynamic.NewForConfigOrDie(w.Config()).Resource(resource).Namespace(runtimes), within(t, time.Minute)
	existing, err := objects.List(ctx, metav1.ListOptions{})
	must(t, err)
	changes, err := objects.Watch(ctx, metav1.ListOptions{ResourceVersion: existing.GetResourceVersion()})
	must(t, err)
	at := make(chan time.Time, 1)
	go func() {
		defer close(at)
		defer changes.Stop()
		for e := range changes.ResultChan() {
			if o, ok := e.Object.(*unstructured.Unstructured); ok && matches(o) {
				at <- time.Now()
				return
			}
		}
	}()
	return func() time.Time {
		t.Helper()
		arrived, ok := <-at
		if !ok {
			t.Fatalf("no %s has matched", kind)
		}
		return arrived
	}
}

func quantile(all []time.Duration, of float64) time.Duration {
	sorted := slices.Sorted(slices.Values(all))
	return sorted[min(int(of*float64(len(sorted))), len(sorted)-1)]
}

// manyAtOnce has many people come at once, and both controllers killed meanwhile.
func manyAtOnce(t *testing.T, w *world) {
	size := scaled(4, 20)
	if os.Getenv("NODE_MOUNTS_SOAK") != "" {
		size = min(100, w.room(t))
	}
	w.pool(t, size)
	people := make([]string, size)
	for i := range people {
		people[i] = fmt.Sprintf("person-%d", i)
		w.folder(t, people[i])
	}
	w.warmUp(t, size)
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
