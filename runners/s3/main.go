// Command node-mounts-s3 serves an S3 bucket as a FUSE filesystem, on a mount that the node agent
// has created.
//
// It runs without capabilities, takes only the agent's endpoint and a proxy from the environment,
// and exits when the filesystem is unmounted. README.md describes the design, and
// docs/reference/buckets.md the behaviour of each system call.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/telemetry/fuselog"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// Exit statuses.
const (
	exitFailed            = 1
	exitUsage             = 2
	exitBadBucket         = 3
	exitCredentialRefused = 4
	exitUploadFailed      = 5
)

// maxErrorLen limits the final error message, in bytes. The parent process keeps no more than that.
const maxErrorLen = 1024

// exitError is an error with an exit status.
type exitError struct {
	status int
	error
}

func exitErrorf(status int, format string, args ...any) error {
	return exitError{status, fmt.Errorf(format, args...)}
}

func exitStatus(err error) int {
	exitErr, ok := errors.AsType[exitError](err)
	switch {
	case ok:
		return exitErr.status
	case errors.Is(err, objectstore.ErrBadBucket):
		return exitBadBucket
	case errors.Is(err, objectstore.ErrCredentialRefused):
		return exitCredentialRefused
	}
	return exitFailed
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", objectstore.Sanitize(err.Error(), maxErrorLen))
		os.Exit(exitStatus(err))
	}
}

func run(args []string) error {
	o, err := parseFlags(args)
	if err != nil {
		return err
	}
	removeTempDir := func() { _ = os.RemoveAll(o.tempDir()) } // serve reports an unusable directory
	removeTempDir()                                           // a process that was killed may have left it
	defer removeTempDir()
	debug.SetGCPercent(400) // the live heap is small, and each request produces much garbage
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	if err := o.readEnvironment(); err != nil {
		return err
	}
	store, err := objectstore.Open(ctx, o.store)
	if err != nil {
		return err
	}
	if !o.readOnly {
		probeConditions(store)
	}
	return serve(ctx, o, store, fuselog.New(os.Stderr))
}

// probeWait is how long the probe may delay the mount. The agent gives a daemon 15 s to start. Tests change it.
var probeWait = 3 * time.Second

// probeConditions finds out whether the server enforces conditional writes, and warns if it does not. A slow probe
// finishes in the background. Until then, writes compare versions first.
func probeConditions(store *objectstore.Store) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if warning := store.ProbeConditions(); warning != "" {
			fmt.Fprintln(os.Stderr, "warning:", warning) // the agent reports it on the Pod
		}
	}()
	select {
	case <-done:
	case <-time.After(probeWait): // the agent reads the warning only once
		fmt.Fprintln(os.Stderr, "warning: the object store is slow to respond, so it is unknown whether it enforces conditional writes")
	}
}
