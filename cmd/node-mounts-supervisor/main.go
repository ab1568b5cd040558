// Command node-mounts-supervisor hosts the processes that serve mounts, so that they
// outlive the agent.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/node/supervisorcmd"
)

func main() {
	// Before anything else: a child starts as this program.
	if code, ours := supervisor.Main(os.Args); ours {
		os.Exit(code)
	}
	os.Exit(supervisorcmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr))
}
