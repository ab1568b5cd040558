package sandbox

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// After SIGTERM, sandboxd waits two seconds for its commands even if it has none. A workspace's final save must wait for
// the container's exit, and so would every terminate and suspend.

// idleCheckInterval also gives sandboxd time to send the last output of a command that has just exited.
const idleCheckInterval = 25 * time.Millisecond

// isSandboxd recognizes the child by its name, because under `root start` it has replaced another program.
func isSandboxd(child *os.Process) bool {
	return readProcFile(fmt.Sprintf("/proc/%d/comm", child.Pid)) == "sandboxd\n"
}

// closeWhenIdle closes idle once two checks in a row have found that a sandboxd has no work left.
func closeWhenIdle(idle chan<- struct{}, sandboxd int) {
	for wasIdle := false; ; time.Sleep(idleCheckInterval) {
		isIdle := !hasOtherProcesses(sandboxd) && !hasOpenFiles(sandboxd)
		if isIdle && wasIdle {
			close(idle)
			return
		}
		wasIdle = isIdle
	}
}

// hasOtherProcesses reports whether the container may have a process besides this one and sandboxd.
func hasOtherProcesses(sandboxd int) bool {
	self := os.Getpid()
	others, err := listProcesses(func(p process) bool {
		isOfContainer := self == 1 || p.isInContainer() // the first also covers nested cgroups
		return isOfContainer && p.PID != self && p.PID != sandboxd
	})
	return err != nil || len(others) > 0
}

// hasOpenFiles reports whether sandboxd may be serving a call for files. Go keeps the CPU limit in /sys open.
func hasOpenFiles(sandboxd int) bool {
	dir := fmt.Sprintf("/proc/%d/fd", sandboxd)
	descriptors, err := os.ReadDir(dir)
	return err != nil || slices.ContainsFunc(descriptors, func(fd os.DirEntry) bool {
		path, err := os.Readlink(filepath.Join(dir, fd.Name()))
		isOfSystem := strings.HasPrefix(path, "/dev/") || strings.HasPrefix(path, "/sys/")
		isFile := filepath.IsAbs(path) && !isOfSystem
		return err != nil || isFile
	})
}
