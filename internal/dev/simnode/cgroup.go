package simnode

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Enroll assigns every current process of the node's containers to its container's simulated
// cgroup. Real cgroups are inherited on fork; simulated ones are not. An agent under test calls
// Enroll before each process scan, so that a tenant cannot escape its cgroup by forking.
func (n *Node) Enroll() error {
	n.mu.Lock()
	containers := slices.Clone(n.containers)
	n.mu.Unlock()
	byNamespace := make(map[string]*sharedContainer, len(containers))
	for _, c := range containers {
		if !c.exited() { // the namespace's inode number may have been reused
			byNamespace[c.pidNS] = c
		}
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if c := containerOf(pid, byNamespace); c != nil {
			errs = append(errs, c.enroll(pid))
		}
	}
	return errors.Join(errs...)
}

// containerOf returns the container whose PID namespace is the process's or an ancestor of it; any
// user can create nested ones. It returns nil if there is none or the process has exited.
func containerOf(pid int, byNamespace map[string]*sharedContainer) *sharedContainer {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/pid", pid))
	if err != nil {
		return nil
	}
	defer func() { ns.Close() }()
	for {
		name, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", ns.Fd()))
		if err != nil {
			return nil
		}
		if c := byNamespace[name]; c != nil {
			return c
		}
		// This fails with EPERM if the parent is outside our own PID namespace (ioctl_ns(2)).
		up, err := unix.IoctlRetInt(int(ns.Fd()), unix.NS_GET_PARENT)
		if err != nil {
			return nil
		}
		ns.Close()
		ns = os.NewFile(uintptr(up), "pid namespace")
	}
}

func (c *sharedContainer) exited() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// enroll calls bindCgroupFile unless the process is already enrolled or has exited.
func (c *sharedContainer) enroll(pid int) error {
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err == nil && string(line) != c.cgroupLine() {
		err = c.bindCgroupFile(pid)
	}
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

// cgroupFile returns the file that replaces /proc/PID/cgroup for the container's processes.
func (c *sharedContainer) cgroupFile() string {
	return filepath.Join(c.node.Dir, "run", c.id+".cgroup")
}

// cgroupLine returns that file's content, as on a node with containerd and the systemd cgroup
// driver.
func (c *sharedContainer) cgroupLine() string {
	return fmt.Sprintf("0::/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod%s.slice/cri-containerd-%s.scope\n",
		strings.ReplaceAll(c.pod, "-", "_"), c.id)
}

// writeCgroupFile writes the file before it is bound anywhere, so readers never see partial
// content.
func (c *sharedContainer) writeCgroupFile() error {
	return os.WriteFile(c.cgroupFile(), []byte(c.cgroupLine()), 0o444)
}

// bindCgroupFile bind-mounts cgroupFile over /proc/PID/cgroup in the agent's mount namespace only.
// The real cgroups are untouched. The mount disappears with the process's /proc directory.
func (c *sharedContainer) bindCgroupFile(pid int) error {
	on := fmt.Sprintf("/proc/%d/cgroup", pid)
	return mountAll([]mountStep{
		{from: c.cgroupFile(), on: on, flags: unix.MS_BIND},
		{on: on, flags: unix.MS_PRIVATE},
	})
}

// bindCgroupFileInner fakes /proc/PID/cgroup for a process, given its PID in the container's namespace. It returns the
// PID in the agent's namespace.
func (c *sharedContainer) bindCgroupFileInner(inner int) (int, error) {
	pid, err := c.outerPID(inner)
	if err != nil {
		return 0, err
	}
	return pid, c.bindCgroupFile(pid)
}

// outerPID translates a PID in the container's namespace to the agent's namespace.
func (c *sharedContainer) outerPID(inner int) (int, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0, err
	}
	for _, e := range entries {
		var pid int
		if _, err := fmt.Sscanf(e.Name(), "%d", &pid); err != nil {
			continue
		}
		// Skip processes that exit during the scan; the one we want is waiting for us.
		if ns, err := pidNamespace(pid); err != nil || ns != c.pidNS {
			continue
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err == nil && innermostPID(string(status)) == fmt.Sprint(inner) {
			return pid, nil
		}
	}
	return 0, fmt.Errorf("process %d of the container: %w", inner, ErrExited)
}

// innermostPID returns the last number of the NSpid line: the process's PID in its own namespace.
func innermostPID(status string) string {
	for line := range strings.Lines(status) {
		if pids, ok := strings.CutPrefix(line, "NSpid:"); ok {
			fields := strings.Fields(pids)
			return fields[len(fields)-1]
		}
	}
	return ""
}

func pidNamespace(pid int) (string, error) {
	return os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", pid))
}
