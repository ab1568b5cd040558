// Command tenant uses a mount the way workloads do: it keeps files open, works in directories and
// writes until it is stopped. Tests run it in a sandbox, as the sandbox's user. Every command
// prints "ready" once it has started, and its result as one line of JSON when it exits.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/datalayer/node-mounts/test/fscheck"
)

const usage = `usage: tenant COMMAND
  wait                            until SIGTERM; collects orphans as process 1
  hold-open FILE                  keep FILE open until SIGTERM
  write-on-term [-for D] FILE TEXT   at SIGTERM append TEXT for D (2s), then end
  append-loop [-every D] [-record F] FILE   a line each D (50ms), synced, until SIGTERM or an error
  read-loop [-every D] [-record F] FILE     read FILE each D (50ms) until SIGTERM or an error
  append-through, read-through              the same through one descriptor, opened at the beginning
  list-loop [-every D] [-record F] DIR      work in DIR and list it each D (50ms) until SIGTERM or an error
  report [-list DIR]... [-read FILE]... [-append FILE]... ADDRESS   repeat these until SIGTERM, and send each result to ADDRESS
  stat PATH...                    owner, mode and the mount's flags of each
  crash-after D                   end by SIGKILL after D
  listen SOCKET                   print "connected" for each connection
  mutate [-seed N] [-count N] DIR SHADOW    apply the same random operations to both, and compare the results
  write-mapped MAPPED FILE        map MAPPED read-only, change the first byte of FILE, and fail unless the mapping shows that
  tree DIR                        mode, content and links of every path beneath DIR
`

func main() {
	fscheck.Main()
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM, os.Interrupt)
	err := run(os.Args[1:], stop, os.Stdout)
	var wrong usageError
	switch {
	case errors.As(err, &wrong):
		fmt.Fprintf(os.Stderr, "error: %v\n%s", err, usage)
		os.Exit(2)
	case err != nil:
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}
