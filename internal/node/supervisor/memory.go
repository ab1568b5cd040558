package supervisor

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// watchMemory ends children whose resident memory is beyond their limit. The supervisor's
// container has no limit of its own: the kernel would end all children for one.
func (s *service) watchMemory(ctx context.Context) {
	ticker := time.NewTicker(memoryPollInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		for _, k := range s.snapshot() {
			if k.spec.Memory > 0 && !k.exited() {
				s.checkMemory(k)
			}
		}
	}
}

func (s *service) checkMemory(k *child) {
	used, err := residentBytes(k.cmd.Process.Pid)
	if err != nil || used <= k.spec.Memory {
		return
	}
	k.overMemory.Store(true)
	s.Log.Warn("a child uses more memory than it may and is killed", "use", k.spec.Use, "id", k.id, "bytes", used, "limit", k.spec.Memory)
	k.signal(unix.SIGKILL)
}

// residentBytes is the resident memory of a process, in bytes (proc_pid_statm(5)).
func residentBytes(pid int) (int64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var size, pages int64
	_, err = fmt.Sscan(string(b), &size, &pages)
	return pages * int64(os.Getpagesize()), err
}
