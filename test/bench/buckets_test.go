package bench

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"
)

// measured are the values of one benchmark by their units, as `go test` prints them.
type measured map[string]float64

// bucketResult is what other packages measured of buckets in this run.
type bucketResult struct {
	programs map[string]measured // "read/rclone", "list/sdk" and so on; the benchmark explains the units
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

func (r *report) buckets(m bucketResult) {
	const ours = "node-mounts-s3"
	tasks, programs := []string{"read", "write", "small", "list"}, []string{"sdk", ours, "rclone", "s3fs"}
	r.say(`
## A bucket

Medians of 3 to 9 runs on fresh mounts, against a local versitygw.

- *read*: a 1 GiB object, sequentially.
- *write*: a 1 GiB file, until it is uploaded. It is buffered on disk first.
- *small*: %[1]scat%[1]s of 10,000 files of 1 KiB. *list*: %[1]sls -l%[1]s of them.
- *sdk*: the AWS SDK for Go, in parallel, without a filesystem.
`, "`")
	r.table("Target", "Met", "This run")
	read, write, small, list := m.programs["read/"+ours], m.programs["write/"+ours], m.programs["small/"+ours], m.programs["list/"+ours]
	r.row("reading at 90 % of the SDK's speed", yes(read["speed/sdk"] >= 0.9), fmt.Sprintf("%.0f %%", 100*read["speed/sdk"]))
	r.row("writing at 80 % of the SDK's speed", yes(write["speed/sdk"] >= 0.8), fmt.Sprintf("%.0f %%", 100*write["speed/sdk"]))
	r.row("small files 5 times as fast as s3fs", yes(small["speed/s3fs"] >= 5),
		fmt.Sprintf("%.1f times; the SDK alone: %.1f", small["speed/s3fs"], m.programs["small/sdk"]["speed/s3fs"]))
	r.row("a listing within 1.3 times the SDK's", yes(1/list["speed/sdk"] <= 1.3), fmt.Sprintf("%.2f times", 1/list["speed/sdk"]))
	peaks := make(map[string]float64)
	for _, program := range programs {
		for _, task := range tasks {
			peaks[program] = max(peaks[program], m.programs[task+"/"+program]["MB-peak"])
		}
	}
	r.row("under 100 MB of RSS", yes(peaks[ours] < 100), fmt.Sprintf("%.0f MB at most", peaks[ours]))

	r.say("\nIn parentheses: speed relative to the SDK. Memory is peak RSS.\n")
	r.table("Program", "read, MB/s", "write, MB/s", "small, s", "list, s", "memory, MB")
	for _, program := range programs {
		cells := []any{program}
		for _, task := range tasks {
			cells = append(cells, m.programs[task+"/"+program].speed())
		}
		r.row(append(cells, unlessZero("%.0f", peaks[program]))...)
	}
	r.processors(m, tasks, programs)
	r.say(`
Granting a bucket, without API latency, in milliseconds, median (maximum): ready %.0f (%.0f), first byte %.0f (%.0f),
revoked %.0f (%.0f).
`, m.grant["ready-p50-ms"], m.grant["ready-max-ms"], m.grant["first-byte-p50-ms"], m.grant["first-byte-max-ms"], m.grant["revoked-p50-ms"], m.grant["revoked-max-ms"])
}

// processors reports the CPU time of each task, and the lower bound that it implies.
func (r *report) processors(m bucketResult, tasks, programs []string) {
	r.say(`
CPU seconds per task. *At least* is their sum divided by %d cores; time beyond that was spent waiting.
`, runtime.NumCPU())
	r.table("", "own code", "system calls", "reader or writer", "server", "at least", "took")
	for _, task := range tasks {
		for _, program := range programs {
			v := m.programs[task+"/"+program]
			own, calls, reader, server := v["s-own"], v["s-calls"], v["s-reader"], v["s-server"]
			cells := []any{task + ", " + program}
			for _, seconds := range []float64{own, calls, reader, server, (own + calls + reader + server) / float64(runtime.NumCPU()), v["s"]} {
				cells = append(cells, unlessZero("%.2f", seconds))
			}
			r.row(cells...)
		}
	}
}

// speed is in MB/s, or in seconds where the task is not about bytes.
func (m measured) speed() string {
	text := unlessZero("%.0f", m["MB/s"])
	if text == "" {
		text = unlessZero("%.2f", m["s"])
	}
	return text + unlessZero(" (%.2f)", m["speed/sdk"])
}

func unlessZero(format string, v float64) string {
	if v == 0 {
		return ""
	}
	return fmt.Sprintf(format, v)
}
