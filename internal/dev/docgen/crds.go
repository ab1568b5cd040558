package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"
)

// crd is the part of a CustomResourceDefinition that the reference shows.
type crd struct {
	Spec struct {
		Group, Scope string
		Names        struct{ Kind string }
		Versions     []struct {
			Name   string
			Schema struct{ OpenAPIV3Schema fieldSchema }
		}
	}
}

type fieldSchema struct {
	Type, Description           string
	Properties                  map[string]fieldSchema
	Items, AdditionalProperties *fieldSchema
	Required, Enum              []string
	Default, Minimum, Maximum   json.RawMessage
	MaxItems                    json.RawMessage
	IsIntOrString               bool `json:"x-kubernetes-int-or-string"`
}

func readCRDs(dir string) ([]crd, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.yaml"))
	if err != nil {
		return nil, err
	}
	crds := make([]crd, len(files))
	for i, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if err := yaml.Unmarshal(text, &crds[i]); err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
		if n := len(crds[i].Spec.Versions); n != 1 {
			return nil, fmt.Errorf("%s must be a CRD with one version, but has %d", file, n)
		}
	}
	return crds, nil
}

// crdWriter writes one table for each distinct object. Fields of the same type link to the same table.
type crdWriter struct {
	text    strings.Builder
	objects []crdObject
}

type crdObject struct {
	path   string // of the first field of this type, such as Workspace.spec.base
	schema fieldSchema
}

func crdsPage(crds []crd) string {
	var w crdWriter
	w.text.WriteString("# Custom resources\n\n")
	w.text.WriteString(marker + " from the CRDs. Edit the comments in api/v1alpha1, and run `make generate docs`. -->\n\n")
	w.text.WriteString("This page lists the fields of every custom resource. In a cluster, `kubectl explain` prints the same descriptions.\n" +
		"Fields of the same type share a table. The API server enforces further rules, and its errors explain them.\n\n")
	table(&w.text, "Kind", "API version", "Scope")
	for _, c := range crds {
		row(&w.text, headingLink(c.Spec.Names.Kind, c.Spec.Names.Kind), code(c.Spec.Group+"/"+c.Spec.Versions[0].Name), c.Spec.Scope)
	}
	for _, c := range crds {
		root := c.Spec.Versions[0].Schema.OpenAPIV3Schema
		for _, standard := range []string{"apiVersion", "kind", "metadata"} {
			delete(root.Properties, standard)
		}
		fmt.Fprintf(&w.text, "\n## %s\n\n%s\n\n", c.Spec.Names.Kind, root.Description)
		w.writeFields(crdObject{c.Spec.Names.Kind, root})
	}
	return w.text.String()
}

// writeFields writes an object's table, followed by the tables of the objects that it is the first to use.
func (w *crdWriter) writeFields(o crdObject) {
	known := len(w.objects)
	table(&w.text, "Field", "Type", "Description")
	for _, name := range slices.Sorted(maps.Keys(o.schema.Properties)) {
		field := o.schema.Properties[name]
		if name == "status" { // its default is only a placeholder for the controller's first report
			field.Default = nil
		}
		kind := w.typeName(o.path+"."+name, field)
		if slices.Contains(o.schema.Required, name) {
			kind += ", required"
		}
		row(&w.text, code(name), kind, describeField(field))
	}
	for _, nested := range w.objects[known:] {
		fmt.Fprintf(&w.text, "\n### %s\n\n", nested.path)
		w.writeFields(nested)
	}
}

// typeName returns a field's type in Markdown, and adds a new type of object to w.objects.
func (w *crdWriter) typeName(path string, s fieldSchema) string {
	switch {
	case s.IsIntOrString:
		return "quantity"
	case s.Items != nil:
		return "list of " + w.typeName(path, *s.Items)
	case s.AdditionalProperties != nil:
		return "map of " + w.typeName(path, *s.AdditionalProperties)
	case len(s.Properties) == 0:
		return s.Type
	}
	for _, o := range w.objects {
		if reflect.DeepEqual(o.schema.Properties, s.Properties) && slices.Equal(o.schema.Required, s.Required) {
			return headingLink("object", o.path)
		}
	}
	w.objects = append(w.objects, crdObject{path, s})
	return headingLink("object", path)
}

func describeField(s fieldSchema) string {
	text := escapeMarkdown(s.Description)
	values := s.Enum
	if s.Items != nil {
		text = strings.TrimSpace(text + " " + escapeMarkdown(s.Items.Description))
		values = s.Items.Enum
	}
	for _, fact := range []struct{ name, value string }{
		{"Values", strings.Join(values, "`, `")},
		{"Default", string(s.Default)},
		{"Minimum", string(s.Minimum)},
		{"Maximum", string(s.Maximum)},
		{"Maximum items", string(s.MaxItems)},
	} {
		if fact.value != "" {
			text += fmt.Sprintf(" %s: %s.", fact.name, code(fact.value))
		}
	}
	return text
}

// escapeMarkdown keeps patterns such as "a/*" and placeholders such as <name> visible. It leaves code spans unchanged.
func escapeMarkdown(text string) string {
	parts := strings.Split(text, "`")
	for i := 0; i < len(parts); i += 2 {
		parts[i] = strings.NewReplacer("*", `\*`, "[", `\[`, "<", "&lt;").Replace(parts[i])
	}
	return strings.Join(parts, "`")
}

// headingLink returns a link to a heading without spaces on the same page.
func headingLink(text, heading string) string {
	return fmt.Sprintf("[%s](#%s)", text, strings.ToLower(strings.ReplaceAll(heading, ".", "")))
}
