package main

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// status converts an error to a FUSE status, and logs it unless it is a bare errno. f.mu must be
// held.
func (f *filesystem) status(operation string, err error) fuse.Status {
	errno, ok := err.(syscall.Errno) //nolint:errorlint // a bare errno is ours; those from libraries are wrapped
	if err == nil || ok {
		return fuse.Status(errno)
	}
	f.logError(operation, err)
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fuse.Status(syscall.ENOSPC)
	case errors.Is(err, errAlreadyStreamed):
		return fuse.Status(syscall.EFBIG)
	case errors.Is(err, objectstore.ErrReplaced):
		return fuse.Status(syscall.ESTALE)
	case objectstore.IsAccessDenied(err):
		return fuse.EACCES
	}
	return fuse.EIO
}

// logInterval rate-limits logging, so that a tenant cannot flood the log.
const logInterval = 10 * time.Second

// logError logs the cause that an errno cannot convey. It omits file names, which are tenant data.
// f.mu must be held.
func (f *filesystem) logError(operation string, err error) {
	if time.Since(f.lastLog) > logInterval {
		f.lastLog = time.Now()
		fmt.Fprintf(os.Stderr, "%s failed: %s\n", operation, objectstore.Sanitize(objectstore.Redact(err), 200))
	}
}
