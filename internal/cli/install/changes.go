package install

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// diffValues lists the values that an upgrade changes, each as "name: old -> new".
func diffValues(before, after map[string]any, prefix string) []string {
	var out []string
	both := maps.Clone(before)
	maps.Copy(both, after)
	for _, key := range slices.Sorted(maps.Keys(both)) {
		name := prefix + key
		from, deep := before[key].(map[string]any)
		to, deeper := after[key].(map[string]any)
		if deep || deeper {
			out = append(out, diffValues(from, to, name+".")...)
			continue
		}
		if was, is := formatValue(before[key]), formatValue(after[key]); was != is {
			if mayContainSecret(name) {
				was, is = "(not shown)", "(not shown)"
			}
			out = append(out, fmt.Sprintf("%s: %s -> %s", name, was, is))
		}
	}
	return out
}

// formatValue is a value as JSON: it is read from there where a release has it, and a number
// must be the same number.
func formatValue(value any) string {
	if value == nil {
		return "(none)"
	}
	text, err := json.Marshal(value)
	if err != nil {
		return fmt.Sprint(value)
	}
	return string(text)
}

// mayContainSecret tells whether people put passwords into a value: into the URL of a proxy,
// and into what they add to the agent.
func mayContainSecret(name string) bool {
	return strings.HasSuffix(name, ".proxy") || strings.HasPrefix(name, "driver.extra")
}
