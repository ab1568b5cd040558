package main

import (
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

const pythonDir = "python/src/node_mounts"

// pythonReasons returns the Python client's tables of reasons. Go's quoted strings are valid in Python.
func pythonReasons(reasons []v1alpha1.ReasonInfo) page {
	var states, remedies strings.Builder
	for _, r := range reasons {
		fmt.Fprintf(&states, "    %q: %q,\n", r.Reason, r.State)
		if r.Remedy != "" {
			fmt.Fprintf(&remedies, "    %q: %q,\n", r.Reason, r.Remedy)
		}
	}
	return page{"_reasons.py", "# Generated from api/v1alpha1/reason.go by `make docs`. Do not edit.\n\n" +
		"STATES = {\n" + states.String() + "}\n\nREMEDIES = {\n" + remedies.String() + "}\n"}
}
