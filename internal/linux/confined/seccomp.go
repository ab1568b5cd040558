package confined

import (
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// forbidLeavingProcessGroup makes setsid(2) and setpgid(2) fail in the calling thread and all its descendants, so
// that killing the process group ends every one of them. A survivor could read the environment, and with it the
// token, of a later process that has the same UID. It requires no_new_privs.
func forbidLeavingProcessGroup() error {
	auditArchs := map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}
	native, known := auditArchs[runtime.GOARCH]
	if !known {
		return fmt.Errorf("there is no seccomp filter for %s", runtime.GOARCH)
	}
	const (
		numberOffset, archOffset = 0, 4 // in struct seccomp_data, see seccomp(2)
		firstX32Number           = 0x40000000

		load          = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		jumpIfEqual   = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		jumpIfAtLeast = unix.BPF_JMP | unix.BPF_JGE | unix.BPF_K
		result        = unix.BPF_RET | unix.BPF_K
	)
	// Every jump leads to the last instruction. Other ABIs number their system calls differently, so all their
	// calls are denied.
	filter := []unix.SockFilter{
		{Code: load, K: archOffset},
		{Code: jumpIfEqual, K: native, Jf: 5},
		{Code: load, K: numberOffset},
		{Code: jumpIfAtLeast, K: firstX32Number, Jt: 3},
		{Code: jumpIfEqual, K: unix.SYS_SETSID, Jt: 2},
		{Code: jumpIfEqual, K: unix.SYS_SETPGID, Jt: 1},
		{Code: result, K: unix.SECCOMP_RET_ALLOW},
		{Code: result, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install the seccomp filter: %w", errno)
	}
	return nil
}
