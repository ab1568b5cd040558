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
	both := map[string]any{}
	maps.Copy(both, before)
	maps.Copy(both, after)
	for _, key := range slices.Sorted(maps.Keys(both)) {
		name := prefix + key
		from, oldIsMap := before[key].(map[string]any)
		to, newIsMap := after[key].(map[string]any)
		if oldIsMap || newIsMap {
			out = append(out, diffValues(from, to, name+".")...)
			continue
		}
		if oldValue, newValue := formatValue(before[key]), formatValue(after[key]); oldValue != newValue {
			if mayContainSecret(name) {
				oldValue, newValue = "(not shown)", "(not shown)"
			}
			out = append(out, fmt.Sprintf("%s: %s -> %s", name, oldValue, newValue))
		}
	}
	return out
}

// formatValue formats a value as JSON. Helm stores values as JSON, so an int and the float64 read
// back from the release must compare equal.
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

// mayContainSecret reports whether a value can hold a password: a proxy URL, or the agent's extra
// arguments and environment.
func mayContainSecret(name string) bool {
	return strings.HasSuffix(name, ".proxy") || strings.HasPrefix(name, "driver.extra")
}
