// Command node-mounts-link shows the folders that are mounted into a sandbox in its home
// folder.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/sandbox/link"
)

func main() { os.Exit(link.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr)) }
