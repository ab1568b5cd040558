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
	"github.com/datalayer/node-mounts/internal/node/source/anchor"
)

// Explain maps an error of a mounter to the code and message for the Pod's status.
func Explain(err error) (grant.Code, string) {
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok {
		return refusal.Code, refusal.Message
	}
	if claim, ok := errors.AsType[*claimError](err); ok {
		code, text := Explain(claim.err)
		return code, "claim " + claim.name + ": " + text
	}
	if code, text := explainFilesystem(err); text != "" {
		return code, text
	}
	if code, text := explainContent(err); text != "" {
		return code, text
	}
	if code, text := explainProcess(err); text != "" {
		return code, text
	}
	if modeErr, ok := errors.AsType[*beneath.UnexpectedModeError](err); ok {
		return grant.CodeMountFailed, modeErr.Error() + ": the storage drops the sticky bit or sets its own modes, so the sandbox user could not write there: " +
			"create the directory on the claim and chown it to that user, or use storage that keeps modes"
	}
	switch {
	case errors.Is(err, ErrTargetOccupied):
		return grant.CodeMountFailed, ErrTargetOccupied.Error()
	case errors.Is(err, anchor.ErrNoVolume):
		return grant.CodeHolderFailed, anchor.ErrNoVolume.Error() + ": image volumes need containerd 2.1 or CRI-O 1.31"
	case errors.Is(err, anchor.ErrEmptyImage):
		return grant.CodeInvalidSource, anchor.ErrEmptyImage.Error() + ", as happens with an OCI artifact: build an image with `FROM scratch` and `COPY`, and grant it under a new tag"
	case errors.Is(err, beneath.ErrEscapes):
		return grant.CodeInvalidSource, "the source leads outside the claim or through a symbolic link: name the real directory"
	case errors.Is(err, unix.ENOTDIR):
		return grant.CodeInvalidSource, "the source is not a directory"
	case errors.Is(err, unix.ENAMETOOLONG):
		return grant.CodeInvalidSource, "a name in the source is too long for the filesystem"
	case errors.Is(err, ErrWholeClaim):
		return grant.CodeInvalidSource, ErrWholeClaim.Error() + ": name a directory on it"
	case errors.Is(err, ErrReserved):
		return grant.CodeInvalidSource, ErrReserved.Error() + ": name another one"
	case errors.Is(err, ErrClaimAmbiguous):
		return grant.CodeMountFailed, ErrClaimAmbiguous.Error() + ": move that directory away, or choose another name in sharedClaim.extra"
	case errors.Is(err, ErrClaimMissing):
		return grant.CodeMountFailed, ErrClaimMissing.Error() + ": check the agent's volume and sharedClaim.mountPath"
	case errors.Is(err, ErrReadOnly), errors.Is(err, unix.EROFS):
		return grant.CodeMountFailed, ErrReadOnly.Error() + ": mount it writable, or grant it ro"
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

// ExplainSnapshot maps an error of Snapshotter.Snapshot to the code and message for the snapshot's status.
func ExplainSnapshot(err error) (grant.Code, string) {
	if refusal, ok := errors.AsType[*grant.Refusal](err); ok {
		return refusal.Code, refusal.Message
	}
	return grant.CodeSnapshotFailed, errorText(err)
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
