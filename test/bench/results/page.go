package results

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const introduction = `# Performance

<!-- Drawn by ` + "`make bench`" + ` from performance.json. Do not edit. -->

Each chart compares Node Mounts (blue) with other ways to do the same (grey), on the same small machine, so read the
ratios. Shorter is better, and each group of bars has its own scale. The [appendix](#appendix) has the methods, all
figures, and the targets that were met and missed.
`

const summaryHeader = `
## Summary

The speedup is over the fastest other way. Below 1, Node Mounts is slower.

| Task | Node Mounts | Other ways | Speedup |
|---|---|---|---|
`

const appendixHeader = `
## Appendix

[test/README.md](../test/README.md#benchmarks) has the commands that measure these sections.
`

func drawPage(parts []Part) string {
	var charts, summary, appendix strings.Builder
	for _, p := range parts {
		if p.Chart != nil {
			fmt.Fprintf(&charts, "\n![%s](%s)\n", p.Chart.Title, p.chartFile())
			for _, c := range p.Chart.Comparisons {
				fmt.Fprintf(&summary, "| %s | %s | %s | %s |\n", c.Task, listBars(c.Ours), listBars(c.Others), speedups(c))
			}
		}
		appendix.WriteString("\n")
		for _, line := range p.Details {
			if strings.HasPrefix(line, "##") {
				line = "#" + line // beneath the appendix's heading
			}
			appendix.WriteString(line + "\n")
		}
	}
	return introduction + charts.String() + summaryHeader + summary.String() + appendixHeader + appendix.String()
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
