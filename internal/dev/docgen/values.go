package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/charts"
)

// chartDir is the chart's directory, relative to the module's root.
const chartDir = "charts/node-mounts"

// chartPages returns the chart's README and values schema.
func chartPages() ([]page, error) {
	chart, err := charts.NodeMounts()
	if err != nil {
		return nil, err
	}
	text, err := fs.ReadFile(chart, "values.yaml")
	if err != nil {
		return nil, err
	}
	var tree map[string]any
	values, err := readValues(string(text))
	if err := errors.Join(err, yaml.Unmarshal(text, &tree)); err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(chartDir, "values.yaml"), err)
	}
	schema, err := valuesSchema(values, tree)
	return []page{{"README.md", valuesPage(values)}, {"values.schema.json", schema}}, err
}

// value is a chart value with the comment above it. A group is a value whose children are
// documented individually; its own default is not shown.
type value struct {
	path, description string
	defaultJSON       string
	schema            string // what follows schemaMarker
	group             bool
}

var valueKey = regexp.MustCompile(`\A( *)([A-Za-z][A-Za-z0-9]*):`)

// readValues parses a values.yaml in block style with two-space indentation. It fails unless every
// value or one of its ancestors has a comment.
func readValues(text string) ([]value, error) {
	var tree map[string]any
	if err := yaml.UnmarshalStrict([]byte(text), &tree); err != nil {
		return nil, err
	}
	var all []value
	var path, comment []string
	var schema string
	for n, line := range strings.Split(text, "\n") {
		trimmed := strings.TrimSpace(line)
		key := valueKey.FindStringSubmatch(line)
		switch {
		case strings.HasPrefix(trimmed, "# "+schemaMarker):
			schema = strings.TrimPrefix(trimmed, "# "+schemaMarker)
			continue
		case strings.HasPrefix(trimmed, "#"):
			comment = append(comment, strings.TrimSpace(strings.TrimPrefix(trimmed, "#")))
			continue
		case key != nil:
			depth := len(key[1]) / 2
			if depth > len(path) {
				return nil, fmt.Errorf("line %d is indented by more than a level", n+1)
			}
			path = append(path[:depth:depth], key[2])
			v := value{path: strings.Join(path, "."), description: strings.Join(comment, " "), schema: schema}
			if v.description == "" && !documented(all, v.path) && !isMap(tree, path) {
				return nil, fmt.Errorf("line %d: %s has no comment", n+1, v.path)
			}
			all = append(all, v)
		}
		comment, schema = nil, ""
	}
	// A key without a comment in or below it is part of its parent's default.
	described := slices.DeleteFunc(slices.Clone(all), func(v value) bool { return v.description == "" })
	all = slices.DeleteFunc(all, func(v value) bool {
		return !slices.ContainsFunc(described, func(d value) bool { return strings.HasPrefix(d.path+".", v.path+".") })
	})
	return all, fillDefaults(all, tree)
}

// documented reports whether an ancestor of path has a comment.
func documented(all []value, path string) bool {
	for _, v := range all {
		if v.description != "" && strings.HasPrefix(path, v.path+".") {
			return true
		}
	}
	return false
}

func isMap(tree map[string]any, path []string) bool {
	_, ok := lookup(tree, path).(map[string]any)
	return ok
}

func lookup(tree map[string]any, path []string) any {
	var here any = tree
	for _, key := range path {
		m, ok := here.(map[string]any)
		if !ok {
			return nil
		}
		here = m[key]
	}
	return here
}

// fillDefaults sets the group and defaultJSON fields of all values.
func fillDefaults(all []value, tree map[string]any) error {
	for i := range all {
		v := &all[i]
		for _, other := range all {
			v.group = v.group || strings.HasPrefix(other.path, v.path+".")
		}
		text, err := json.Marshal(lookup(tree, strings.Split(v.path, ".")))
		if err != nil {
			return err
		}
		v.defaultJSON = string(text)
	}
	return nil
}

func valuesPage(values []value) string {
	var b strings.Builder
	b.WriteString("# Chart node-mounts\n\n")
	b.WriteString("<!-- Written by `make docs`. Edit the comments in values.yaml instead. -->\n\n")
	b.WriteString("Runs the Node Mounts agent on every node. For installation steps and checks, see\n" +
		"[the guide](https://github.com/datalayer/node-mounts/blob/main/docs/operations/install.md). The minimal values are:\n\n" +
		"```yaml\nnamespaces: [sandboxes]\nsharedVolume:\n  claimName: shared-fs   # in the release's namespace\n```\n\n" +
		"The chart rejects keys that are not in these tables, and incompatible combinations of values.\n")
	var own []value // top-level values that are not groups
	for i, v := range values {
		if strings.Contains(v.path, ".") {
			continue
		}
		if !v.group {
			own = append(own, v)
			continue
		}
		fmt.Fprintf(&b, "\n## %s\n\n", v.path)
		if v.description != "" {
			b.WriteString(v.description + "\n\n")
		}
		var below []value
		for _, other := range values[i+1:] {
			if strings.HasPrefix(other.path, v.path+".") && (!other.group || other.description != "") {
				below = append(below, other)
			}
		}
		valueTable(&b, below)
	}
	b.WriteString("\n## General\n\n")
	valueTable(&b, own)
	return b.String()
}

func valueTable(b *strings.Builder, values []value) {
	table(b, "Value", "Default", "Description")
	for _, v := range values {
		text := code(v.defaultJSON)
		if v.group {
			text = ""
		}
		row(b, code(v.path), text, v.description)
	}
}
