// Package mountcheck verifies mounts: that their storage responds, and that they are visible in the
// Pod's containers.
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

// ErrNotAMount means that the expected mount point is a plain directory.
var ErrNotAMount = errors.New("the mount is not there")

// ErrDeleted means that the mounted directory was deleted from its storage. The mount still exists,
// but nothing can be read or created in it.
var ErrDeleted = errors.New("the directory was deleted while it was mounted")

// threadsPerFilesystem limits the calls in progress or hung on one filesystem, and threadsPerPod a Pod's share of them.
const threadsPerFilesystem, threadsPerPod = 128, 8

// PodKey returns the thread budget key for all storage of a Pod. Limits per server or per target are not enough,
// because a tenant can keep choosing new ones. Revocations must not use this key, or a tenant could block them.
func PodKey(podUID string) deadline.Key { return deadline.Key{Name: "pod:" + podUID, Limit: 64} }

// FilesystemKey returns the thread budget key of a filesystem. All callers share it, so a dead
// filesystem cannot use up the threads of the others.
func FilesystemKey(dev mnt.Dev) deadline.Key {
	return deadline.Key{Name: "filesystem:" + dev.String(), Limit: threadsPerFilesystem, Shared: true}
}

// FilesystemKeys returns FilesystemKey, and a key for one Pod's share of it. A tenant can block the calls on its
// own directories by holding their locks, and must not make the filesystem seem dead.
func FilesystemKeys(dev mnt.Dev, podUID string) []deadline.Key {
	all := FilesystemKey(dev)
	return []deadline.Key{all, {Name: all.Name + "/" + podUID, Limit: threadsPerPod, Shared: true}}
}

// ReadDir reads the directory and then calls [Stat]. Reading alone is not enough: clients cache
// entries and attributes, so it can succeed long after the server has died. A permission error
// counts as a response, because storage that squashes root may deny the agent what it allows the
// user.
//
// ReadDir may block indefinitely. It returns ErrDeleted or the storage's error.
func ReadDir(dir *beneath.Dir) error {
	// Reopen the directory, because an O_PATH descriptor cannot be read.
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

// Stat fetches a directory's attributes from its server, bypassing the client's cache. It may block
// indefinitely. It returns ErrDeleted or the storage's error.
func Stat(dir *beneath.Dir) error {
	var stx unix.Statx_t
	err := beneath.IgnoringEINTR(func() error {
		return unix.Statx(dir.Fd(), "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, &stx)
	})
	return wrapDeleted(err)
}

// Statfs calls fstatfs(2), which the kernel never caches and which the FUSE processes forward to
// their remote end. It may block indefinitely.
func Statfs(root *beneath.Dir) error {
	var st unix.Statfs_t
	return beneath.IgnoringEINTR(func() error { return unix.Fstatfs(root.Fd(), &st) })
}

// wrapDeleted adds ErrDeleted to the two errors with which servers report a deleted directory.
func wrapDeleted(err error) error {
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) {
		return fmt.Errorf("%w: %w", ErrDeleted, err)
	}
	return err
}
