// Command node-mounts-bridge mounts a folder that a user shares with `node-mounts share`.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/bridge/bridgecmd"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func main() { os.Exit(bridgecmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr)) }
