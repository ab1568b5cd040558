// Command node-mounts-link runs in a sandbox and symlinks each mount into the home folder.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/sandbox/link"
)

func main() { os.Exit(link.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr)) }
