package procs

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// mayHavePseudoDevice reports whether a file's st_dev may differ from the device of its overlay. With the option xino,
// overlayfs puts the number of the layer into the highest bits of st_ino. If the layer's own inode number has one of
// them set, as on Amazon EFS, it reports that number unchanged, with a device that no mount table shows.
func mayHavePseudoDevice(stx *unix.Statx_t) bool {
	const xinoBits = 8 // more than overlayfs takes for the few filesystems of one of our overlays
	return stx.Dev_major == 0 && stx.Ino>>(64-xinoBits) != 0
}

// superblockDevice returns the device that mountinfo would show for a file's mount, even if that is detached. Only the
// fdinfo of an inotify watch reveals it; see proc_pid_fdinfo(5). The call can take tens of milliseconds.
func superblockDevice(path string) (mnt.Dev, error) {
	watches, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	if err != nil {
		return mnt.Dev{}, os.NewSyscallError("inotify_init1", err)
	}
	defer unix.Close(watches)
	if _, err := unix.InotifyAddWatch(watches, path, unix.IN_DELETE_SELF); err != nil {
		return mnt.Dev{}, os.NewSyscallError("inotify_add_watch", err)
	}
	info, err := os.ReadFile(fmt.Sprint("/proc/thread-self/fdinfo/", watches))
	if err != nil {
		return mnt.Dev{}, err
	}
	_, value, _ := strings.Cut(string(info), " sdev:")
	var dev uint32
	if _, err := fmt.Sscanf(value, "%x", &dev); err != nil {
		return mnt.Dev{}, fmt.Errorf("reading the device of an inotify watch: %w", err)
	}
	const minorBits = 20 // in the kernel's own encoding, which differs from that of stat(2)
	return mnt.Dev{Major: dev >> minorBits, Minor: dev & (1<<minorBits - 1)}, nil
}
