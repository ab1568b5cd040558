// Command node-mounts-agent mounts the directories that grant annotations request into the running
// Pods of its node.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
	"github.com/datalayer/node-mounts/internal/node/agentcmd"
)

func main() {
	// This must come first: the agent re-executes this binary to confine git, to move a container into its root,
	// and as the watchdog of a frozen filesystem.
	if code, ours := confined.Main(os.Args); ours {
		os.Exit(code)
	}
	if code, ours := pivot.Main(os.Args); ours {
		os.Exit(code)
	}
	if code, ours := fsfreeze.Main(os.Args); ours {
		os.Exit(code)
	}
	os.Exit(agentcmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr))
}
