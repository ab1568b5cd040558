// Command node-mounts-s3 serves an S3 bucket as a FUSE filesystem, on a mount that the node agent
// has created.
//
// It runs without capabilities, takes only its credential endpoint and proxy from the environment,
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

	"github.com/datalayer/node-mounts/internal/fuselog"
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
	safeError
}

func (e exitError) Unwrap() error { return e.safeError }

func exitErrorf(status int, format string, args ...any) error {
	return exitError{status, safeError(fmt.Sprintf(format, args...))}
}

func main() {
	err := run(os.Args[1:])
	if err == nil {
		return
	}
	exitErr := exitError{status: exitFailed}
	errors.As(err, &exitErr)
	fmt.Fprintln(os.Stderr, "error:", sanitize(err.Error(), maxErrorLen))
	os.Exit(exitErr.status)
}

func run(args []string) error {
	o, err := parseFlags(args)
	if err != nil {
		return err
	}
	debug.SetGCPercent(400) // the live heap is small, and each request produces much garbage
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	if o.proxy, err = parseProxy(os.Getenv("NODE_MOUNTS_S3_PROXY")); err != nil {
		return err
	}
	httpClient, err := newTransport(o)
	if err != nil {
		return err
	}
	b, err := openBucket(ctx, o, newCredentialCache(os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI"), os.Getenv("AWS_CONTAINER_AUTHORIZATION_TOKEN")), httpClient)
	if err != nil {
		return err
	}
	return serve(ctx, o, b, httpClient, fuselog.New(os.Stderr))
}
