// Command node-mounts-agent mounts what grant annotations ask for into the
// running Pods of this node.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/node/agentcmd"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
)

func main() {
	// Before anything else: git runs as this program, confined, and asks it for
	// credentials.
	if code, ours := checkout.Main(os.Args); ours {
		os.Exit(code)
	}
	os.Exit(agentcmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr))
}
