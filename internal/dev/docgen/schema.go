package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// A value has the type of its default. A line `# @schema X` after its comment refines that, where X is
//
//	name          a schema in schemas.yaml
//	{KEY: VALUE}  JSON Schema keywords; the keyword `as` names a schema that they extend
//	[X]           a list of X
//
// The default is always valid, so "" and null need no mention.
const schemaMarker = "@schema "

//go:embed schemas.yaml
var namedSchemas []byte

type schema = map[string]any

// valuesSchema returns values.schema.json for the values whose defaults are in tree.
func valuesSchema(values []value, tree map[string]any) (string, error) {
	g := schemaGenerator{values: map[string]value{}}
	if err := yaml.Unmarshal(namedSchemas, &g.named); err != nil {
		return "", err
	}
	for _, v := range values {
		g.values[v.path] = v
	}
	root, err := g.group("", tree)
	if err != nil {
		return "", err
	}
	root["$schema"] = "http://json-schema.org/draft-07/schema#"
	root["$comment"] = "Written by `make docs`. Edit values.yaml instead."
	root["properties"].(schema)["global"] = schema{"type": "object"} // Helm passes it to every subchart
	text, err := json.MarshalIndent(root, "", "  ")
	return string(text) + "\n", err
}

type schemaGenerator struct {
	named  map[string]schema
	values map[string]value // by path
}

// group returns the schema of a group of values. Helm removes a key that is set to null, which
// suits only lists, maps and values without a default.
func (g schemaGenerator) group(prefix string, defaults map[string]any) (schema, error) {
	properties, required := schema{}, []string{}
	for _, key := range slices.Sorted(maps.Keys(defaults)) {
		v, ok := g.values[prefix+key]
		if !ok {
			return nil, fmt.Errorf("%s has no comment", prefix+key)
		}
		var s schema
		var err error
		if v.group {
			s, err = g.group(v.path+".", defaults[key].(map[string]any))
		} else {
			s, err = g.leaf(v, defaults[key])
		}
		if err != nil {
			return nil, err
		}
		properties[key] = s
		switch defaults[key].(type) {
		case nil, []any, map[string]any:
			if !v.group && s["minItems"] == nil {
				continue
			}
		}
		required = append(required, key)
	}
	return schema{"type": "object", "additionalProperties": false, "properties": properties, "required": required}, nil
}

func (g schemaGenerator) leaf(v value, defaultValue any) (schema, error) {
	s := schema{"description": v.description}
	switch defaultValue.(type) {
	case bool:
		s["type"] = "boolean"
	case float64:
		s["type"] = "integer"
	case string:
		s["type"] = "string"
	case []any:
		s["type"], s["items"] = "array", schema{"type": "string"}
	case map[string]any:
		s["type"], s["additionalProperties"] = "object", schema{"type": "string"}
	}
	var marker any
	if err := yaml.Unmarshal([]byte(v.schema), &marker); err != nil {
		return nil, fmt.Errorf("%s: %w", v.path, err)
	}
	refined, err := g.expand(marker)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", v.path, err)
	}
	maps.Copy(s, refined)
	if pattern, ok := s["pattern"].(string); ok && defaultValue == "" {
		s["pattern"] = "^$|" + pattern
	}
	if defaultValue == nil {
		s["type"] = []any{s["type"], "null"}
	}
	return s, nil
}

func (g schemaGenerator) expand(marker any) (schema, error) {
	switch m := marker.(type) {
	case string:
		if s, ok := g.named[m]; ok {
			return maps.Clone(s), nil
		}
		return nil, fmt.Errorf("%q is not in schemas.yaml, which has %s", m, strings.Join(slices.Sorted(maps.Keys(g.named)), ", "))
	case []any:
		items, err := g.expand(m[0])
		return schema{"items": items}, err
	case map[string]any:
		s, err := g.expand(m["as"])
		if err == nil {
			maps.Copy(s, m)
			delete(s, "as")
		}
		return s, err
	}
	return schema{}, nil
}
