package main

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestFieldsOfOneTypeShareATable(t *testing.T) {
	const definition = `
spec:
  names: {kind: Thing}
  versions:
  - schema:
      openAPIV3Schema:
        required: [first]
        properties:
          metadata: {type: object}
          first: &mount
            description: Matches a/*.
            properties:
              mode: {type: string, description: The mode., enum: [ro, rw], default: ro}
          others: {description: More., items: *mount, maxItems: 3}
`
	var c crd
	if err := yaml.Unmarshal([]byte(definition), &c); err != nil {
		t.Fatal(err)
	}
	const want = "---|\n| `first` | [object](#thingfirst), required | Matches a/\\*. |\n" +
		"| `others` | list of [object](#thingfirst) | More. Matches a/\\*. Maximum items: `3`. |\n" +
		"\n### Thing.first\n\n| Field | Type | Description |\n|---|---|---|\n" +
		"| `mode` | string | The mode. Values: `ro`, `rw`. Default: `\"ro\"`. |\n"
	if got := crdsPage([]crd{c}); !strings.HasSuffix(got, want) {
		t.Errorf("the page is\n%s", got)
	}
}
