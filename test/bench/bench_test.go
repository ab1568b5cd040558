// Package bench measures the cost of a grant relative to three baselines: the raw system
// calls, a bare round trip through the API server, and a plain git clone.
//
// Each benchmark runs once, whatever b.N is, and replaces its part of RESULTS.md through package results.
// Timings vary between machines and over time, so both sides of each comparison are measured alternately and reported
// as a ratio.
package bench

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/bench/results"
)

const (
	// roleEnv makes the test binary the responder that the agent is compared with.
	roleEnv = "NODE_MOUNTS_BENCH_ROLE"
	// timeout limits the wait for steps that normally take milliseconds.
	timeout = 30 * time.Second
)

func TestMain(m *testing.M) {
	simnode.Main()
	if config := os.Getenv(roleEnv); config != "" {
		if err := respond(config); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// BenchmarkAgent measures bind mounts, reconciles, grants through the API server, and checkouts.
func BenchmarkAgent(b *testing.B) {
	began := time.Now()
	// First: all parts measure the same source.
	path, fetch := build(b, "cmd/node-mounts-agent"), build(b, "test/bench/fetch")
	repositories := newRepositories(b, repositorySizes())
	checkouts := measureCheckouts(b, fetch, repositories)
	unix.Sync() // what was written is not to be written while the rest is measured
	kernel := measureKernel(b)
	api := measureAPI(b, path, repositories)
	var r report
	r.targets(kernel, api)
	r.kernel(kernel)
	r.passes(kernel)
	r.latency(api)
	r.process(api)
	r.repositories(checkouts, api)
	r.end(time.Since(began))
	publish(b, r.part("agent", nil))
}

// BenchmarkCopies measures only writable copies, and replaces only their section of the report. With
// -short it uses small sizes, to check the benchmark itself.
func BenchmarkCopies(b *testing.B) {
	publish(b, copiesPart(measureCopies(b, build(b, "cmd/node-mounts-agent"))))
}

// BenchmarkBuckets measures only buckets, and replaces only their section of the report.
func BenchmarkBuckets(b *testing.B) {
	publish(b, bucketsPart(measureBuckets(b)))
}

// BenchmarkBridge measures only the bridge, and replaces only its section of the report.
func BenchmarkBridge(b *testing.B) {
	// These are not assets, because sshd needs its account on this machine.
	for _, program := range []string{"sshfs", "/usr/sbin/sshd"} {
		if _, err := exec.LookPath(program); err != nil {
			b.Fatalf("the report compares with %s, which is not installed. On Debian: apt-get install sshfs openssh-server", program)
		}
	}
	var runs []map[string]measured
	for range results.MinRuns {
		runs = append(runs, benchmarks(b, "../../internal/bridge/bridgefs", "BenchmarkBridge/", "1x"))
	}
	publish(b, bridgePart(medians(runs)))
}

// addToPath puts the programs of some assets first in PATH.
func addToPath(b *testing.B, names ...string) {
	b.Helper()
	for _, name := range names {
		b.Setenv("PATH", assets.Path(b, name, "bin")+":"+os.Getenv("PATH"))
	}
}

// publish prints a part, and hands it to `make bench`.
func publish(b *testing.B, p results.Part) {
	b.Helper()
	fmt.Printf("\n%s\n", strings.Join(p.Details, "\n"))
	must(b, results.Submit(p))
}

// must ends the benchmark on an error: a number that was measured while something
// failed is worse than none.
func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}
