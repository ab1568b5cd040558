package bench

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/bench/results"
)

// measured are the values of one benchmark by their units, as `go test` prints them.
type measured map[string]float64

// bucketResult is what other packages measured of buckets in this run.
type bucketResult struct {
	programs map[string]measured // "write/rclone", "epoch/first/sdk" and so on; the benchmark explains the units
	grant    measured
}

// measureBuckets runs the benchmarks of the program that serves a bucket, which are in
// a module of their own, and of a grant of one.
func measureBuckets(b *testing.B) bucketResult {
	b.Helper()
	r := bucketResult{programs: benchmarks(b, "../../runners/s3", "BenchmarkBucket/", "1x")}
	r.grant = benchmarks(b, "../buckets", "BenchmarkGrant", "50x")[""]
	return r
}

// benchmarks runs those of a package, and returns them by what follows the prefix of
// their names.
func benchmarks(b *testing.B, dir, prefix, times string) map[string]measured {
	b.Helper()
	cmd := exec.Command("go", "test", "-run", "^$", "-bench", "^"+strings.TrimSuffix(prefix, "/")+"$", "-benchtime", times, "-timeout", "60m", ".")
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	var problems bytes.Buffer
	cmd.Stderr = &problems
	out, err := cmd.Output()
	if err != nil {
		b.Fatalf("%s: %v\n%s%s", dir, err, out, problems.Bytes())
	}
	found := parseBenchmarks(string(out), prefix)
	if len(found) == 0 {
		b.Fatalf("%s printed no benchmark:\n%s", dir, out)
	}
	return found
}

// processors is what `go test` ends a benchmark's name with.
var processors = regexp.MustCompile(`-[0-9]+$`)

func parseBenchmarks(out, prefix string) map[string]measured {
	found := make(map[string]measured)
	for line := range strings.Lines(out) {
		fields := strings.Fields(line)
		if len(fields) < 4 || !strings.HasPrefix(fields[0], prefix) {
			continue
		}
		m := make(measured)
		for i := 2; i+1 < len(fields); i += 2 {
			if v, err := strconv.ParseFloat(fields[i], 64); err == nil {
				m[fields[i+1]] = v
			}
		}
		found[processors.ReplaceAllString(strings.TrimPrefix(fields[0], prefix), "")] = m
	}
	return found
}

func TestBenchmarksAreReadFromWhatGoTestPrints(t *testing.T) {
	const out = `goos: linux
BenchmarkBucket/read/node-mounts-s3-2         	       1	 397.00 MB/s	        48.0 MB-peak
BenchmarkGrant-16   	      20	 178396978 ns/op	       128.8 first-byte-p50-ms
PASS
`
	got := parseBenchmarks(out, "BenchmarkBucket/")
	if len(got) != 1 || got["read/node-mounts-s3"]["MB/s"] != 397 || got["read/node-mounts-s3"]["MB-peak"] != 48 {
		t.Errorf("%v", got)
	}
	if got := parseBenchmarks(out, "BenchmarkGrant"); got[""]["first-byte-p50-ms"] != 128.8 {
		t.Errorf("%v", got)
	}
}

// ourDaemon is the name of the built-in filesystem in the bucket benchmark.
const ourDaemon = "node-mounts-s3"

// medians returns the median of each value over several runs, and their number as the value "runs".
func medians(runs []map[string]measured) map[string]measured {
	all := map[string]measured{}
	for name, first := range runs[0] {
		all[name] = measured{"runs": float64(len(runs))}
		for unit := range first {
			var values []float64
			for _, run := range runs {
				values = append(values, run[name][unit])
			}
			slices.Sort(values)
			all[name][unit] = values[len(values)/2]
		}
	}
	return all
}

// bar is the time of a benchmark that reports seconds and runs.
func (m measured) bar(label string) results.Bar {
	return results.Bar{Label: label, Millis: math.Round(m["s"] * 1e3), Runs: int(m["runs"])}
}

func bucketsPart(m bucketResult) results.Part {
	chart := &results.Chart{Title: "A simulated bucket, at 30 ms per request"}
	for _, w := range []struct{ name, task string }{
		{"write", "Write 4 GiB to a bucket"},
		{"read1", "Read 1 GiB from a bucket"},
		{"read16", "Read 64 MiB in each of 16 readers"},
		{"epoch/second", "Read 1,000 small objects a second time"},
		{"safetensors", "Load a safetensors model of 134 MB"},
	} {
		chart.Comparisons = append(chart.Comparisons, results.Comparison{
			Task:   w.task,
			Ours:   []results.Bar{m.programs[w.name+"/"+ourDaemon].bar("bucket mount")},
			Others: []results.Bar{m.programs[w.name+"/sdk"].bar("AWS SDK, no mount"), m.programs[w.name+"/rclone"].bar("rclone mount")},
		})
	}
	var r report
	r.buckets(m)
	return r.part("buckets", chart)
}

func (r *report) buckets(m bucketResult) {
	r.printf(`
## A bucket

On fresh mounts, against a simulated store on this machine: 30 ms per request, and 80 MB/s per connection. Each
figure is the median of 3 runs. The SDK is the AWS SDK for Go without a filesystem, by default with 5
connections per file. rclone uses its disk cache for the epochs and the model, and streams otherwise.
`)
	r.bucketTargets(m)
	r.printf("\nWith 16 readers, the daemon uses %.2f CPU seconds per GB, and rclone, without a disk cache, %.2f.\n",
		m.programs["read16/"+ourDaemon]["CPU-s/GB"], m.programs["read16/rclone"]["CPU-s/GB"])
	r.printf(`
Each cell has the time, the requests, and the MB transferred. In parentheses are the busy cores, including the store's:
near %d, the CPU was the limit. The SDK discards what it reads, while a mount fills the page cache and its own.
`, runtime.NumCPU())
	programs := []string{"sdk", ourDaemon, "rclone"}
	r.table("Workload", "SDK", ourDaemon, "rclone")
	for _, w := range [][2]string{
		{"write", "write 4 GiB, with a cache of 512 MiB"},
		{"read1", "read 1 GiB"},
		{"read16", "16 readers of 64 MiB each"},
		{"epoch/first", "read-only: 8 workers read 1,000 files of 100 KiB in random order"},
		{"epoch/second", "the second epoch"},
		{"epoch/evicted", "the third, without the page cache"},
		{"safetensors", "read-only: load a mapped safetensors file of 134 MB in the order of its modules"},
		{"shuffled", "the same in random order"},
		{"find", "read-only: `find` over 306 directories"},
	} {
		cells := []any{w[1]}
		for _, program := range programs {
			v := m.programs[w[0]+"/"+program]
			cells = append(cells, fmt.Sprintf("%.2f s, %.0f, %.0f MB (%.1f)", v["s"], v["requests"], v["MB-down"]+v["MB-up"], v["cores"]))
		}
		r.row(cells...)
	}
	r.printf(`
Granting a bucket, without API latency, in milliseconds, median (maximum): ready %.0f (%.0f), first byte %.0f (%.0f),
revoked %.0f (%.0f).
`, m.grant["ready-p50-ms"], m.grant["ready-max-ms"], m.grant["first-byte-p50-ms"], m.grant["first-byte-max-ms"], m.grant["revoked-p50-ms"], m.grant["revoked-max-ms"])
}

// bucketTargets compares the run with the targets. A value that was not measured misses its target.
func (r *report) bucketTargets(m bucketResult) {
	r.table("Target", "Met", "This run", "rclone")
	for _, t := range []struct {
		text, workload, unit, format string
		least, most                  float64
	}{
		{"a 4 GiB write at 85 % of the SDK's speed", "write", "speed/sdk", "%.2f times", 0.85, math.Inf(1)},
		{"with at most 512 MiB of disk", "write", "MiB-disk", "%.0f MiB", 0, 512},
		{"and 150 MB of RSS", "write", "MB-peak", "%.0f MB", 0, 150},
		{"one reader at 85 % of the SDK's speed", "read1", "speed/sdk", "%.2f times", 0.85, math.Inf(1)},
		{"no GET in the second epoch", "epoch/second", "GETs", "%.0f", 0, 0},
		{"nor without the page cache", "epoch/evicted", "GETs", "%.0f", 0, 0},
		{"the safetensors load in at most 60 requests", "safetensors", "requests", "%.0f", 0, 60},
		{"which download the file once", "safetensors", "down/size", "%.2f times", 0, 1.01},
		{"the shuffled load downloads at most 1.2 times the file", "shuffled", "down/size", "%.2f times", 0, 1.2},
		{"`find` in at most 10 requests", "find", "requests", "%.0f", 0, 10},
	} {
		v, ok := m.programs[t.workload+"/"+ourDaemon][t.unit]
		r.row(t.text, yes(ok && t.least <= v && v <= t.most), fmt.Sprintf(t.format, v), fmt.Sprintf(t.format, m.programs[t.workload+"/rclone"][t.unit]))
	}
}

func TestABucketTargetThatWasNotMeasuredIsMissed(t *testing.T) {
	var r report
	r.bucketTargets(bucketResult{programs: map[string]measured{"epoch/second/" + ourDaemon: {"GETs": 0}, "find/" + ourDaemon: {"requests": 11}}})
	if got := r.String(); strings.Count(got, "| yes |") != 1 || !strings.Contains(got, "second epoch | yes |") {
		t.Errorf("want only the second epoch's target met:%s", got)
	}
}
