// Package mountcheck gathers evidence that a mount is what was granted: that its
// storage answers, and that the Pod's containers see it.
package mountcheck

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// ErrNotAMount says that a plain directory stands where a mount should.
var ErrNotAMount = errors.New("the mount is not there")

// ErrDeleted says that the mounted folder was deleted on its storage. The mount
// stands; nothing can be read or made in it.
var ErrDeleted = errors.New("the folder was deleted while it was mounted")

// threadsPerFilesystem is how many calls to one filesystem may be under way or hang
// together.
const threadsPerFilesystem = 32

// FilesystemKey is what a thread is charged to that a filesystem hangs, so that one that
// is dead leaves the others alone, whatever lies on it and whoever asks.
func FilesystemKey(dev mnt.Dev) deadline.Key {
	return deadline.Key{Name: "filesystem:" + dev.String(), Limit: threadsPerFilesystem, Shared: true}
}

// ReadDir reads the directory, and then asks its server: a client keeps names and
// attributes, and some of them open a folder without a question, so that reading
// alone goes on well for long after a server has gone. A storage that squashes root
// may refuse the agent what it gives the user. That is an answer too. It may hang.
// Errors: ErrDeleted, or the storage's.
func ReadDir(dir *beneath.Dir) error {
	// A fresh description of the same directory: O_PATH descriptors read nothing.
	f, err := os.Open("/proc/self/fd/" + strconv.Itoa(dir.Fd()))
	if errors.Is(err, fs.ErrPermission) {
		return Stat(dir)
	}
	if err != nil {
		return wrapDeleted(err)
	}
	defer f.Close()
	if _, err := f.ReadDir(1); err != nil && !errors.Is(err, io.EOF) {
		return wrapDeleted(err)
	}
	return Stat(dir)
}

// Stat asks the server of a directory for its attributes, whatever the client keeps
// of them. It may hang. Errors: ErrDeleted, or the storage's.
func Stat(dir *beneath.Dir) error {
	var stx unix.Statx_t
	return wrapDeleted(beneath.IgnoringEINTR(func() error {
		return unix.Statx(dir.Fd(), "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, &stx)
	}))
}

// Statfs asks a filesystem how much room it has. The kernel keeps no answer to that,
// and a process that serves something far away asks there. It may hang.
func Statfs(root *beneath.Dir) error {
	var st unix.Statfs_t
	return beneath.IgnoringEINTR(func() error { return unix.Fstatfs(root.Fd(), &st) })
}

// wrapDeleted tells a directory that is no more from a storage that fails: servers say so
// in these two ways.
func wrapDeleted(err error) error {
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) {
		return fmt.Errorf("%w: %w", ErrDeleted, err)
	}
	return err
}
