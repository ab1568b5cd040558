// Command node-mounts-sandbox runs in a Pod: it waits for mounts, starts the application, and links
// mounts into the home directory.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/sandbox"
)

func main() { os.Exit(sandbox.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr)) }
