package chart

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/diff"
	"helm.sh/helm/v4/pkg/action"
	"helm.sh/helm/v4/pkg/chart/common"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// rewriteVariable makes the test rewrite the golden files. Review the diff before you commit it.
const rewriteVariable = "CHART_TEST_REWRITE"

// Each file of testdata/values is rendered to the file of its name in testdata/golden. Only the first golden file that
// has an object shows all of it. The others show how theirs differs.
func TestRenderingsMatchTheGoldenFiles(t *testing.T) {
	t.Parallel()
	const smallest = "least.yaml"
	files := valuesFiles(t)
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool { return name == smallest })
	shown := originals{}
	for _, name := range append([]string{smallest}, others...) {
		r := must(t, files[name])
		got := shown.abbreviate(t, name, r) + "---\n# NOTES.txt\n" + comment(r.notes)
		golden := filepath.Join("testdata/golden", name)
		if os.Getenv(rewriteVariable) != "" {
			ok(t, os.WriteFile(golden, []byte(got), 0o644))
		}
		want, err := os.ReadFile(golden)
		ok(t, err)
		if line, have, expected := firstDifference(got, string(want)); line > 0 {
			t.Errorf("%s:%d differs: rendered %q, and there is %q (%s=1 rewrites it)", golden, line, have, expected, rewriteVariable)
		}
	}
}

// original is the first rendering of an object, and the golden file that shows it.
type original struct{ file, text string }

// originals holds the objects that a golden file already shows, by kind and name.
type originals map[string]original

// abbreviate returns the manifest for a golden file, and records the objects that are new in it.
func (shown originals) abbreviate(t *testing.T, file string, r rendered) string {
	var out strings.Builder
	for document := range strings.SplitSeq("\n"+r.text, "\n---\n") {
		if bare(document) == "" {
			continue
		}
		var object metav1.PartialObjectMetadata
		ok(t, yaml.Unmarshal([]byte(document), &object))
		text := strings.TrimSpace(document) + "\n"
		if object.Kind == "CustomResourceDefinition" {
			text = withoutSchema(t, object.Name, text)
		}
		// Names begin with the agents' name, which fullnameOverride changes.
		key := object.Kind + " " + strings.TrimPrefix(object.Name, agents(t, r).Name)
		first, isShown := shown[key]
		switch {
		case !isShown:
			shown[key] = original{file, text}
			out.WriteString("---\n" + text)
		case first.text == text:
			fmt.Fprintf(&out, "--- # %s %s: as in %s\n", object.Kind, object.Name, first.file)
		default:
			fmt.Fprintf(&out, "--- # %s %s: as in %s, except:\n%s", object.Kind, object.Name, first.file, comment(changes(first.text, text)))
		}
	}
	return out.String()
}

// withoutSchema checks that a CRD has the spec of its generated file, and returns the text before that spec.
func withoutSchema(t *testing.T, name, text string) string {
	plural, group, _ := strings.Cut(name, ".")
	file := "charts/node-mounts/files/" + group + "_" + plural + ".yaml"
	generated, err := os.ReadFile("../../" + file)
	ok(t, err)
	var got, want struct{ Spec any }
	ok(t, yaml.Unmarshal([]byte(text), &got))
	ok(t, yaml.Unmarshal(generated, &want))
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the spec of %s differs from %s", name, file)
	}
	head, _, _ := strings.Cut(text, "\nspec:\n")
	return head + "\nspec: {} # as in " + file + "\n"
}

// changes returns a unified diff without line numbers, which an unrelated change would shift.
func changes(before, after string) string {
	_, hunks, _ := strings.Cut(string(diff.Diff("", []byte(before), "", []byte(after))), " @@\n")
	return regexp.MustCompile(`(?m)^@@ .* @@$`).ReplaceAllString(hunks, "...")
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
	t.Parallel()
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
