package main

import (
	"fmt"
	"strings"

	nodechecks "github.com/datalayer/node-mounts/internal/cli/verify"
)

func checksPage(checks []nodechecks.Check, steps []string) string {
	var b strings.Builder
	b.WriteString("# Checks\n\n")
	fmt.Fprintf(&b, generated, "internal/cli/verify/verify.go")
	b.WriteString("The checks that `node-mounts verify` runs, in order ([how to use it](../operations/troubleshoot.md)).\n\n")
	table(&b, "Check", "What a failure means", "What to do")
	for _, c := range checks {
		row(&b, c.Name, c.Impact, c.Remedy)
	}
	b.WriteString("\nWith `--probe`, it also verifies on each node that\n\n")
	for i, s := range steps {
		fmt.Fprintf(&b, "%d. %s\n", i+1, s)
	}
	return b.String()
}
