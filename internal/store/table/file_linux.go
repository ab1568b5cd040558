package table

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// minFree is what a table leaves free on its disk, for the small files that the agent cannot do without. It may use the
// margin of package diskspace: docs/design/mounts.md#the-nodes-disk says why.
const minFree = 64 << 20

// newFile returns a file of zeros that never has a name, so that not even a crash leaves it behind.
func newFile(dir string, size, leftFree int64) (*os.File, error) {
	file, err := os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := allocate(int(file.Fd()), size, leftFree); err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

func mapNewFile(dir string, size int) ([]byte, error) {
	file, err := newFile(dir, int64(size), minFree)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	mapped, err := unix.Mmap(int(file.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	return mapped, os.NewSyscallError("mmap", err)
}

// allocate gives the file all its blocks, because a write to a mapped hole kills the process if the disk is full.
func allocate(fd int, size, leftFree int64) error {
	var disk unix.Statfs_t
	if err := unix.Fstatfs(fd, &disk); err != nil {
		return os.NewSyscallError("fstatfs", err)
	}
	if free := int64(disk.Bavail) * disk.Bsize; free < size+leftFree {
		return unix.ENOSPC
	}
	for {
		if err := unix.Fallocate(fd, 0, 0, size); !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("fallocate", err)
		}
	}
}

func unmap(mapped []byte) { _ = unix.Munmap(mapped) } // fails only for what was not mapped
