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

// maxKeyDistance is how many letters apart a key of values and the one that is meant
// may be.
const maxKeyDistance = 3

// valueSchema is as much of a chart's schema as says which keys there are. Where it has
// none, any key will do.
type valueSchema struct {
	Properties map[string]valueSchema `json:"properties"`
	Type       any                    `json:"type"`
}

// suggestValues asks for each key that the chart does not have whether one that is like it
// was meant, "" where none is.
func suggestValues(schema []byte, values map[string]any) string {
	var root valueSchema
	if json.Unmarshal(schema, &root) != nil {
		return "" // the refusal itself has been told
	}
	return strings.Join(root.suggestions(values, "", root.paths("")), " ")
}

// paths are those of all keys, sorted.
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
			deeper, _ := values[key].(map[string]any)
			out = append(out, below.suggestions(deeper, prefix+key+".", all)...)
			continue
		}
		nearest := cmdline.Nearest(prefix+key, all, maxKeyDistance)
		if i := slices.IndexFunc(all, func(p string) bool { return strings.HasSuffix(p, "."+key) }); nearest == "" && i >= 0 {
			nearest = all[i] // the right name in a wrong place
		}
		if nearest != "" {
			out = append(out, fmt.Sprintf("%s%s: is %s meant?", prefix, key, nearest))
		}
	}
	return out
}

// schemaError is a refusal by the schema as one sentence.
func schemaError(err error) error {
	var lines []string
	for line := range strings.Lines(err.Error()) {
		if line, found := strings.CutPrefix(strings.TrimSpace(line), "- "); found {
			if value, _, found := strings.Cut(line, " does not match pattern "); found {
				line = value + " is not a valid value" // and no regular expression
			}
			lines = append(lines, line)
		}
	}
	if len(lines) == 0 {
		return fmt.Errorf("the values are not those of the chart: %w", err)
	}
	return errors.New("the values are not those of the chart: " + strings.Join(lines, "; "))
}
