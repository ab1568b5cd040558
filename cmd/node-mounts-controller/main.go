// Command node-mounts-controller reconciles MountBinding objects into grants on Pods.
package main

import (
	"os"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/controller/controllercmd"
)

func main() { os.Exit(controllercmd.Main(cmdline.Version(), os.Args[1:], os.Stdout, os.Stderr)) }
