package install

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// maxKeyDistance is the largest edit distance at which a value key is suggested.
const maxKeyDistance = 3

// valueSchema is the part of the chart's JSON schema that lists the keys. A node without properties
// accepts any key.
type valueSchema struct {
	Properties map[string]valueSchema `json:"properties"`
	Type       any                    `json:"type"`
}

// suggestValues returns corrections for unknown keys and for strings that need --set-string, or ""
// if it has none.
func suggestValues(schema []byte, values map[string]any) string {
	var root valueSchema
	if json.Unmarshal(schema, &root) != nil {
		return "" // the caller reports the schema error
	}
	return strings.Join(root.suggestions(values, "", root.paths("")), " ")
}

// paths returns the sorted, dotted paths of all keys.
func (s valueSchema) paths(prefix string) []string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(s.Properties)) {
		out = append(append(out, prefix+key), s.Properties[key].paths(prefix+key+".")...)
	}
	return out
}

func (s valueSchema) suggestions(values map[string]any, prefix string, all []string) []string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if below, known := s.Properties[key]; known || len(s.Properties) == 0 {
			if _, isText := values[key].(string); below.Type == "string" && !isText && values[key] != nil {
				out = append(out, fmt.Sprintf("use --set-string %s%s=%v", prefix, key, values[key]))
			}
			newIsMap, _ := values[key].(map[string]any)
			out = append(out, below.suggestions(newIsMap, prefix+key+".", all)...)
			continue
		}
		nearest := cmdline.Nearest(prefix+key, all, maxKeyDistance)
		if i := slices.IndexFunc(all, func(p string) bool { return strings.HasSuffix(p, "."+key) }); nearest == "" && i >= 0 {
			nearest = all[i] // the right key under the wrong parent
		}
		if nearest != "" {
			out = append(out, fmt.Sprintf("%s%s: did you mean %s?", prefix, key, nearest))
		}
	}
	return out
}

// schemaError formats a schema validation error as one line.
func schemaError(err error) error {
	var lines []string
	for line := range strings.Lines(err.Error()) {
		if line, found := strings.CutPrefix(strings.TrimSpace(line), "- "); found {
			if value, _, found := strings.Cut(line, " does not match pattern "); found {
				line = value + " is not a valid value" // omit the regular expression
			}
			lines = append(lines, line)
		}
	}
	if len(lines) == 0 {
		return fmt.Errorf("invalid chart values: %w", err)
	}
	return errors.New("invalid chart values: " + strings.Join(lines, "; "))
}
