// Package results keeps what the benchmarks measured in test/bench/performance.json. From that file alone, it draws
// docs/performance.md with its charts for users, and test/bench/RESULTS.md with every figure for contributors. So one
// part can be measured again, and the drawing changed, without running the other benchmarks.
package results

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// These paths are relative to the directory docs.
const (
	dataFile   = "../test/bench/performance.json"
	reportFile = "../test/bench/RESULTS.md"
	pageFile   = "performance.md"
)

// MinRuns is the fewest measurements of which a chart shows the median.
const MinRuns = 3

// Part is what one benchmark measured in one run.
type Part struct {
	// Name identifies the part in the data file, and names its chart's file.
	Name string `json:"name"`
	// Machine describes where and when it was measured.
	Machine string `json:"machine"`
	// Chart is the part's headline, or nil.
	Chart *Chart `json:"chart,omitempty"`
	// Details are lines of Markdown for test/bench/RESULTS.md. They begin with a heading of level 2.
	Details []string `json:"details"`
}

// Chart is a bar chart of durations.
type Chart struct {
	Title       string       `json:"title"`
	Comparisons []Comparison `json:"comparisons"`
}

// Comparison is one task, done with Node Mounts and in other ways.
type Comparison struct {
	Task   string `json:"task"`
	Ours   []Bar  `json:"ours"`
	Others []Bar  `json:"others"`
}

// Bar is how long one way took.
type Bar struct {
	Label  string  `json:"label"`
	Millis float64 `json:"ms"`
	// Runs is the number of measurements whose median the bar shows.
	Runs int `json:"runs,omitempty"`
}

// Median returns the bar of these measurements.
func Median(label string, runs []time.Duration) Bar {
	if len(runs) == 0 {
		return Bar{Label: label}
	}
	middle := slices.Sorted(slices.Values(runs))[len(runs)/2]
	return Bar{label, float64(middle.Microseconds()) / 1e3, len(runs)}
}

// Lines splits Markdown for [Part.Details]. One line per element keeps diffs of the data file readable.
func Lines(markdown string) []string { return strings.Split(strings.TrimSpace(markdown), "\n") }

// Update replaces the parts of these names in the data file, appends new ones, and draws both pages and all charts.
// docs is the repository's directory of that name. Without parts, it only draws.
func Update(docs string, measured ...Part) error {
	parts, err := load(docs)
	if err != nil {
		return err
	}
	for _, m := range measured {
		if err := m.checkRuns(); err != nil {
			return err
		}
		if i := slices.IndexFunc(parts, func(p Part) bool { return p.Name == m.Name }); i >= 0 {
			parts[i] = m
		} else {
			parts = append(parts, m)
		}
	}
	files, err := render(parts)
	if err != nil {
		return err
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(docs, name), []byte(content), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// checkRuns refuses a chart with a bar that one outlier could have decided.
func (p Part) checkRuns() error {
	if p.Chart == nil {
		return nil
	}
	for _, c := range p.Chart.Comparisons {
		for _, b := range c.bars() {
			if b.Runs < MinRuns {
				return fmt.Errorf("%s: %q of %q needs %d runs, but had %d", p.Name, b.Label, c.Task, MinRuns, b.Runs)
			}
		}
	}
	return nil
}

func load(docs string) (parts []Part, err error) {
	text, err := os.ReadFile(filepath.Join(docs, dataFile))
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &parts); err != nil {
		return nil, fmt.Errorf("%s: %w", dataFile, err)
	}
	return parts, nil
}

// render returns the data file, the pages and the charts, by their paths relative to docs.
func render(parts []Part) (map[string]string, error) {
	files := map[string]string{}
	for _, p := range parts {
		if p.Chart == nil {
			continue
		}
		for _, c := range p.Chart.Comparisons {
			if !c.complete() {
				return nil, fmt.Errorf("%s: a side of %+v was not measured: fix the benchmark and run it again", p.Name, c)
			}
		}
		files[p.chartFile()] = drawChart(p)
	}
	var data bytes.Buffer
	encoder := json.NewEncoder(&data)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(parts); err != nil {
		return nil, err
	}
	files[dataFile] = data.String()
	files[pageFile] = drawPage(parts)
	files[reportFile] = drawReport(parts)
	return files, nil
}

func (p Part) chartFile() string { return "images/performance-" + p.Name + ".svg" }

func (c Comparison) bars() []Bar { return slices.Concat(c.Ours, c.Others) }

func (c Comparison) complete() bool {
	return len(c.Ours) > 0 && len(c.Others) > 0 && !slices.ContainsFunc(c.bars(), func(b Bar) bool { return b.Millis <= 0 })
}

// duration formats the bar's time as the page and the charts show it.
func (b Bar) duration() string {
	if math.Round(b.Millis) < 1000 {
		return fmt.Sprintf("%.0f ms", b.Millis)
	}
	return fmt.Sprintf("%.1f s", b.Millis/1000)
}
