package main

import (
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli"
)

const pythonDir = "python/src/node_mounts"

func allReasons() []v1alpha1.ReasonInfo { return append(v1alpha1.Reasons(), cli.PythonReasons()...) }

// pythonReasons returns the Python client's tables of reasons. Go's quoted strings are valid in Python.
func pythonReasons(reasons []v1alpha1.ReasonInfo) page {
	var names, states, remedies strings.Builder
	for _, r := range reasons {
		fmt.Fprintf(&names, "    %q,\n", r.Reason)
		if r.State != "" {
			fmt.Fprintf(&states, "    %q: %q,\n", r.Reason, r.State)
		}
		if r.Remedy != "" {
			fmt.Fprintf(&remedies, "    %q: %q,\n", r.Reason, r.Remedy)
		}
	}
	return page{"_reasons.py", "# Generated from api/v1alpha1/reason.go and internal/cli/explain_python.go by `make docs`. Do not edit.\n\n" +
		"from typing import Literal\n\nReason = Literal[\n" + names.String() + "]\n\n" +
		"STATES = {\n" + states.String() + "}\n\nREMEDIES = {\n" + remedies.String() + "}\n"}
}
