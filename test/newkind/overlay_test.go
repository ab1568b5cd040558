//go:build !newkind

// Package newkind adds a kind as CONTRIBUTING.md describes, by a constant and its entry in the kind table,
// and uses it as its users would.
package newkind

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const (
	constant = "\tKindArchive Kind = \"archive\"\n"
	entry    = `
		{
			Kind: KindArchive, Name: "archive", Delivery: DeliveryBind,
			Summary:    "a directory that no longer changes",
			SourceForm: "path beneath the shared volume",
			ReadOnly:   true,
			ChartValue: sharedVolumeValue,
			source:     relativeSource, keepsSpaces: true,
		},
	}
}
`
)

// The test compiles most of the module again, because nearly every package imports the kind table.
//
//soak:only operations
func TestAnAddedKindIsAConstantAndItsEntryInTheKindTable(t *testing.T) {
	table, err := filepath.Abs("../../grant/kind.go")
	must(t, err)
	text, err := os.ReadFile(table)
	must(t, err)
	constants, rest, known := strings.Cut(string(text), ")\n")
	before, after, found := strings.Cut(rest, "\n\t}\n}\n")
	if !known || !found {
		t.Fatal("the kinds do not end as they did")
	}
	with := filepath.Join(t.TempDir(), "kind.go")
	must(t, os.WriteFile(with, []byte(constants+constant+")\n"+before+entry+after), 0o600))
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{table: with}})
	must(t, err)
	file := filepath.Join(t.TempDir(), "overlay.json")
	must(t, os.WriteFile(file, overlay, 0o600))
	// The story is in archive_test.go; the other packages have tests that walk the table.
	cmd := exec.Command("go", "test", "-vet=off", "-ldflags=-s -w", "-overlay", file, "-tags", "newkind", ".", "../../internal/plan", "../../internal/telemetry", "../../internal/dev/docgen")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
