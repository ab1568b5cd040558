// Command node-mounts-s3 serves a bucket as a filesystem, on a FUSE mount that
// somebody else has made.
//
// It runs without capabilities, from an environment that holds nothing but where
// credentials are asked for, and ends when the mount does. README.md says what the
// filesystem does with each call; docs/reference/buckets.md says it to users.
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

// maxErrorLen is in bytes: whoever runs this program keeps no more of it.
const maxErrorLen = 1024

// An exitError ends the program with a status.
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
	is := exitError{status: exitFailed}
	errors.As(err, &is)
	fmt.Fprintln(os.Stderr, "error:", sanitize(err.Error(), maxErrorLen))
	os.Exit(is.status)
}

func run(args []string) error {
	o, err := parseFlags(args)
	if err != nil {
		return err
	}
	debug.SetGCPercent(400) // what lives is little, and each request leaves much
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	if o.proxy, err = parseProxy(os.Getenv("NODE_MOUNTS_S3_PROXY")); err != nil {
		return err
	}
	over, err := newTransport(o)
	if err != nil {
		return err
	}
	b, err := openBucket(ctx, o, newCredentialCache(os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI"), os.Getenv("AWS_CONTAINER_AUTHORIZATION_TOKEN")), over)
	if err != nil {
		return err
	}
	return serve(ctx, o, b, over, fuselog.New(os.Stderr))
}
