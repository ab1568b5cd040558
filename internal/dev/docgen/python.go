package main

import (
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/grant"
)

const pythonDir = "python/src/node_mounts"

// pythonCodes returns the Python client's table of codes. Go's quoted strings are valid in Python.
func pythonCodes(codes []grant.CodeInfo) page {
	var remedies, transient strings.Builder
	for _, c := range codes {
		fmt.Fprintf(&remedies, "    %q: %q,\n", c.Code, c.Remedy)
		if c.Transient {
			fmt.Fprintf(&transient, "    %q,\n", c.Code)
		}
	}
	return page{"_codes.py", "# Generated from grant/code.go by `make docs`. Do not edit.\n\n" +
		"REMEDIES = {\n" + remedies.String() + "}\n\n" +
		"# These clear without any action, so they do not end a wait.\nTRANSIENT = {\n" + transient.String() + "}\n"}
}
