package confined

import (
	"errors"
	"fmt"
	"io/fs"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	landlockRead = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR
	// The access rights that are valid in a rule for a non-directory.
	landlockFile = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE
	// All access rights of ABI version 2, the first that allows renaming a file between
	// directories.
	landlockAll = 1<<14 - 1
)

// HasLandlock reports whether the kernel supports Landlock ABI version 2 (Linux 5.19). The system
// call fails with ENOSYS before Linux 5.13, and with EOPNOTSUPP if Landlock is disabled.
func HasLandlock() bool {
	abi, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	return errno == 0 && abi >= 2
}

// applyLandlock restricts the calling thread to an allow list of paths, which complements the deny
// list in Hide. It runs while the thread is still root and can open every allowed path. Without
// Landlock it does nothing, and the process can access whatever is world-readable or world-writable
// in this container.
func (iso *Isolation) applyLandlock(program string) error {
	if !HasLandlock() {
		return nil
	}
	attr := unix.LandlockRulesetAttr{Handled_access_fs: landlockAll}
	set, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr.Handled_access_fs), 0)
	if errno != 0 {
		return fmt.Errorf("create a ruleset: %w", errno)
	}
	fd := int(set)
	defer unix.Close(fd)
	read := []string{"/usr", "/bin", "/lib", "/lib64", "/etc", "/etc/resolv.conf", "/proc", "/dev", "/proc/self/exe", program}
	for _, p := range append(read, iso.Read...) {
		if err := addLandlockRule(fd, p, landlockRead); err != nil {
			return err
		}
	}
	for _, p := range append([]string{"/dev/null"}, iso.Write...) {
		if err := addLandlockRule(fd, p, landlockAll); err != nil {
			return err
		}
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, uintptr(fd), 0, 0); errno != 0 {
		return fmt.Errorf("enforce the ruleset: %w", errno)
	}
	return nil
}

// addLandlockRule allows access to the file hierarchy at p. A missing path is skipped.
func addLandlockRule(set int, p string, access uint64) error {
	fd, err := unix.Open(p, unix.O_PATH|unix.O_CLOEXEC, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", p, err)
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return fmt.Errorf("stat %s: %w", p, err)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		access &= landlockFile
	}
	rule := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
	_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, uintptr(set), unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
	if errno != 0 {
		return fmt.Errorf("allow %s: %w", p, errno)
	}
	return nil
}
