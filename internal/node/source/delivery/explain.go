package delivery

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// Explain is the one place that turns an error of a delivery into the code and
// the sentence of the answer.
func Explain(err error) (grant.Code, string) {
	if code, text := explainFilesystem(err); text != "" {
		return code, text
	}
	if code, text := explainContent(err); text != "" {
		return code, text
	}
	if code, text := explainProcess(err); text != "" {
		return code, text
	}
	if lost, ok := errors.AsType[*beneath.UnexpectedModeError](err); ok {
		return grant.CodeMountFailed, lost.Error() + ": it drops the sticky bit, or sets modes itself, and the sandbox user could not write there: " +
			"make the folder on the claim and give it to that user, or use storage that keeps modes"
	}
	switch {
	case errors.Is(err, ErrTargetOccupied):
		return grant.CodeMountFailed, ErrTargetOccupied.Error()
	case errors.Is(err, beneath.ErrEscapes):
		return grant.CodeInvalidSource, "the source leads outside the shared claim or through a symbolic link: name the real folder"
	case errors.Is(err, unix.ENOTDIR):
		return grant.CodeInvalidSource, "the source is not a folder"
	case errors.Is(err, unix.ENAMETOOLONG):
		return grant.CodeInvalidSource, "a name in the source is too long for the filesystem"
	case errors.Is(err, ErrClaimMissing):
		return grant.CodeMountFailed, ErrClaimMissing.Error() + ": check the agent's volume and --shared-root"
	case errors.Is(err, ErrReadOnly), errors.Is(err, unix.EROFS):
		return grant.CodeMountFailed, ErrReadOnly.Error() + ": mount it writable, or grant it ro"
	case errors.Is(err, beneath.ErrNotWritable):
		return grant.CodeMountFailed, "the storage made the new folder unwritable for the sandbox user: " + errorText(err)
	case errors.Is(err, mnt.ErrBusy):
		return grant.CodeMountFailed, "the Pod's volume has to be prepared anew, and a program has it open: restart the container, or use another Pod"
	case errors.Is(err, beneath.ErrMounted):
		return grant.CodeMountFailed, "another mount stands at the target: the agent looks again by itself"
	case errors.Is(err, deadline.ErrHung):
		return grant.CodeMountFailed, "the storage does not answer: the agent goes on trying"
	case errors.Is(err, mountcheck.ErrDeleted):
		return grant.CodeMountFailed, mountcheck.ErrDeleted.Error() + ": revoke it, and grant it again"
	case errors.Is(err, fs.ErrNotExist):
		return grant.CodeMountFailed, "the source does not exist: create it, or grant another one"
	}
	return grant.CodeMountFailed, "the mount failed: " + errorText(err)
}

// errorText is the kernel's own word for an error, without the node's paths: no error
// gets into an answer by another way.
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

// isSystemError tells whether an error is one of the system's, which may have paths in it.
func isSystemError(err error) bool {
	_, errno := errors.AsType[unix.Errno](err)
	_, path := errors.AsType[*fs.PathError](err)
	_, link := errors.AsType[*os.LinkError](err)
	return errno || path || link
}
