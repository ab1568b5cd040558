package e2e_test

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/bench/results"
)

// reportEnv is the directory docs, in which this run replaces its part of the performance page. Without
// it, nothing is written.
const reportEnv = "NODE_MOUNTS_REPORT"

// report is what a run has measured: Markdown for test/bench/RESULTS.md, and the comparisons of its chart.
type report struct {
	strings.Builder
	machine     string
	comparisons []results.Comparison
}

// newReport starts a section, which command regenerates.
func newReport(heading, command string) *report {
	var u unix.Utsname
	_ = unix.Uname(&u) // the page is the same without it
	r := &report{machine: fmt.Sprintf("Linux %s, %d cores, load average %s before the run, %s",
		unix.ByteSliceToString(u.Release[:]), runtime.NumCPU(), loadAverage(), time.Now().UTC().Format(time.DateOnly))}
	r.printf("## %s\n\nFrom one run of `%s`: kubelet, containerd and runc, with the API server and etcd on the same cores.\n%s.\n", heading, command, r.machine)
	return r
}

// loadAverage shows how much else the machine had to do in the last minute.
func loadAverage() string {
	text, err := os.ReadFile("/proc/loadavg")
	fields := strings.Fields(string(text))
	if err != nil || len(fields) == 0 {
		return "unknown"
	}
	return fields[0]
}

func (r *report) printf(format string, args ...any) { fmt.Fprintf(r, format, args...) }

// table begins a table.
func (r *report) table(columns ...string) {
	r.printf("\n| %s |\n|%s\n", strings.Join(columns, " | "), strings.Repeat("---|", len(columns)))
}

func (r *report) row(cells ...any) {
	r.printf("|")
	for _, c := range cells {
		r.printf(" %v |", c)
	}
	r.printf("\n")
}

// compare adds a group of bars to the chart.
func (r *report) compare(task string, other results.Bar, ours ...results.Bar) {
	r.comparisons = append(r.comparisons, results.Comparison{Task: task, Ours: ours, Others: []results.Bar{other}})
}

func medianBar(label string, times []time.Duration) results.Bar {
	return results.Took(label, median(times))
}

// write replaces the part of this name, unless -run has left out its tests. title is that of its chart.
func (r *report) write(t *testing.T, name, title string) {
	t.Helper()
	if docs := os.Getenv(reportEnv); docs != "" && r.comparisons != nil {
		chart := &results.Chart{Title: title, Comparisons: r.comparisons}
		must(t, results.Update(docs, results.Part{Name: name, Machine: r.machine, Chart: chart, Details: results.Lines(r.String())}))
	}
}
