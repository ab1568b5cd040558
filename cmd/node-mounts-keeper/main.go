// Command node-mounts-keeper hosts the processes that serve mounts, so that they
// outlive the agent.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/node/keeper"
	"github.com/datalayer/node-mounts/internal/node/keepercmd"
)

func main() {
	// Before anything else: a child starts as this program.
	if code, ours := keeper.Main(os.Args); ours {
		os.Exit(code)
	}
	os.Exit(keepercmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr))
}
