// Command node-mounts-supervisor runs the processes that serve mounts, so that they survive a
// restart of the agent.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/node/supervisorcmd"
)

func main() {
	// This must come first: the supervisor starts each child by re-executing this binary.
	if code, ours := confined.Main(os.Args); ours {
		os.Exit(code)
	}
	os.Exit(supervisorcmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr))
}
