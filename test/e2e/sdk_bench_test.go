//go:build bench

package e2e_test

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/bench/results"
	"github.com/datalayer/node-mounts/test/node"
)

// plainPool is what a user has without Node Mounts: sandboxd alone, with no init container. It takes a node selector.
const plainPool = `
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata: {name: plain}
spec:
  volumeClaimTemplatesPolicy: Overrides
  podTemplate:
    spec:
      %s
      containers:
        - name: sandbox
          image: ` + agentImage + `
          command: [sandboxd]
          args: [--root-dir=/workspace]
          readinessProbe: {httpGet: {path: /v1/health, port: 8080}, periodSeconds: 1}
          volumeMounts: [{name: workspace, mountPath: /workspace}]
      volumes: [{name: workspace, emptyDir: {}}]
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata: {name: plain}
spec: {replicas: 3, sandboxTemplateRef: {name: plain}}
`

// bucketTraffic counts the requests to the store's bucket, and the bytes of their bodies.
type bucketTraffic struct{ Requests, Uploaded, Downloaded int64 }

// callCosts has one element per call in each field.
type callCosts struct {
	Took                           []time.Duration
	Requests, Uploaded, Downloaded []int64
	Started                        []int64 // in Unix nanoseconds
}

func medianMB(bytes []int64) string { return fmt.Sprintf("%.2f", float64(median(bytes))/1e6) }

// sdkCosts is the output of testdata/sdk/call_costs.py.
type sdkCosts struct {
	// Files and Bytes are the size of the packages.
	Files, Bytes int64
	Calls        struct {
		Create, FirstSave, Checkpoint, Rewind, Terminate, Resume callCosts
		FirstFork, Fork, FurtherFork, Diff, Promote              callCosts
		FirstCheckpoint, ColdPod, NoMounts, Plain, Volume        callCosts
	}
	// Commands has the start and the end of each command that the client has sent, in Unix nanoseconds.
	Commands [][2]int64
}

// TestTheSDKsCallsAreMeasured is `make bench BENCH=SDK`. To add a call, measure it in testdata/sdk/call_costs.py, and give
// it a field in sdkCosts and a row in the report.
func TestTheSDKsCallsAreMeasured(t *testing.T) {
	r := newReport("agent-sandbox's SDK", "make bench BENCH=SDK")
	var auditLog string
	w := newSDKWorldWith(t, func(o *node.Options) { auditLog = auditRequests(t, o) })
	w.prepareBenchmark(t)
	var costs, tenfold, pnpm, inGVisor sdkCosts
	w.measure(t, "assistants", "call_costs.py --with-plain", &costs)
	spans := slices.Concat(apiSpans(t, auditLog), phaseSpans(t, w.Node), bucketSpans(w.bucket), costs.commandSpans())
	w.measure(t, "assistants", "call_costs.py --copies 10", &tenfold)
	w.withPackages(t, "pnpm-packages").measure(t, "assistants", "call_costs.py", &pnpm)
	w.unmake(t, "SandboxWarmPool", "assistants")
	w.startPool(t, "assistants-in-gvisor", "runtimeClassName: "+gvisor)
	w.measure(t, "assistants-in-gvisor", "call_costs.py", &inGVisor)
	costs.reportCalls(r)
	reportTargets(r, costs, tenfold, pnpm, inGVisor)
	costs.reportPeers(r)
	r.printf(`
Each timeline shows the call with the median time, under runc. The columns are the start and the length in milliseconds.
A bar joins what one component does without a pause: its requests to the API server, the node's phases, the bucket's
requests, or the client's commands.
`)
	for _, call := range costs.turn() {
		r.drawTimeline(call.name, call.costs, spans)
	}
	r.submit(t, "sdk", "")
}

func (c sdkCosts) commandSpans() (spans []span) {
	for _, times := range c.Commands {
		spans = append(spans, span{"sandbox", "command", time.Unix(0, times[0]), time.Unix(0, times[1])})
	}
	return spans
}

// turnCall is a call that a service makes in each turn. target is in units of a cold Pod, or "".
type turnCall struct {
	name   string
	costs  callCosts
	target string
}

func (c sdkCosts) turn() []turnCall {
	return []turnCall{
		{"checkpoint", c.Calls.Checkpoint, "0.2"},
		{"rewind", c.Calls.Rewind, "0.3"},
		{"promotion of a fork", c.Calls.Promote, "0.5"},
		{"first fork after a turn", c.Calls.Fork, "0.5"},
		{"further fork of a checkpoint", c.Calls.FurtherFork, "0.3"},
	}
}

// sleep returns the calls around a sleep, and the fork that has to unpack all files.
func (c sdkCosts) sleep() []turnCall {
	return []turnCall{
		{"resume on the same node", c.Calls.Resume, ""},
		{"first checkpoint after a resume", c.Calls.FirstCheckpoint, ""},
		{"terminate", c.Calls.Terminate, ""},
		{"first fork of a workspace on a node", c.Calls.FirstFork, ""},
	}
}

func reportTargets(r *report, runc, tenfold, pnpm, inGVisor sdkCosts) {
	r.printf(`
In parentheses is the multiple of a cold Pod, which has the pool's template and no files. The larger workspace has ten
copies of the packages, in which every file differs. It is compared with the column to its left instead, and its target is
1.5. pnpm's workspace has a node_modules and the store that it links to, with %d names of files.
`, pnpm.Files)
	r.table("Call", "Target", "runc", "ten times the files", "pnpm", "gVisor")
	cold := func(c sdkCosts) string { return spread(c.Calls.ColdPod.Took) }
	r.row("cold Pod", "", cold(runc), cold(tenfold), cold(pnpm), cold(inGVisor))
	calls := func(c sdkCosts) []turnCall { return append(c.turn(), c.sleep()...) }
	for i, call := range calls(runc) {
		cell := func(c sdkCosts, unit callCosts) string {
			took := median(calls(c)[i].costs.Took)
			return fmt.Sprintf("%d (%.2f)", took.Milliseconds(), float64(took)/float64(median(unit.Took)))
		}
		r.row(call.name, call.target, cell(runc, runc.Calls.ColdPod), cell(tenfold, call.costs), cell(pnpm, pnpm.Calls.ColdPod), cell(inGVisor, inGVisor.Calls.ColdPod))
	}
}

// wakeTimes is the output of testdata/sdk/wake_times.py.
type wakeTimes struct {
	Files, Bytes int64
	Calls        struct{ SameNode, WithoutHome, NewNode, Return, FirstFork, Fork, ColdPod, Resume callCosts }
}

// TestWakesAreMeasured is `make bench BENCH=Wake`, which draws the README's chart.
func TestWakesAreMeasured(t *testing.T) {
	r := newReport("Waking and forking a sandbox", "make bench BENCH=Wake")
	w := newSDKWorld(t)
	second := w.join(t)
	w.startPool(t, "assistants-elsewhere", selectNode(second.Node))
	var times wakeTimes
	w.prepareBenchmark(t)
	w.measure(t, "assistants", "wake_times.py", &times)
	calls := times.Calls
	if least := slices.Min(calls.NewNode.Downloaded); least < times.Bytes/10 {
		t.Fatalf("a wake downloaded only %d bytes, so its node was not new", least)
	}
	r.printf(`
From the call until the first command's output, on two nodes. The sandbox has a key, its $HOME, and a workspace with
[real Python packages](../e2e/testdata/sdk/packages.txt): %d files with %.0f MB, in MinIO at %d ms per request. Each of %d turns
has a new workspace, and each call follows a change of one line. A wake is a command to
[a sleeping sandbox](../../docs/guides/sandbox-sdk.md), and a fork includes its save. Both take a warm Pod, which the pool
replaces meanwhile on the same cores. The cold Pod has the pool's template. agent-sandbox's resume starts a Pod of plain
sandboxd, without an init container. Neither pulls an image, attaches a volume or has any files.
All are medians; times are in milliseconds (minimum to maximum). The requests and bytes are the whole cluster's.
`, times.Files, float64(times.Bytes)/1e6, bucketLatency.Milliseconds(), len(calls.Fork.Took))
	r.table("Call", "took", "times the cold Pod", "requests", "MB down", "Target")
	row := func(call string, costs callCosts, target string) results.Bar {
		ratio := float64(median(costs.Took)) / float64(median(calls.ColdPod.Took))
		r.row(call, spread(costs.Took), fmt.Sprintf("%.2f", ratio), median(costs.Requests), medianMB(costs.Downloaded), target)
		return results.Median(call, costs.Took)
	}
	ours := []results.Bar{
		row("wake on the same node", calls.SameNode, "0.25 times"),
		row("wake on a new node", calls.NewNode, "0.75 times"),
		row("return to a node, after a change elsewhere", calls.Return, "under 1 MB"),
		row("first fork, on its parent's node", calls.FirstFork, "0.75 times, under 1 MB"),
		row("fork after the next turn", calls.Fork, "0.5 times, under 1 MB"),
	}
	row("wake on the same node, with keep_home=False", calls.WithoutHome, "0.25 times")
	others := []results.Bar{
		row("cold Pod, without any files", calls.ColdPod, ""),
		row("agent-sandbox's resume of a minimal Pod, without any files", calls.Resume, ""),
	}
	r.comparisons = []results.Comparison{{Task: "Until the first command's output", Ours: ours, Others: others}}
	r.submit(t, "wake", "A workspace in a bucket, on two real nodes")
}

// prepareBenchmark starts the pools of the first node, and the server that the programs use.
func (w *sdkWorld) prepareBenchmark(t *testing.T) {
	t.Helper()
	provision(t, w.Node)
	guideUser{w: w.world}.kubectl(t, fmt.Sprintf(plainPool, selectNode(w.Node)), "apply", "-f", "-")
	w.startPool(t, "assistants", selectNode(w.Node))
	*w = w.withPackages(t, "sdk-packages")
}

// withPackages returns a world whose programs install the packages of an asset.
func (w sdkWorld) withPackages(t *testing.T, asset string) sdkWorld {
	t.Helper()
	packages := assets.Path(t, asset)
	w.service.env = append(slices.Clone(w.service.env), "BENCHMARK_URL="+w.serveBenchmark(t, packages), "SDK_PACKAGES="+packages)
	return w
}

// measure runs a program of testdata/sdk, and decodes its output into result.
func (w sdkWorld) measure(t *testing.T, pool, program string, result any) {
	t.Helper()
	out := w.python(t, pool, program)
	if err := json.Unmarshal([]byte(out), result); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// serveBenchmark serves the bucket's traffic so far to the benchmark, and the packages to its sandboxes. It returns the URL.
func (w sdkWorld) serveBenchmark(t *testing.T, packages string) string {
	t.Helper()
	routes := http.NewServeMux()
	routes.HandleFunc("/traffic", func(response http.ResponseWriter, _ *http.Request) {
		counts := w.bucket.front.Counts()
		traffic := bucketTraffic{Requests: int64(counts.Requests()), Uploaded: counts.Uploaded, Downloaded: counts.Downloaded}
		_ = json.NewEncoder(response).Encode(traffic) // the client reports a broken response
	})
	routes.HandleFunc("/lib.tar", func(response http.ResponseWriter, r *http.Request) {
		http.ServeFile(response, r, filepath.Join(packages, "lib.tar"))
	})
	listener, err := net.Listen("tcp", node.LabAddress+":0")
	must(t, err)
	server := &http.Server{Handler: routes}
	go func() { _ = server.Serve(listener) }() // it returns when it is closed
	t.Cleanup(func() { _ = server.Close() })
	return "http://" + listener.Addr().String()
}

func (c sdkCosts) reportCalls(r *report) {
	r.printf(`
One user, with the pool and the account of [the guide](../../docs/getting-started/quickstart.md), and a store in MinIO at %d ms per request.
A new workspace gets [real Python packages](../e2e/testdata/sdk/packages.txt): %d files with %.0f MB.
Each of %d turns then changes one line before each call, and every file that comes back is verified. A call that returns a sandbox
mounts a key too, and is measured until the first command's output. Meanwhile the pool starts its next Pod on the same
cores. The requests and bytes are the whole cluster's during the call.
The first two calls and the first fork on a node run once, and the others are medians. Times are in milliseconds (minimum to maximum). Within a
second or two of a rewind, a terminate takes that much longer, because kubelet is still busy with the Pod's annotations.
`, bucketLatency.Milliseconds(), c.Files, float64(c.Bytes)/1e6, len(c.Calls.Checkpoint.Took))
	r.table("Call", "took", "requests", "MB up", "MB down")
	row := func(call string, costs callCosts) {
		r.row(call, spread(costs.Took), median(costs.Requests), medianMB(costs.Uploaded), medianMB(costs.Downloaded))
	}
	row("create, with an empty workspace", c.Calls.Create)
	row("first save of the packages", c.Calls.FirstSave)
	row("checkpoint", c.Calls.Checkpoint)
	row("first checkpoint after a resume", c.Calls.FirstCheckpoint)
	row("first fork of a workspace on a node", c.Calls.FirstFork)
	row("first fork after a turn", c.Calls.Fork)
	row("further fork of a checkpoint", c.Calls.FurtherFork)
	row("diff of a fork", c.Calls.Diff)
	row("promotion of a fork", c.Calls.Promote)
	row("rewind", c.Calls.Rewind)
	row("terminate", c.Calls.Terminate)
	row("resume on the same node", c.Calls.Resume)
}

func (c sdkCosts) reportPeers(r *report) {
	r.printf(`
The resume alternates with three other calls of %[1]screate_sandbox%[1]s. The SDK's own client uses a pool of plain
%[1]ssandboxd%[1]s. Its volume is a new local directory, so nothing is attached.
`, "`")
	r.table("Call", "took", "times the call without mounts")
	row := func(call string, costs callCosts) {
		r.row(call, spread(costs.Took), fmt.Sprintf("%.1f", float64(median(costs.Took))/float64(median(c.Calls.NoMounts.Took))))
	}
	row("**with a key and a resumed workspace**", c.Calls.Resume)
	row("without mounts", c.Calls.NoMounts)
	row("the SDK's own client, without mounts", c.Calls.Plain)
	row("the SDK's own client, with `volume_claim_templates`", c.Calls.Volume)
}
