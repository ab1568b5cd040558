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
	ticker := time.NewTicker(pollTime)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		for _, k := range s.all() {
			if k.order.Memory > 0 && !k.dead() {
				s.checkMemory(k)
			}
		}
	}
}

func (s *service) checkMemory(k *child) {
	used, err := resident(k.cmd.Process.Pid)
	if err != nil || used <= k.order.Memory {
		return
	}
	k.tooBig.Store(true)
	s.Log.Warn("a child uses more memory than it may and is killed", "use", k.order.Use, "id", k.id, "bytes", used, "limit", k.order.Memory)
	k.signal(unix.SIGKILL)
}

// resident is the resident memory of a process, in bytes (proc_pid_statm(5)).
func resident(pid int) (int64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var size, pages int64
	_, err = fmt.Sscan(string(b), &size, &pages)
	return pages * int64(os.Getpagesize()), err
}
