package mnttest

import (
	"errors"

	"golang.org/x/sys/unix"
)

// SupportsMountBeneath reports whether the kernel has MOVE_MOUNT_BENEATH (Linux 6.5). Without it,
// Swap briefly leaves the mount point empty.
func SupportsMountBeneath() bool {
	const moveMountBeneath = 0x200
	// The kernel rejects unknown flags with EINVAL before it checks the descriptors.
	err := unix.MoveMount(-1, "", -1, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH|moveMountBeneath)
	return errors.Is(err, unix.EBADF)
}
