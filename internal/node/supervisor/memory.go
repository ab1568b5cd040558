package supervisor

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// watchMemory kills children whose RSS exceeds their limit. The container has no memory limit,
// because the kernel would kill all children when one of them reached it.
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
	s.Log.Warn("killing a child that exceeds its memory limit", "use", k.spec.Use, "id", k.id, "bytes", used, "limit", k.spec.Memory)
	k.signal(unix.SIGKILL)
}

// residentBytes returns the RSS of a process; see proc_pid_statm(5).
func residentBytes(pid int) (int64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var size, pages int64
	_, err = fmt.Sscan(string(b), &size, &pages)
	return pages * int64(os.Getpagesize()), err
}
