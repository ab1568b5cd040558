// Command node-mounts-agent mounts the directories that grant annotations request into the running
// Pods of its node.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/node/agentcmd"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
)

func main() {
	// This must come first: the agent re-executes this binary to confine git, and git runs it as
	// its credential helper.
	if code, ours := checkout.Main(os.Args); ours {
		os.Exit(code)
	}
	os.Exit(agentcmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr))
}
