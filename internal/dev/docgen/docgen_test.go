package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

func TestWrittenPagesPassTheCheck(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "reference")
	if err := write(dir, pages(nil)); err != nil {
		t.Fatal(err)
	}
	if err := verify(dir, pages(nil)); err != nil {
		t.Errorf("pages just written are called stale: %v", err)
	}
}

func TestCheckNamesTheFirstLineThatDiffers(t *testing.T) {
	dir := t.TempDir()
	want := []page{{"a.md", "one\ntwo\nthree\n"}}
	for name, test := range map[string]struct{ have, wantErr string }{
		"changed":   {"one\n2\nthree\n", "a.md:2 is stale\n  has:  2\n  want: two"},
		"too short": {"one\ntwo", "a.md:3 is stale\n  has:  (end of file)\n  want: three"},
		"too long":  {"one\ntwo\nthree\nfour\n", "a.md:4 is stale\n  has:  four"},
	} {
		t.Run(name, func(t *testing.T) {
			if err := os.WriteFile(filepath.Join(dir, "a.md"), []byte(test.have), 0o600); err != nil {
				t.Fatal(err)
			}
			err := verify(dir, want)
			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got %v, want it to contain %q", err, test.wantErr)
			}
		})
	}
}

func TestCheckFindsMissingAndOrphanedPages(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "old.md"), fmt.Appendf(nil, "# Old\n\n"+generated, "old.go"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "hand.md"), []byte("# Written by hand\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := verify(dir, []page{{"new.md", "text\n"}})
	if err == nil {
		t.Fatal("nothing found")
	}
	if strings.Contains(err.Error(), "hand.md") {
		t.Errorf("a handwritten page is reported: %v", err)
	}
	for _, name := range []string{"old.md", "new.md"} {
		if !strings.Contains(err.Error(), name) {
			t.Errorf("%s is not named in %v", name, err)
		}
	}
}

func TestEveryKindAndCodeHasARow(t *testing.T) {
	kinds, codes := kindsPage(grant.Kinds()), codesPage(grant.Codes())
	for _, k := range grant.Kinds() {
		if row := "\n| " + code(k.Name) + " | " + code(quoteEmpty(string(k.Kind))) + " | " + k.Summary; !strings.Contains(kinds, row) {
			t.Errorf("no row for the kind %q", k.Kind)
		}
		if k.ChartValue != "" && !strings.Contains(kinds, code(k.ChartValue)) {
			t.Errorf("%q: the value that turns it on is not there", k.Kind)
		}
	}
	for _, c := range grant.Codes() {
		if !strings.Contains(codes, "\n| "+code(string(c.Code))+" | ") {
			t.Errorf("no row for the code %s", c.Code)
		}
		if final := map[bool]string{true: "no", false: "yes"}[c.Transient]; !strings.Contains(codes, c.Remedy+" | "+final+" |\n") {
			t.Errorf("the row of the code %s does not show whether it is final: %s", c.Code, final)
		}
	}
}

func TestAReasonHasARowAndPythonEntries(t *testing.T) {
	reasons := []v1alpha1.ReasonInfo{
		{Reason: "Done", State: v1alpha1.MountMounted, Meaning: "It works."},
		{Reason: "Broken", State: v1alpha1.MountFailed, Codes: []grant.Code{"A", "B"}, Meaning: "It failed.", Remedy: `Run "fix".`},
	}
	const rows = "| `Done` | Mounted | It works. | — | — |\n| `Broken` | Failed | It failed. | Run \"fix\". | `A`, `B` |\n"
	if got := reasonsPage(reasons); !strings.HasSuffix(got, rows) {
		t.Errorf("the page is\n%s", got)
	}
	const tables = `STATES = {
    "Done": "Mounted",
    "Broken": "Failed",
}

REMEDIES = {
    "Broken": "Run \"fix\".",
}
`
	if got := pythonReasons(reasons).text; !strings.HasSuffix(got, tables) {
		t.Errorf("the module is\n%s", got)
	}
}

func TestEveryMetricHasARowWithItsLabels(t *testing.T) {
	text := metricsPage([]telemetry.Info{
		{Name: "a_total", Type: "counter", Help: "All of it."},
		{Name: "b_seconds", Type: "histogram", Help: "How long.", Labels: []string{"kind", "code"}},
	}, []telemetry.Info{{Name: "c", Type: "gauge", Help: "Of the relay."}})
	for _, line := range []string{
		"\n| `a_total` | counter | — | All of it. |\n",
		"\n| `b_seconds` | histogram | `kind`, `code` | How long. |\n",
		"\n| `c` | gauge | — | Of the relay. |\n",
	} {
		if !strings.Contains(text, line) {
			t.Errorf("no line %q in\n%s", line, text)
		}
	}
}

func TestTheSchemaFollowsDefaultsAndMarkers(t *testing.T) {
	text := "group:\n  # A.\n  plain: 1\n  # B.\n  # @schema {as: label, maxLength: 5}\n  empty: \"\"\n  # C.\n  # @schema boolean\n  unset: null\n  # D.\n  # @schema [port]\n  list: []\n"
	values, err := readValues(text)
	if err != nil {
		t.Fatal(err)
	}
	tree := map[string]any{"group": map[string]any{"plain": 1.0, "empty": "", "unset": nil, "list": []any{}}}
	got, err := valuesSchema(values, tree)
	got = strings.Join(strings.Fields(got), "")
	for _, want := range []string{
		`"plain":{"description":"A.","type":"integer"}`, `"description":"B.","maxLength":5,"pattern":"^$|^[a-z0-9]`, `"type":["boolean","null"]`,
		`"items":{"maximum":65535,`, `"required":["empty","plain"]`, `"required":["group"]`,
	} {
		if err != nil || !strings.Contains(got, want) {
			t.Errorf("no %s in %s, %v", want, got, err)
		}
	}
	values[1].schema = "nonsense"
	if _, err := valuesSchema(values, tree); err == nil {
		t.Error("an unknown schema is accepted")
	}
}

// commands are one that is shown, with flags and an example, and one that is not.
func commands() *cobra.Command {
	root := &cobra.Command{Use: "tool", Short: "Does things"}
	sub := &cobra.Command{Use: "do THING", Short: "Do a thing", Long: "do does it.", Example: "  tool do it", Run: func(*cobra.Command, []string) {}}
	sub.Flags().StringP("how", "w", "well", "how to do it")
	sub.Flags().Bool("twice", false, "do it again")
	hidden := &cobra.Command{Use: "secret", Hidden: true, Run: func(*cobra.Command, []string) {}}
	root.AddGroup(&cobra.Group{ID: "work", Title: "Work:"})
	sub.GroupID = "work"
	root.AddCommand(sub, hidden)
	return root
}

func TestAProgramHasASectionWithItsFlags(t *testing.T) {
	cmd := &cobra.Command{Use: "keep", Long: "keep keeps."}
	cmd.Flags().String("socket", "/s", "the `path` to listen at")
	text := flagsPage(cmd)
	for _, part := range []string{"\n## keep\n\nkeep keeps.\n", "\n| `--socket` | path | `/s` | the path to listen at |\n"} {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in\n%s", part, text)
		}
	}
}

func TestEveryCommandHasASectionWithItsFlagsAndExamples(t *testing.T) {
	text := cliPage(commands())
	for _, part := range []string{
		"\n| Work | [`do`](#do) |\n",
		"\n## Work\n",
		"\n| [`do`](#do) | Do a thing |\n",
		"\n### do\n\n```\ntool do THING [flags]\n```\n\ndo does it.\n",
		"\n| `-w`, `--how` | string | `well` | how to do it |\n",
		"\n| `--twice` | — | — | do it again |\n",
		"\n```sh\ntool do it\n```\n",
		"\n| 2 | invalid command line |\n",
	} {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in\n%s", part, text)
		}
	}
	if strings.Contains(text, "secret") || strings.Contains(text, "--help") {
		t.Errorf("the page has text that should be left out:\n%s", text)
	}
}

func TestACellCannotBreakItsTable(t *testing.T) {
	var b strings.Builder
	row(&b, "ro|rw", "two\nlines")
	if got := b.String(); got != "| ro\\|rw | two lines |\n" {
		t.Errorf("got %q", got)
	}
}
