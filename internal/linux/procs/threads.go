package procs

import (
	"errors"
	"os"
	"strconv"
	"strings"
)

// ThreadGroup returns the ID of the process that a thread belongs to. Errors: ErrExited.
//
// The thread may be waiting for the caller, in a FUSE request. So this reads only /proc/TID/status:
// reading stat would block while execve closes the thread's files (exec_update_lock).
func ThreadGroup(tid int) (int, error) {
	status, err := os.ReadFile("/proc/" + strconv.Itoa(tid) + "/status")
	if err != nil {
		return 0, mapExited(err)
	}
	// The kernel escapes newlines in the thread's name, which comes first.
	for line := range strings.Lines(string(status)) {
		if tgid, ok := strings.CutPrefix(line, "Tgid:"); ok {
			return strconv.Atoi(strings.TrimSpace(tgid))
		}
	}
	return 0, errors.New("unknown format of /proc/PID/status")
}
