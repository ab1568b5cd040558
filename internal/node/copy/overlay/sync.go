package overlay

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// whileSyncing keeps writing back the filesystem of dir while write runs, and syncs it afterwards. The sync would take a
// third of a restore's time if it only came afterwards. An error of write takes precedence.
func whileSyncing(dir *beneath.Dir, write func() error) (err error) {
	written := make(chan struct{})
	synced := make(chan error, 1)
	go func() { synced <- withFile(dir, func(f *os.File) error { return syncUntil(f, written) }) }()
	defer func() {
		close(written)
		syncErr := <-synced
		if err == nil {
			err = syncErr
		}
		if err == nil {
			err = withFile(dir, syncFilesystem)
		}
	}()
	return write()
}

// syncUntil ends early if the filesystem is nearly full. Writeback preallocates up to 8 MiB for a file, and a write that
// needs those blocks meanwhile fails with ENOSPC although they are free.
func syncUntil(f *os.File, done <-chan struct{}) error {
	const interval, minFreeBytes = 20 * time.Millisecond, 64 << 20
	for {
		select {
		case <-done:
			return nil
		case <-time.After(interval):
		}
		var disk unix.Statfs_t
		if err := unix.Fstatfs(int(f.Fd()), &disk); err != nil {
			return os.NewSyscallError("fstatfs", err)
		}
		if disk.Bavail*blockSize < minFreeBytes {
			return nil
		}
		if err := syncFilesystem(f); err != nil {
			return err
		}
	}
}

func syncFilesystem(f *os.File) error {
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}
