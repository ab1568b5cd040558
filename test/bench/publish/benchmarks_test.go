package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func TestOnlyASuccessfulRunOnAnIdleMachineIsPublished(t *testing.T) {
	const submit = `echo '{"name": "new", "details": ["## New"]}' >"$` + results.InboxEnv + `/new.json"`
	for name, c := range map[string]struct {
		script string
		// cores are the samples. The last one repeats.
		cores   []float64
		refusal string
	}{
		"idle":            {script: submit, cores: []float64{0.1}},
		"calming down":    {script: submit, cores: []float64{2, 1, 0, 1, 0}},
		"busy before":     {script: submit, cores: []float64{1}, refusal: "before the run, other work keeps 1.0 cores busy"},
		"busy afterwards": {script: submit, cores: []float64{0, 0.5}, refusal: "after the run, other work keeps 0.5 cores busy"},
		"failed":          {script: submit + "; exit 1", cores: []float64{0}, refusal: "exit status 1"},
		"no test matches": {script: "true", cores: []float64{0}, refusal: "has measured nothing"},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			data := filepath.Join(root, "test/bench/performance.json")
			must(t, os.MkdirAll(filepath.Dir(data), 0o755))
			must(t, os.Mkdir(filepath.Join(root, "docs"), 0o755))
			must(t, os.WriteFile(data, []byte("[]"), 0o644))
			samples := 0
			sample := func() (float64, error) {
				samples++
				return c.cores[min(samples, len(c.cores))-1], nil
			}

			err := benchmark{command: []string{"sh", "-c", c.script}}.publish(t.Context(), filepath.Join(root, "docs"), sample)

			if c.refusal == "" {
				must(t, err)
			} else if err == nil || !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("got %v, want %q", err, c.refusal)
			}
			published, err := os.ReadFile(data)
			must(t, err)
			if strings.Contains(string(published), "## New") != (c.refusal == "") {
				t.Errorf("the data file is %s", published)
			}
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
