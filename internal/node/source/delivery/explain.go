package delivery

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Error is a failure that a mounter has put into words for the Pod's status.
type Error struct {
	Code   grant.Code
	Reason string
	// The delay before a retry doubles from MinBackoff to MaxBackoff. 0 selects the default.
	MinBackoff, MaxBackoff time.Duration
	// Err is the cause, or nil. It may name the node's paths, and appears only in the log.
	Err error
}

func (e *Error) Error() string {
	if e.Err == nil {
		return e.Reason
	}
	return fmt.Sprintf("%s (%v)", e.Reason, e.Err)
}

func (e *Error) Unwrap() error { return e.Err }

// Backoff returns the delay before retrying a mount that has failed count times in a row, most recently with err.
func Backoff(err error, count int) time.Duration {
	first, last := 500*time.Millisecond, 30*time.Second
	if e, ok := errors.AsType[*Error](err); ok {
		first = cmp.Or(e.MinBackoff, first)
		last = cmp.Or(e.MaxBackoff, last)
	}
	const maxDoublings = 10 // prevents an overflow
	doublings := min(max(count-1, 0), maxDoublings)
	return min(first<<doublings, last)
}

// Explain maps an error of a mounter to the code and message for the Pod's status.
func Explain(err error) (grant.Code, string) {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code, e.Reason
	}
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok {
		return refusal.Code, refusal.Message
	}
	if refused, ok := errors.AsType[*secret.RefusedError](err); ok {
		return grant.CodeSecretRefused, refused.Reason
	}
	if unavailable, ok := errors.AsType[storage.UnavailableError](err); ok {
		return grant.CodeStoreUnavailable, "the store is unavailable: " + errorText(unavailable)
	}
	if modeErr, ok := errors.AsType[*beneath.UnexpectedModeError](err); ok {
		return grant.CodeMountFailed, modeErr.Error() + ": the storage drops the sticky bit or sets its own modes, so the sandbox user could not write there: " +
			"create the directory on the shared volume and chown it to that user, or use storage that keeps modes"
	}
	switch {
	case errors.Is(err, secret.ErrUnavailable):
		return grant.CodeMountFailed, "the Secret cannot be read from the API server: the agent keeps retrying"
	case errors.Is(err, beneath.ErrEscapes):
		return grant.CodeInvalidSource, "the source leads outside the shared volume or through a symbolic link: name the real directory"
	case errors.Is(err, unix.ENOTDIR):
		return grant.CodeInvalidSource, "the source is not a directory"
	case errors.Is(err, unix.ENAMETOOLONG):
		return grant.CodeInvalidSource, "a name in the source is too long for the filesystem"
	case errors.Is(err, unix.EROFS):
		return grant.CodeMountFailed, "the shared volume, or the filesystem of the source, is mounted read-only on this node: mount it writable, or grant it ro"
	case errors.Is(err, beneath.ErrNotWritable):
		return grant.CodeMountFailed, "the storage made the new directory unwritable for the sandbox user: " + errorText(err)
	case errors.Is(err, mnt.ErrBusy):
		return grant.CodeMountFailed, "the Pod's volume has to be remounted, but a process has it open: restart the container, or use another Pod"
	case errors.Is(err, beneath.ErrMounted):
		return grant.CodeMountFailed, "something else is mounted at the target: the agent keeps retrying"
	case errors.Is(err, deadline.ErrHung):
		return grant.CodeMountFailed, "the storage does not respond: the agent keeps retrying"
	case errors.Is(err, mountcheck.ErrDeleted):
		return grant.CodeMountFailed, mountcheck.ErrDeleted.Error() + ": the agent mounts it again when it is restored; for a new, empty one, revoke it and grant it again"
	case errors.Is(err, fs.ErrNotExist):
		return grant.CodeMountFailed, "the source does not exist: create it, or grant another one"
	}
	return grant.CodeMountFailed, "the mount failed: " + errorText(err)
}

// ExplainSave maps the error of a save to a code and a message.
func ExplainSave(err error) (grant.Code, string) {
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok {
		return refusal.Code, refusal.Message
	}
	return grant.CodeSaveFailed, errorText(err)
}

// errorText returns the text of a system error without the node's paths. Every system error in a
// status must go through it.
func errorText(err error) string {
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		return fmt.Sprintf("%s (%s)", unix.ErrnoName(errno), errno.Error())
	}
	if path, ok := errors.AsType[*fs.PathError](err); ok {
		return path.Err.Error()
	}
	if link, ok := errors.AsType[*os.LinkError](err); ok {
		return link.Err.Error()
	}
	return err.Error()
}

// isSystemError reports whether err comes from a system call, and so may contain paths.
func isSystemError(err error) bool {
	_, errno := errors.AsType[unix.Errno](err)
	_, path := errors.AsType[*fs.PathError](err)
	_, link := errors.AsType[*os.LinkError](err)
	return errno || path || link
}
