package cli

import (
	"cmp"
	"encoding/json"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// outputFormat is a value of -o.
type outputFormat string

const (
	formatTable = "table"
	formatWide  = "wide"
	formatJSON  = "json"
	formatYAML  = "yaml"
	formatText  = "text"
)

// addFlag adds -o with the given formats. The first is the default.
func (o *outputFormat) addFlag(cmd *cobra.Command, formats ...string) {
	cmd.Flags().StringVarP((*string)(o), "output", "o", formats[0], "`format`: "+strings.Join(formats, ", "))
	checkOneOf(cmd, "output", formats...)
}

// structured reports whether the format is JSON or YAML.
func (o outputFormat) structured() bool { return o == formatJSON || o == formatYAML }

// writeColumns is cmdline.WriteTable without the columns that hidden has as true. A key lists their names.
func writeColumns(w io.Writer, head []string, rows [][]string, hidden map[string]bool) error {
	for names, hide := range hidden {
		for name := range strings.FieldsSeq(names) {
			if i := slices.Index(head, name); hide {
				head = slices.Delete(head, i, i+1)
				for j := range rows {
					rows[j] = slices.Delete(rows[j], i, i+1)
				}
			}
		}
	}
	return cmdline.WriteTable(w, head, rows)
}

// terminalWidth returns the columns that a line may fill without wrapping, or 0 unless w is a terminal.
func terminalWidth(w io.Writer) int {
	file, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(file.Fd())) {
		return 0
	}
	columns, _, _ := term.GetSize(int(file.Fd())) // 0 if unknown
	return cmp.Or(columns, 80) - 1
}

// writeDocument writes v as JSON or YAML. Both use the JSON field names.
func writeDocument(w io.Writer, format outputFormat, v any) error {
	if format == formatYAML {
		b, err := yaml.Marshal(v)
		if err == nil {
			_, err = w.Write(b)
		}
		return err
	}
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}
