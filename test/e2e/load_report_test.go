package e2e_test

import (
	"cmp"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/bench/results"
)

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
	r := &report{machine: fmt.Sprintf("Linux %s, %d cores, %s", unix.ByteSliceToString(u.Release[:]), runtime.NumCPU(), time.Now().UTC().Format(time.DateOnly))}
	r.printf("## %s\n\nFrom `%s`: kubelet, containerd and runc, with the API server and etcd on the same cores.\n%s.\n", heading, command, r.machine)
	return r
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

// submit hands the report to `make bench`. title is that of its chart, if it has comparisons.
func (r *report) submit(t *testing.T, name, title string) {
	t.Helper()
	t.Logf("\n%s", r)
	var chart *results.Chart
	if len(r.comparisons) > 0 {
		chart = &results.Chart{Title: title, Comparisons: r.comparisons}
	}
	must(t, results.Submit(results.Part{Name: name, Machine: r.machine, Chart: chart, Details: results.Lines(r.String())}))
}

func median[T cmp.Ordered](all []T) T {
	sorted := slices.Sorted(slices.Values(all))
	return sorted[len(sorted)/2]
}

func spread(all []time.Duration) string {
	ms := func(d time.Duration) string { return fmt.Sprintf("%.0f", float64(d.Microseconds())/1000) }
	return fmt.Sprintf("%s (%s to %s)", ms(median(all)), ms(slices.Min(all)), ms(slices.Max(all)))
}
