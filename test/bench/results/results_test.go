package results

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const committed = "../../../docs"

func TestThePageAndTheChartsMatchTheDataFile(t *testing.T) {
	parts, err := load(committed)
	must(t, err)
	files, err := render(parts)
	must(t, err)
	for name, want := range files {
		if read(t, committed, name) != want {
			t.Errorf("%s is stale: run `make bench BENCH=Draw`", filepath.Join("docs", name))
		}
	}
}

func TestThePageShowsEveryChartAndTheSDKsCalls(t *testing.T) {
	parts, err := load(committed)
	must(t, err)
	page := drawPage(parts)
	for _, p := range parts {
		if p.Chart != nil && !strings.Contains(page, p.chartFile()) {
			t.Errorf("the page lacks the chart of %q: add it to sections", p.Name)
		}
	}
	if !strings.Contains(page, "\n| rewind | ") || strings.Contains(page, "| without mounts |") {
		t.Errorf("the page does not show just the first table of the part sdk:\n%s", page)
	}
}

func TestMeasuringOnePartRedrawsItAndKeepsTheOthers(t *testing.T) {
	docs := newDocs(t)
	must(t, Update(docs, part("first", time.Second), part("second", 2*time.Second)))
	second := read(t, docs, "images/performance-second.svg")
	must(t, Update(docs, part("first", 40*time.Millisecond)))

	const rows = "| first | ours: 40 ms | slow: 8.0 s<br>fast: 4.0 s | 100.0 |\n| second | ours: 2.0 s | slow: 8.0 s<br>fast: 4.0 s | 2.0 |\n"
	if page := read(t, docs, reportFile); !strings.Contains(page, rows) || strings.Count(page, "\n## first\n") != 1 {
		t.Errorf("the page:\n%s", page)
	}
	if chart := read(t, docs, "images/performance-first.svg"); !strings.Contains(chart, ">40 ms<") {
		t.Errorf("the chart:\n%s", chart)
	}
	if read(t, docs, "images/performance-second.svg") != second {
		t.Error("the other part's chart has changed")
	}
}

func TestBarsAreProportionalToTheirDurations(t *testing.T) {
	var svg struct {
		Rects []struct {
			Width float64 `xml:"width,attr"`
		} `xml:"rect"`
	}
	must(t, xml.Unmarshal([]byte(drawChart(part("<a> & b", 2*time.Second))), &svg))
	if bars := svg.Rects[1:]; len(bars) != 3 || bars[0].Width*4 != longestBar || bars[1].Width != longestBar || bars[2].Width*2 != longestBar {
		t.Errorf("2, 8 and 4 seconds have the bars %v", bars)
	}
}

func TestAMissingMeasurementIsNotDrawn(t *testing.T) {
	docs := newDocs(t)
	if err := Update(docs, part("first", 0)); err == nil || read(t, docs, dataFile) != "[]" {
		t.Errorf("got %v, and the data file %s", err, read(t, docs, dataFile))
	}
}

func TestABarOfTooFewRunsIsNotPublished(t *testing.T) {
	for runs := range MinRuns {
		docs, p := newDocs(t), part("first", time.Second)
		p.Chart.Comparisons[0].Others[1] = Median("fast", slices.Repeat([]time.Duration{time.Second}, runs))
		err := Update(docs, p)
		if err == nil || !strings.Contains(err.Error(), `"fast" of "first" needs 3 runs`) || read(t, docs, dataFile) != "[]" {
			t.Errorf("%d runs: got %v, and the data file %s", runs, err, read(t, docs, dataFile))
		}
	}
}

// bar has an outlier on each side of its median.
func bar(label string, median time.Duration) Bar {
	return Median(label, []time.Duration{time.Hour, 0, median})
}

func part(name string, took time.Duration) Part {
	return Part{Name: name, Details: Lines("\n## " + name + "\n"), Chart: &Chart{name, []Comparison{
		{name, []Bar{bar("ours", took)}, []Bar{bar("slow", 8*time.Second), bar("fast", 4*time.Second)}},
	}}}
}

func newDocs(t *testing.T) string {
	t.Helper()
	docs := filepath.Join(t.TempDir(), "docs")
	must(t, os.MkdirAll(filepath.Join(docs, filepath.Dir(dataFile)), 0o755))
	must(t, os.MkdirAll(filepath.Join(docs, "images"), 0o755))
	must(t, os.WriteFile(filepath.Join(docs, dataFile), []byte("[]"), 0o644))
	return docs
}

func read(t *testing.T, docs, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(docs, name))
	must(t, err)
	return string(text)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
