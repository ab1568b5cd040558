package results

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const reportHeader = `# Benchmark results

` + generatedNotice + `

This page lists every measurement with its method, and the targets that were met and missed.
[The performance page](../../docs/performance.md) is the summary for users, and
[test/README.md](../README.md#benchmarks) lists the commands.

## Summary

The speedup is over the fastest other way. Below 1, Node Mounts is slower.

| Task | Node Mounts | Other ways | Speedup |
|---|---|---|---|
`

// drawReport returns the page for contributors.
func drawReport(parts []Part) string {
	var summary, details strings.Builder
	for _, p := range parts {
		if p.Chart != nil {
			for _, c := range p.Chart.Comparisons {
				fmt.Fprintf(&summary, "| %s | %s | %s | %s |\n", c.Task, listBars(c.Ours), listBars(c.Others), speedups(c))
			}
		}
		fmt.Fprintf(&details, "\n%s\n", strings.Join(p.Details, "\n"))
	}
	return reportHeader + summary.String() + details.String()
}

func listBars(bars []Bar) string {
	var cells []string
	for _, b := range bars {
		cells = append(cells, b.Label+": "+b.duration())
	}
	return strings.Join(cells, "<br>")
}

func speedups(c Comparison) string {
	fastest := slices.MinFunc(c.Others, byDuration)
	var cells []string
	for _, b := range c.Ours {
		cells = append(cells, fmt.Sprintf("%.1f", fastest.Millis/b.Millis))
	}
	return strings.Join(cells, "<br>")
}

func byDuration(a, b Bar) int { return cmp.Compare(a.Millis, b.Millis) }
