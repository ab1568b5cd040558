package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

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

// optionalColumns are columns of a table that are shown or hidden together.
type optionalColumns struct {
	names []string
	shown bool
}

func shownIf(shown bool, names ...string) optionalColumns {
	return optionalColumns{names: names, shown: shown}
}

// writeColumns is cmdline.WriteTable without the optional columns that are hidden.
func writeColumns(w io.Writer, head []string, rows [][]string, optional ...optionalColumns) error {
	for _, columns := range optional {
		if columns.shown {
			continue
		}
		for _, name := range columns.names {
			column := slices.Index(head, name)
			head = slices.Delete(head, column, column+1)
			for i := range rows {
				rows[i] = slices.Delete(rows[i], column, column+1)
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

// writeDocument writes v as JSON or YAML. Both use the JSON field names, and escape control characters.
func writeDocument(w io.Writer, format outputFormat, v any) error {
	var encoded bytes.Buffer
	enc := json.NewEncoder(&encoded)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("encode the result: %w", err)
	}
	text := escapeJSON(encoded.String())
	if format == formatYAML {
		var err error
		if text, err = yaml.JSONToYAML(text); err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
	}
	_, err := w.Write(text)
	return err
}

// escapeJSON escapes the unprintable characters that JSON allows in a string, such as U+009B, which starts a command to
// a terminal. No control character is beyond U+FFFF.
func escapeJSON(text string) (escaped []byte) {
	for _, r := range text {
		if r == '\n' || r > 0xffff || unicode.IsPrint(r) {
			escaped = utf8.AppendRune(escaped, r)
		} else {
			escaped = fmt.Appendf(escaped, `\u%04x`, r)
		}
	}
	return escaped
}
