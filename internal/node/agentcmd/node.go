package agentcmd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
)

// BootID names this boot of the node, in "boot_id+ticks". Mounts end with a boot,
// so a record of another one describes nothing that stands.
//
// The kernel's boot_id alone does not tell. A node may be a container (kind, k3d,
// minikube on Docker): it is started again on a kernel that runs on, and every mount
// it had is gone. Its first process is another one then, and field 22 of
// proc_pid_stat(5) says when that started, in clock ticks after the kernel. proc is
// therefore the node's own (hostPID). An init that executes itself anew keeps its
// start.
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
		return "", fmt.Errorf("read when the node's first process started: %w", err)
	}
	return fmt.Sprintf("%s+%d", id, start), nil
}

// hostMounts reads the node's own mount table: that of its first process, seen with
// hostPID. A container has copies of the node's mounts at best. It is nil where that
// process may not be looked at.
func hostMounts(proc string) func() ([]mnt.Mount, error) {
	first := filepath.Join(proc, "1")
	if _, err := os.Readlink(filepath.Join(first, "root")); err != nil {
		return nil
	}
	return func() ([]mnt.Mount, error) {
		f, err := os.Open(filepath.Join(first, "mountinfo"))
		if err != nil {
			return nil, err
		}
		defer f.Close()
		return mnt.ParseMountinfo(f)
	}
}
