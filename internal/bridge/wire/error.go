package wire

import (
	"errors"
	"io/fs"
	"syscall"
)

// Error is why something was not done, in numbers that are the same on all systems.
type Error uint64

// errnos has the system's word for each Error, from 1 on. New ones are added at the end.
var errnos = [...]syscall.Errno{
	syscall.EIO, // whatever has no number of its own
	syscall.ENOENT, syscall.EEXIST, syscall.EACCES, syscall.EPERM, syscall.ENOTDIR, syscall.EISDIR, syscall.ENOTEMPTY,
	syscall.EINVAL, syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG, syscall.EROFS, syscall.ENAMETOOLONG, syscall.EXDEV,
	syscall.EMLINK, syscall.EBUSY, syscall.ETXTBSY, syscall.ELOOP, syscall.ESTALE, syscall.EBADF, syscall.EMFILE,
	syscall.ENOTSUP, syscall.EOVERFLOW, syscall.ENOMEM,
}

// ErrorOf is the number of an error, 0 for nil.
func ErrorOf(err error) Error {
	if err == nil {
		return 0
	}
	var number syscall.Errno
	if errors.As(err, &number) {
		for i, known := range errnos {
			if number == known {
				return Error(i + 1)
			}
		}
	}
	switch { // systems that have other words for it
	case errors.Is(err, fs.ErrNotExist):
		return ErrorOf(syscall.ENOENT)
	case errors.Is(err, fs.ErrExist):
		return ErrorOf(syscall.EEXIST)
	case errors.Is(err, fs.ErrPermission):
		return ErrorOf(syscall.EACCES)
	case errors.Is(err, errors.ErrUnsupported):
		return ErrorOf(syscall.ENOTSUP)
	}
	return ErrorOf(syscall.EIO)
}

// Errno is this system's word for it, 0 for none.
func (e Error) Errno() syscall.Errno {
	if e == 0 {
		return 0
	}
	if e > Error(len(errnos)) {
		return syscall.EIO // of a later release
	}
	return errnos[e-1]
}
