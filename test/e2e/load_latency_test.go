//go:build bench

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

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/bench/results"
	"github.com/datalayer/node-mounts/test/node"
)

// The steps from a claim to its application, as the report names them.
const (
	stepClaimCreated   = "the claim is created"
	stepBindingCreated = "the MountBinding is created"
	stepClaimReady     = "the claim is Ready"
	stepLabelled       = "agent-sandbox has labelled the Pod"
	stepGranted        = "the controller has written the grant"
	stepMounted        = "the agent has mounted"
	stepStatusFile     = "the status file is written"
	stepStarted        = "**the application runs**"
	stepReported       = "the agent's status is in the Pod"
	stepBindingReady   = "the MountBinding is Ready"
)

const (
	guidePoolSize = 2 // the replicas on the agent-sandbox page
	claimTurns    = 15
)

// claimScenario is one way to claim a sandbox, and what its turns have measured.
type claimScenario struct {
	title   string
	user    guideUser
	objects []*unstructured.Unstructured // the claim, and its binding if it has one
	steps   map[string][]time.Duration   // from before the first request
	usage   []apiserver.Usage            // of the binding alone
}

// newClaimScenario creates the user's pool from the agent-sandbox page, without the parts in omit.
func newClaimScenario(t *testing.T, title string, u guideUser, omit ...string) *claimScenario {
	t.Helper()
	block := func(containing string) string {
		text := u.block(t, containing)
		for _, part := range omit {
			text = strings.ReplaceAll(text, part, "")
		}
		return text
	}
	program, err := json.Marshal(watching("/home/agent"))
	must(t, err)
	u.kubectl(t, strings.Replace(block("SandboxWarmPool"), "[sleep, infinity]", string(program), 1), "apply", "-f", "-")
	s := &claimScenario{title: title, user: u, steps: map[string][]time.Duration{}}
	for document := range strings.SplitSeq(withHomeFolder(block("kind: SandboxClaim")), "---\n") {
		o := &unstructured.Unstructured{}
		must(t, yaml.Unmarshal([]byte(document), o))
		s.objects = append(s.objects, o)
	}
	u.w.warmUp(t, s.pool(), guidePoolSize)
	return s
}

func (s *claimScenario) pool() string { return s.user.name + "-applications" }

// turn claims a sandbox, and deletes it again.
func (s *claimScenario) turn(t *testing.T) {
	t.Helper()
	w, name, names := s.user.w, s.user.name, grant.NamesFor("")
	dir := w.folder(t, name)
	must(t, os.RemoveAll(dir+"/seen"))
	claim := w.watchSteps(t, "SandboxClaim", map[string]matcher{stepClaimReady: isReady})
	binding := w.watchSteps(t, "MountBinding", map[string]matcher{stepBindingReady: isReady})
	pod := w.watchSteps(t, "Pod", map[string]matcher{
		stepLabelled: func(p *unstructured.Unstructured) bool { return p.GetLabels()[agentsandbox.ClaimUIDLabel] != "" },
		stepGranted:  func(p *unstructured.Unstructured) bool { return p.GetAnnotations()[names.Mounts] != "" },
		stepReported: func(p *unstructured.Unstructured) bool { return p.GetAnnotations()[names.Ready] != "" },
	})
	defer func() { claim.stop(); binding.stop(); pod.stop() }()

	begin, times := time.Now(), map[string]time.Time{}
	for i, o := range s.objects {
		w.make(t, o.GetKind(), name, o.Object["spec"].(fields))
		times[[]string{stepClaimCreated, stepBindingCreated}[i]] = time.Now()
	}
	claim.await(t, times, stepClaimReady)
	claimed := pod.await(t, times, stepLabelled)
	if len(s.objects) > 1 {
		pod.await(t, times, stepGranted)
		pod.await(t, times, stepReported)
		binding.await(t, times, stepBindingReady)
		times[stepStarted] = begin.Add(seen(t, dir, begin))
		times[stepMounted], times[stepStatusFile] = w.mountTimes(t, claimed)
	}
	for step, at := range times {
		s.steps[step] = append(s.steps[step], at.Sub(begin))
	}
	s.release(t)
}

// awaitRefill waits until the pool has replaced the claimed Pod. The pool's status alone may predate the claim.
func (s *claimScenario) awaitRefill(t *testing.T) (claimed string) {
	t.Helper()
	w := s.user.w
	must(t, node.Until(within(t, time.Minute), "the pool's next Pod", func(ctx context.Context) error {
		pods, err := w.api.CoreV1().Pods(runtimes).List(ctx, metav1.ListOptions{})
		if err != nil {
			return err
		}
		ready := 0
		for _, p := range pods.Items {
			if p.Labels[agentsandbox.ClaimUIDLabel] != "" {
				claimed = p.Name
			} else if strings.HasPrefix(p.Name, s.pool()) && node.Ready(&p) == nil {
				ready++
			}
		}
		if claimed == "" || ready < guidePoolSize {
			return fmt.Errorf("%q is claimed, and %d are ready", claimed, ready)
		}
		return nil
	}))
	w.warmUp(t, s.pool(), guidePoolSize)
	return claimed
}

// release deletes the objects, and waits until the node has nothing left to do.
func (s *claimScenario) release(t *testing.T) {
	t.Helper()
	claimed := s.awaitRefill(t)
	for _, o := range s.objects {
		s.user.w.unmake(t, o.GetKind(), s.user.name)
	}
	must(t, s.user.w.WaitDeleted(within(t, time.Minute), runtimes, claimed))
}

// countWrites creates the binding only once the pool is full again, so that all writes are the binding's.
func (s *claimScenario) countWrites(t *testing.T) {
	t.Helper()
	w, name := s.user.w, s.user.name
	w.make(t, "SandboxClaim", name, s.objects[0].Object["spec"].(fields))
	s.awaitRefill(t)
	before := apiserver.ReadUsage(t, w.api)
	w.make(t, "MountBinding", name, s.objects[1].Object["spec"].(fields))
	s.user.kubectl(t, "", "wait", "--for=condition=Ready", "--timeout=60s", "mountbindings/"+name)
	var usage apiserver.Usage
	must(t, node.Until(within(t, time.Minute), "the agent's Event", func(context.Context) error {
		usage = apiserver.ReadUsage(t, w.api).Since(before)
		if usage.Writes["events"] == 0 {
			return os.ErrNotExist
		}
		return nil
	}))
	s.usage = append(s.usage, usage)
	s.release(t)
}

// mountTimes returns when the agent logged a Pod's last mount, and when it wrote the status file.
func (w *world) mountTimes(t *testing.T, p metav1.Object) (mounted, written time.Time) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "the audit line of a mount", func(context.Context) error {
		for line := range strings.Lines(w.ContainerLogs("driver")) {
			var audit struct {
				Time   time.Time
				Action string
			}
			_, text, _ := strings.Cut(line, " F ") // after containerd's prefix
			if strings.Contains(text, p.GetName()) && json.Unmarshal([]byte(text), &audit) == nil && audit.Action == "mount" {
				mounted = audit.Time
			}
		}
		if mounted.IsZero() {
			return os.ErrNotExist
		}
		return nil
	}))
	info, err := os.Stat(w.Path(w.VolumePath(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: p.GetUID()}}, grant.DefaultVolumeName), statusfile.Name))
	must(t, err)
	return mounted, info.ModTime()
}

// coldSandbox returns how long a new Sandbox with the home folder as its volume takes to read it.
func (w *world) coldSandbox(t *testing.T, name string) time.Duration {
	t.Helper()
	dir, p := w.folder(t, name), pooled(t, name, func(r *client.Runtime) { r.Command = watching(inPod + "/home") })
	withVolume(p, name, inPod+"/home")
	begin := time.Now()
	w.make(t, "Sandbox", name, fields{"podTemplate": fields{"spec": p.Spec}})
	took := seen(t, dir, begin)
	w.unmake(t, "Sandbox", name)
	must(t, w.WaitDeleted(within(t, time.Minute), runtimes, name))
	return took
}

// claimLatency measures, in turns, how long a user of the agent-sandbox page waits for their application.
func TestClaimsAreMeasured(t *testing.T) {
	r := newReport("Claims of agent-sandbox", "make bench BENCH=Claims")
	w := newWorld(t, setup{set: []string{"profile=sandboxes"}})
	w.agentSandbox(t)
	claimLatency(t, w, r)
	waysToGrant(t, w, r)
	r.submit(t, "claims", "A claim of agent-sandbox, on a real node")
}

func claimLatency(t *testing.T, w *world, r *report) {
	tag(t, w.Node, sandboxImage, "docker.io/library/busybox:1.37")
	tag(t, w.Node, agentImage, releasedImage)
	ada, bob := guideUser{w: w, name: "ada"}, guideUser{w: w, name: "bob"}
	if out, err := (reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig()}).run(t, "API_KEY=key\n"+ada.block(t, "API_KEY="), ""); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	withKeys := newClaimScenario(t, "home and keys", ada)
	withHome := newClaimScenario(t, "home", bob, "--env-from=keys,", "- {target: keys, secret: {name: bob-keys}}")
	alone := &claimScenario{title: "claim alone", user: bob, objects: withHome.objects[:1], steps: map[string][]time.Duration{}}
	var cold []time.Duration
	before := apiserver.ReadUsage(t, w.api)
	for turn := range claimTurns {
		for _, s := range []*claimScenario{alone, withHome, withKeys} {
			s.turn(t)
		}
		cold = append(cold, w.coldSandbox(t, fmt.Sprint("new-", turn)))
	}
	timed := apiserver.ReadUsage(t, w.api).Since(before)
	for range 5 {
		withHome.countWrites(t)
		withKeys.countWrites(t)
	}
	w.unmake(t, "SandboxWarmPool", withHome.pool())
	w.unmake(t, "SandboxWarmPool", withKeys.pool())
	r.compare("Until an application in agent-sandbox has its home folder", results.Median("new Sandbox", cold), results.Median("claim and MountBinding", withHome.steps[stepStarted]))
	r.claimSteps(cold, alone, withHome, withKeys)
	r.claimWrites(withHome, withKeys)
	r.printf("\nIn the timed turns, a MountBinding was written %.1f times, including its deletion.\n", float64(timed.Writes["mountbindings"])/float64(2*len(cold)))
}

func (r *report) claimSteps(cold []time.Duration, alone, home, keys *claimScenario) {
	r.printf(`
### From the claim to the application

The pool, the claim and the MountBinding are those of [the guide](../../docs/guides/sandbox-claims.md), with runc and agent-sandbox's
default settings. The clock starts before the request that creates the claim. The MountBinding follows when that
returns, as with %[1]skubectl apply%[1]s. In every column, the pool meanwhile starts its next Pod on the same cores.

A watcher times the changes of objects, and the agent's log the mount. The status file and the application, which reads
a file in its home folder and creates another, have the kernel's file times: up to one tick early.
Milliseconds, the median of %[2]d alternating turns (minimum to maximum).
`, "`", len(cold))
	r.table("Until", alone.title, home.title, keys.title)
	for _, step := range []string{
		stepClaimCreated, stepBindingCreated, stepClaimReady, stepLabelled, stepGranted, stepMounted, stepStatusFile, stepStarted, stepReported, stepBindingReady,
	} {
		cells := []any{step, "", spread(home.steps[step]), spread(keys.steps[step])}
		if times := alone.steps[step]; times != nil {
			cells[1] = spread(times)
		}
		r.row(cells...)
	}
	ratio := func(s *claimScenario) string {
		n := float64(median(s.steps[stepStarted])) / float64(median(alone.steps[stepClaimReady]))
		return fmt.Sprintf("%.2f times: %s", n, met(n <= 2))
	}
	r.row("target: the application runs within 2 times the claim alone being Ready", "", ratio(home), ratio(keys))
	r.printf("\nA new Sandbox with the folder as its volume read the file after %s.\n", spread(cold))
}

func (r *report) claimWrites(home, keys *claimScenario) {
	r.printf(`
### Writes to etcd

From creating a MountBinding for a claim that has its Pod until it is Ready, by the API server's metric
%[1]setcd_requests_total%[1]s. The median of %[2]d turns. Leases are left out. The controller also updates the counts in the
status of a MountPolicy, once in 5 seconds for all of its bindings.
`, "`", len(home.usage))
	r.table("Resource", home.title, keys.title)
	count := func(s *claimScenario, of func(apiserver.Usage) int) int {
		var counts []int
		for _, u := range s.usage {
			counts = append(counts, of(u))
		}
		return median(counts)
	}
	for _, resource := range []string{"mountbindings", "pods", "events", "secrets"} {
		of := func(u apiserver.Usage) int { return u.Writes[resource] }
		r.row(resource, count(home, of), count(keys, of))
	}
	total := func(s *claimScenario) string {
		n := count(s, apiserver.Usage.TotalWrites)
		return fmt.Sprintf("%d: %s", n, met(n <= 5))
	}
	r.row("all resources (target: at most 5)", total(home), total(keys))
}

func met(ok bool) string {
	if ok {
		return "met"
	}
	return "**missed**"
}

// matcher reports whether an object has completed a step.
type matcher func(*unstructured.Unstructured) bool

// isReady reports whether an object has the condition Ready.
func isReady(o *unstructured.Unstructured) bool {
	conditions, _, _ := unstructured.NestedSlice(o.Object, "status", "conditions")
	return slices.ContainsFunc(conditions, func(c any) bool { return c.(fields)["type"] == "Ready" && c.(fields)["status"] == "True" })
}

// arrival is a change of an object, and when a watcher received it.
type arrival struct {
	object *unstructured.Unstructured
	at     time.Time
}

// stepWatch has the first change that completes each step. It is one watch, because each costs the API server time.
type stepWatch struct {
	first map[string]chan arrival
	stop  func()
}

func (w *world) watchSteps(t *testing.T, kind string, steps map[string]matcher) stepWatch {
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
	s := stepWatch{first: map[string]chan arrival{}, stop: changes.Stop}
	for step := range steps {
		s.first[step] = make(chan arrival, 1)
	}
	go func() {
		for e := range changes.ResultChan() {
			for step, matches := range steps {
				if o, ok := e.Object.(*unstructured.Unstructured); ok && matches(o) {
					s.first[step] <- arrival{o, time.Now()}
					delete(steps, step)
				}
			}
		}
		for step := range steps {
			close(s.first[step])
		}
	}()
	return s
}

// await waits for a step, adds it to times, and returns its object.
func (s stepWatch) await(t *testing.T, times map[string]time.Time, step string) *unstructured.Unstructured {
	t.Helper()
	first, ok := <-s.first[step]
	if !ok {
		t.Fatalf("the watch ended before %s", step)
	}
	times[step] = first.at
	return first.object
}
