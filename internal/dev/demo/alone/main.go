// Command alone is the demo of `make demo`: `node-mounts demo` without the rest of
// node-mounts, which takes minutes to compile.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/dev/demo"
)

func main() {
	demo.Main()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // the second signal ends the process at once
	err := demo.Run(ctx, os.Stdout, demo.Text)
	cmdline.Print(os.Stderr, err, cmdline.Hint)
	os.Exit(cmdline.ExitCode(err))
}
