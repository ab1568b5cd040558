// Command node-mounts-relay connects users' shared folders to the sandboxes that mount them.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/bridge/relaycmd"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func main() { os.Exit(relaycmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr)) }
