package fsfreeze

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// moveToInitCgroups moves a process to the cgroup of PID 1 in every hierarchy in which it is in
// another. It uses the mounts of PID 1, because a container's may show only its own cgroups.
func moveToInitCgroups(pid int) error {
	return thread.RunDisposable(func() error {
		// With the mount option nsdelegate, a process cannot be moved out of the writer's cgroup
		// namespace. Most nodes do not need this step, so only a failure of the move is reported.
		_ = thread.Enter("/proc/1/ns/cgroup", unix.CLONE_NEWCGROUP)
		desired, err := os.ReadFile("/proc/1/cgroup")
		if err != nil {
			return err
		}
		current, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		if err != nil {
			return err
		}
		lines := slices.DeleteFunc(slices.Collect(strings.Lines(string(desired))), func(line string) bool {
			return slices.Contains(slices.Collect(strings.Lines(string(current))), line)
		})
		if len(lines) == 0 {
			return nil
		}
		return move(pid, lines)
	})
}

func move(pid int, cgroupLines []string) error {
	mounts, err := mnt.ReadMountinfo("/proc/1/mountinfo")
	if err != nil {
		return err
	}
	var errs []error
	for _, line := range cgroupLines {
		dir, err := cgroupDir(mounts, strings.TrimSuffix(line, "\n"))
		if err == nil {
			err = os.WriteFile(path.Join("/proc/1/root", dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// cgroupDir returns the directory for a line of /proc/PID/cgroup, such as "4:cpu,cpuacct:/init.scope".
func cgroupDir(mounts []mnt.Mount, line string) (string, error) {
	_, rest, _ := strings.Cut(line, ":")
	controllers, cgroup, _ := strings.Cut(rest, ":")
	controller, _, _ := strings.Cut(strings.TrimPrefix(controllers, "name="), ",")
	for _, m := range mounts {
		// By convention, the mount point of a v1 hierarchy is named after its controllers.
		matches := m.FSType == "cgroup" && slices.Contains(strings.Split(path.Base(m.Point), ","), controller)
		if controllers == "" {
			matches = m.FSType == "cgroup2"
		}
		// The mount's root is not "/" if the node is a container.
		if below, ok := strings.CutPrefix(cgroup+"/", strings.TrimSuffix(m.Root, "/")+"/"); matches && ok {
			return path.Join(m.Point, below), nil
		}
	}
	return "", fmt.Errorf("PID 1 has no mount for its cgroup %q", line)
}
