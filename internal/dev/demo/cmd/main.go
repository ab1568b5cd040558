// Command cmd runs the demo. `make demo` builds it as bin/demo; it is not released.
//
//	bin/demo           print each step as it happens
//	bin/demo -o json   print one JSON report at the end
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/dev/demo"
)

func main() {
	demo.Main()
	output := flag.String("o", string(demo.Text), "output format: text or json")
	flag.Parse()
	format := demo.Format(*output)
	if flag.NArg() > 0 || format != demo.Text && format != demo.JSON {
		flag.Usage()
		os.Exit(cmdline.ExitUsage)
	}
	ctx, stop := signal.NotifyContext(context.Background(), cmdline.ShutdownSignals()...)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	err := demo.Run(ctx, os.Stdout, format)
	printError(err)
	os.Exit(cmdline.ExitCode(err))
}

func printError(err error) {
	switch {
	case errors.Is(err, context.Canceled):
		fmt.Fprintln(os.Stderr, "error: interrupted")
		err = cmdline.Except(err, context.Canceled)
	case errors.Is(err, demo.ErrOutput) && errors.Is(err, syscall.EPIPE):
		err = cmdline.Except(err, demo.ErrOutput) // `demo | head` closes the pipe on purpose
	}
	cmdline.Print(os.Stderr, err, cmdline.Hint)
}
