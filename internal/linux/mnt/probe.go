package mnt

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// Probe implements Table.
func (k *Kernel) Probe(dir *beneath.Dir) error {
	fd, err := clone(dir)
	if err != nil {
		return probeError(dir, err)
	}
	defer unix.Close(fd)
	err = setattr(fd, unix.AT_RECURSIVE, ReadOnly|NoSUID|NoDev, unix.MS_PRIVATE)
	return probeError(dir, err)
}

func probeError(dir *beneath.Dir, err error) error {
	if errors.Is(err, unix.ENOSYS) {
		return fmt.Errorf("%w: %w", ErrUnsupported, err)
	}
	if err != nil {
		return wrap("probe mount_setattr on", dir, err)
	}
	return nil
}

// HasFilesystem reports whether the kernel has a driver for the filesystem type, and loads it if necessary.
func HasFilesystem(fsType string) bool {
	fd, err := unix.Fsopen(fsType, unix.FSOPEN_CLOEXEC)
	if err == nil {
		_ = unix.Close(fd)
	}
	return !errors.Is(err, unix.ENODEV)
}
