package supervisor

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// memoryPerPod is how many times a child's limit the children of one Pod may use together.
const memoryPerPod = 4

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
		s.checkMemory()
	}
}

// checkMemory also kills the largest child of a Pod whose children use too much together.
func (s *service) checkMemory() {
	used, total, largest := map[*child]int64{}, map[string]int64{}, map[string]*child{}
	for _, k := range s.snapshot() {
		if k.spec.Memory == 0 || k.exited() || k.overMemory.Load() {
			continue
		}
		used[k], _ = residentBytes(k.cmd.Process.Pid) // it has just exited
		if used[k] > k.spec.Memory {
			s.killForMemory(k, used[k], k.spec.Memory)
			continue
		}
		pod, _, _ := strings.Cut(k.spec.Use, "/")
		total[pod] += used[k]
		if used[k] > used[largest[pod]] {
			largest[pod] = k
		}
	}
	for pod, k := range largest {
		if limit := memoryPerPod * k.spec.Memory; total[pod] > limit {
			s.killForMemory(k, total[pod], limit)
		}
	}
}

func (s *service) killForMemory(k *child, used, limit int64) {
	k.overMemory.Store(true)
	s.Log.Warn("killing a child that exceeds its memory limit", "use", k.spec.Use, "id", k.id, "bytes", used, "limit", limit)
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
