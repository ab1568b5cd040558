package chart

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/action"
	"helm.sh/helm/v4/pkg/chart/common"
)

// rewriteVariable makes the goldens from what is rendered. Commit only what you
// understand.
const rewriteVariable = "CHART_TEST_REWRITE"

// Each file of testdata/values is rendered to the file of its name in
// testdata/golden.
func TestRenderingsMatchTheGoldenFiles(t *testing.T) {
	for name, values := range valuesFiles(t) {
		t.Run(name, func(t *testing.T) {
			r := must(t, values)
			got := r.text + "---\n# NOTES.txt\n" + comment(r.notes)
			golden := filepath.Join("testdata/golden", name)
			if os.Getenv(rewriteVariable) != "" {
				if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden)
			if err != nil {
				t.Fatal(err)
			}
			if line, have, expected := firstDifference(got, string(want)); line > 0 {
				t.Errorf("%s:%d differs: rendered %q, and there is %q (%s=1 rewrites it)", golden, line, have, expected, rewriteVariable)
			}
		})
	}
}

func comment(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString("# " + line)
	}
	return b.String()
}

func firstDifference(a, b string) (line int, inA, inB string) {
	as, bs := strings.Split(a, "\n"), strings.Split(b, "\n")
	for i := range max(len(as), len(bs)) {
		var x, y string
		if i < len(as) {
			x = as[i]
		}
		if i < len(bs) {
			y = bs[i]
		}
		if x != y {
			return i + 1, x, y
		}
	}
	return 0, "", ""
}

func TestHelmLintPasses(t *testing.T) {
	version, err := common.ParseKubeVersion("v1.37.0")
	if err != nil {
		t.Fatal(err)
	}
	lint := action.NewLint()
	lint.Strict, lint.KubeVersion, lint.Namespace = true, version, namespace
	result := lint.Run([]string{"../../charts/node-mounts"}, merge(t, "profile: sandboxes"))
	for _, err := range result.Errors {
		t.Error(err)
	}
	if result.TotalChartsLinted != 1 {
		t.Errorf("%d charts were looked at", result.TotalChartsLinted)
	}
}
