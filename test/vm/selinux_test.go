package vm_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/vm"
)

// What this binary is started as in a machine with SELinux: the first becomes the
// second.
const (
	roleLabelled = "labelled" // loads a policy
	roleNode     = "node"     // is a node with an agent
	roleWait     = "wait"     // waits until its standard input ends
)

// As on Amazon Linux 2023, the default of EKS: SELinux is on and permissive, and
// containerd labels no container.
//
//soak:only versions
func TestMountsWorkWithSELinuxAndUnlabelledContainers(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	kernelDir := assets.Path(t, "kernels", "6.1")
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	got, err := vm.Machine{
		Kernel: kernelDir, Parameters: "security=selinux", MemoryMiB: 1024,
		Files:   map[string]string{"/bin/vm.test": self, "/policy": "testdata/selinux.policy"},
		Command: []string{"/bin/vm.test", roleLabelled},
	}.Run(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if got.Exit != 0 || !strings.Contains(got.Output, "--- PASS: ") {
		t.Errorf("exit status %d\n%s", got.Exit, got.Output)
	}
}

// becomeLabelled loads the policy and goes on with a label.
func becomeLabelled() error {
	policy, err := os.ReadFile("/policy")
	return errors.Join(
		err,
		unix.Mount("selinuxfs", "/sys/fs/selinux", "selinuxfs", 0, ""),
		os.WriteFile("/sys/fs/selinux/load", policy, 0o600),
		vm.MoveRoot(),
		syscall.Exec("/proc/self/exe", []string{os.Args[0], roleNode}, os.Environ()),
	)
}

func nodeWithSELinux(t *testing.T) {
	finder := procs.New("/proc")
	if on, relabels, err := finder.SELinux(); !on || relabels || err != nil {
		t.Errorf("SELinux: %v, %v, %v", on, relabels, err)
	}
	n := agenttest.NewNode(t)
	n.Policy.SELinux = true
	n.StorageTimeout = time.Hour // an emulated processor may be slow; the test has an end of its own
	n.Restart()
	p := n.RunningPod("pod")
	p.Grant(grant.Mount{Kind: grant.KindHome, Source: "home/ada", Target: "ada", Mode: grant.ReadWrite})
	p.MustReport(grant.StateReady, []string{"ada"}, nil)

	// A runtime that labels has the kernel do it at exec, for this thread's children.
	runtime.LockOSThread()
	if err := os.WriteFile("/proc/thread-self/attr/exec", []byte("system_u:system_r:container_t:s0:c1,c2"), 0o600); err != nil {
		t.Fatal(err)
	}
	container := exec.Command("/bin/vm.test", roleWait)
	input, err := container.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := container.Start(); err != nil {
		t.Fatal(err)
	}
	start, err := finder.StartTime(container.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	if labelled, err := finder.HasContainerLabel(procs.Process{PID: container.Process.Pid, Start: start}); err != nil || !labelled {
		t.Errorf("a container with a label: %v, %v", labelled, err)
	}
	if on, relabels, err := finder.SELinux(); !on || !relabels || err != nil {
		t.Errorf("SELinux beside a container with a label: %v, %v, %v", on, relabels, err)
	}
	_ = input.Close()
	_ = container.Wait()
}
