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

// checkMemory kills each child that exceeds its own limit, and the largest child of each Pod whose
// children use too much together.
func (s *service) checkMemory() {
	used := map[*child]int64{}
	total := map[string]int64{}    // by Pod
	largest := map[string]*child{} // by Pod
	for _, proc := range s.allChildren() {
		if proc.spec.Memory == 0 || proc.exited() || proc.overMemory.Load() {
			continue
		}
		used[proc], _ = residentBytes(proc.cmd.Process.Pid) // fails only if it has just exited
		if used[proc] > proc.spec.Memory {
			s.killForMemory(proc, used[proc], proc.spec.Memory)
			continue
		}
		pod, _, _ := strings.Cut(proc.spec.Use, "/")
		total[pod] += used[proc]
		if used[proc] > used[largest[pod]] {
			largest[pod] = proc
		}
	}
	for pod, proc := range largest {
		if limit := memoryPerPod * proc.spec.Memory; total[pod] > limit {
			s.killForMemory(proc, total[pod], limit)
		}
	}
}

func (s *service) killForMemory(proc *child, used, limit int64) {
	proc.overMemory.Store(true)
	s.Log.Warn("killing a child that exceeds its memory limit", "use", proc.spec.Use, "id", proc.id, "bytes", used, "limit", limit)
	proc.signal(unix.SIGKILL)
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
