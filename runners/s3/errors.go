package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// status converts an error to a FUSE status. f.mu must be held.
//
// A bare errno is a result that this package has chosen, and reaches the kernel as it is. So never wrap one on its way
// here. Every other error is logged with the operation, and mapped to the few errnos that a program can act on.
func (f *filesystem) status(operation string, err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	if errno, ok := err.(syscall.Errno); ok { //nolint:errorlint // a bare errno is ours; those from libraries are wrapped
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

// warnings counts the events that warn reports.
type warnings struct {
	lostFiles     int           // the files whose changes were discarded
	lostCause     syscall.Errno // why the last of them was discarded
	repeatedFiles int           // the files that are uploaded again and again, see countUpload
	printed       string        // the text of the last warning
}

// warn prints a warning about changes that are not stored, unless it is the same as before. The agent reports it on the
// Pod, because programs ignore the errors of close(2), and munmap(2) has none. It locks f.mu.
func (f *filesystem) warn() {
	f.mu.Lock()
	defer f.mu.Unlock()
	text := strings.Join(f.currentWarnings(), "; ")
	if text == f.warnings.printed {
		return
	}
	f.warnings.printed = text
	fmt.Fprintln(os.Stderr, "warning:", cmp.Or(text, "requests have failed for a while; none is being retried now"))
}

// currentWarnings returns one text for each kind of problem. Of several errors it shows the one that sorts first, so
// that the text does not change with the order of a map.
func (f *filesystem) currentWarnings() (texts []string) {
	if count := f.warnings.lostFiles; count > 0 {
		texts = append(texts, fmt.Sprintf("changes to %d file(s) were lost: %v", count, explainLoss(f.warnings.lostCause)))
	}
	var uploadErrors []string
	for wb := range f.buffers {
		if wb.uploadErr != nil && wb.isCurrent() {
			uploadErrors = append(uploadErrors, objectstore.Redact(wb.uploadErr))
		}
	}
	if len(uploadErrors) > 0 {
		texts = append(texts, fmt.Sprintf("%d file(s) are not uploaded yet, and are lost if the mount ends first: %s",
			len(uploadErrors), slices.Min(uploadErrors)))
	}
	var deleteErrors []string
	for _, err := range f.failedCleanups {
		deleteErrors = append(deleteErrors, objectstore.Redact(err))
	}
	if len(deleteErrors) > 0 {
		texts = append(texts, fmt.Sprintf("%d rename(s) have not deleted the old name yet, which stays if the mount ends first: %s",
			len(deleteErrors), slices.Min(deleteErrors)))
	}
	if count := f.warnings.repeatedFiles; count > 0 {
		texts = append(texts, fmt.Sprintf("%d file(s) were stored again and again while unfinished, because their writer keeps closing duplicates of its descriptor: "+
			"write such files outside the bucket and copy them, or give gguf use_temp_file=True", count))
	}
	return texts
}

// explainLoss returns what an errno means as the cause of lost changes.
func explainLoss(errno syscall.Errno) error {
	switch errno {
	case syscall.EFBIG:
		return errAlreadyStreamed
	case syscall.ESTALE, syscall.EEXIST:
		return objectstore.ErrReplaced
	}
	return errno
}
