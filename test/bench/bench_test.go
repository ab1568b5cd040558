// Package bench measures the cost of a grant relative to three baselines: the raw system
// calls, a bare round trip through the API server, and a plain git clone.
//
// BenchmarkReport does one run and writes docs/performance.md, and BenchmarkCopies replaces one
// section of it. Timings vary between machines and over time, so both sides of each comparison are
// measured alternately and reported as a ratio.
package bench

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
)

const (
	// reportFlag names the file that the report is written to, beside standard
	// output; "" for none.
	reportFlag = "report"
	// roleEnv makes the test binary the responder that the agent is compared with.
	roleEnv = "NODE_MOUNTS_BENCH_ROLE"
	// patience is how long the benchmark waits for what takes milliseconds.
	patience = 30 * time.Second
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
	flag.String(reportFlag, "", "write the report to this file too")
	os.Exit(m.Run())
}

// BenchmarkReport makes one run, whatever b.N is, and reports it.
func BenchmarkReport(b *testing.B) {
	for _, peer := range []string{"rclone", "sshfs", "/usr/sbin/sshd"} {
		if _, err := exec.LookPath(peer); err != nil {
			b.Fatalf("the report compares with %s, which is not installed. On Debian: apt-get install rclone sshfs openssh-server", peer)
		}
	}
	began := time.Now()
	r := newReport()
	// First: all parts measure the same source.
	path, fetch := build(b, "cmd/node-mounts-agent"), build(b, "test/bench/fetch")
	repositories := newRepositories(b, repositorySizes())
	checkouts := measureCheckouts(b, fetch, repositories)
	unix.Sync() // what was written is not to be written while the rest is measured
	kernel := measureKernel(b)
	var copies copiesResult
	// A sub-benchmark stops its cluster and frees its disk space before the rest is measured.
	if !b.Run("copies", func(b *testing.B) { copies = measureCopies(b, path) }) {
		b.FailNow()
	}
	unix.Sync()
	api := measureAPI(b, path, repositories)
	buckets := measureBuckets(b)
	bridge := benchmarks(b, "../../internal/bridge/bridgefs", "BenchmarkBridge/", "1x")
	r.targets(kernel, api)
	r.kernel(kernel)
	r.passes(kernel)
	r.latency(api)
	r.process(api)
	r.repositories(checkouts, api)
	r.copies(copies)
	r.buckets(buckets)
	r.bridge(bridge)
	r.end(time.Since(began))
	fmt.Print("\n", r.String())
	if file := flag.Lookup(reportFlag).Value.String(); file != "" {
		// The last section is of another run: test/e2e measures a real node.
		if page, err := os.ReadFile(file); err == nil {
			if _, kept, ok := strings.Cut(string(page), "\n## On a real node\n"); ok {
				r.say("\n## On a real node\n%s", kept)
			}
		}
		if err := os.WriteFile(file, []byte(r.String()), 0o644); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkCopies measures only writable copies, and replaces only their section of the report. With
// -short it uses small sizes, to check the benchmark itself.
func BenchmarkCopies(b *testing.B) {
	var r report
	r.copies(measureCopies(b, build(b, "cmd/node-mounts-agent")))
	fmt.Print(r.String())
	file := flag.Lookup(reportFlag).Value.String()
	if file == "" {
		return
	}
	page, err := os.ReadFile(file)
	must(b, err)
	before, after, ok := strings.Cut(string(page), bucketsHeading)
	if !ok {
		b.Fatalf("%s lacks the heading %q, which follows the section: run the whole benchmark", file, bucketsHeading)
	}
	before, _, _ = strings.Cut(before, copiesHeading)
	must(b, os.WriteFile(file, []byte(before+r.String()+bucketsHeading+after), 0o644))
}

// must ends the benchmark on an error: a number that was measured while something
// failed is worse than none.
func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}
