package agentcmd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
)

// BootID identifies the current boot of the node, as "boot_id+ticks". Mounts do not survive a
// reboot, so records from another boot are stale.
//
// The kernel's boot_id is not enough. A node that is a container (kind, k3d, minikube on Docker)
// loses its mounts when it restarts, although the kernel keeps running. ticks is therefore the
// start time of PID 1 (field 22 of proc_pid_stat(5)), which does not change when init re-executes
// itself. proc must be the node's own /proc (hostPID).
func BootID(proc string) (string, error) {
	b, err := os.ReadFile(filepath.Join(proc, "sys/kernel/random/boot_id"))
	if err != nil {
		return "", fmt.Errorf("read the boot id: %w", err)
	}
	id := strings.TrimSpace(string(b))
	if id == "" {
		return "", fmt.Errorf("read the boot id: %s is empty", filepath.Join(proc, "sys/kernel/random/boot_id"))
	}
	start, err := procs.New(proc).StartTime(1)
	if err != nil {
		return "", fmt.Errorf("read the start time of the node's PID 1: %w", err)
	}
	return fmt.Sprintf("%s+%d", id, start), nil
}

// hostMounts returns a function that reads the node's mount table through PID 1, which requires
// hostPID. The container's own table has only copies of the node's mounts. It returns nil if PID 1
// is not accessible.
func hostMounts(proc string) func() ([]mnt.Mount, error) {
	first := filepath.Join(proc, "1")
	if _, err := os.Readlink(filepath.Join(first, "root")); err != nil {
		return nil
	}
	return func() ([]mnt.Mount, error) { return mnt.ReadMountinfo(filepath.Join(first, "mountinfo")) }
}
