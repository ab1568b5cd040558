//go:build bench

package e2e_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
)

// rootTimes is the output of testdata/sdk/root_times.py.
type rootTimes struct {
	Cold, First, Further, Resumed                []time.Duration
	CompileOwn, CompileRoot, TestsOwn, TestsRoot []time.Duration
}

func TestRootsAreMeasured(t *testing.T) {
	r := newReport("A workspace as the root filesystem", "make bench BENCH=Root")
	w := newRootWorld(t)
	pushAssets(t)
	r.printf(`
From %[1]screate_sandbox%[1]s to the first command's output, with [the page's pool](../../docs/guides/root.md) and an image of Debian with
a conda environment, which the node has. The cold sandbox runs that image itself, with %[1]ssandboxd%[1]s from an init container.
A node's first use starts [a holder Pod](../../docs/guides/mount-a-volume.md), which stays for five minutes after the last.
The compile is of a C library, and the tests are a Python project's. Milliseconds, the median of alternating turns
(minimum to maximum). The store is in MinIO, at %[2]d ms per request.
`, "`", bucketLatency.Milliseconds())
	r.table("Runtime", "Task", "with a root", "in the image's own container", "times as fast")
	for _, runtime := range rootRuntimes() {
		w.startRootPool(t, runtime, runtime, w.Node)
		var times rootTimes
		out := w.python(t, runtime, "root_times.py")
		if err := json.Unmarshal([]byte(out), &times); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		w.unmake(t, "SandboxWarmPool", runtime)
		row := func(task string, ours, own []time.Duration, target string) {
			r.row(runtime, task, spread(ours), spread(own), fmt.Sprintf("%.2f%s", float64(median(own))/float64(median(ours)), target))
		}
		row("first command, the node's first use", times.First, times.Cold, "")
		row("**first command, further uses**", times.Further, times.Cold, " (target: 4)")
		row("first command, a workspace's resume", times.Resumed, times.Cold, "")
		row("a compile", times.CompileRoot, times.CompileOwn, "")
		row("a test run", times.TestsRoot, times.TestsOwn, "")
		r.compare("From create_sandbox to the first command, "+runtime,
			results.Median("cold sandbox", times.Cold), results.Median("root, first use", times.First), results.Median("root, further uses", times.Further))
	}
	r.submit(t, "root", "Any image from one warm pool, on a real node")
}
