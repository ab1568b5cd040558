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
		desired, err := cgroupLines(1)
		if err != nil {
			return err
		}
		current, err := cgroupLines(pid)
		if err != nil {
			return err
		}
		lines := slices.DeleteFunc(desired, func(line string) bool { return slices.Contains(current, line) })
		if len(lines) == 0 {
			return nil
		}
		return move(pid, lines)
	})
}

// cgroupLines returns the lines of /proc/PID/cgroup, one for each hierarchy.
func cgroupLines(pid int) ([]string, error) {
	file, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil {
		return nil, err
	}
	return slices.Collect(strings.Lines(string(file))), nil
}

// move moves a process to the cgroups that these lines of /proc/1/cgroup name. It tries all of them.
func move(pid int, lines []string) error {
	mounts, err := mnt.ReadMountinfo("/proc/1/mountinfo")
	if err != nil {
		return err
	}
	var errs []error
	for _, line := range lines {
		dir, err := cgroupDir(mounts, strings.TrimSuffix(line, "\n"))
		if err != nil {
			errs = append(errs, err)
			continue
		}
		err = os.WriteFile(path.Join("/proc/1/root", dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// cgroupDir returns the directory for a line of /proc/PID/cgroup, such as "4:cpu,cpuacct:/init.scope".
func cgroupDir(mounts []mnt.Mount, line string) (string, error) {
	_, rest, _ := strings.Cut(line, ":")
	controllers, cgroup, _ := strings.Cut(rest, ":")
	for _, m := range mounts {
		if !isHierarchy(m, controllers) {
			continue
		}
		// The mount's root is not "/" if the node is a container.
		if below, ok := strings.CutPrefix(cgroup+"/", strings.TrimSuffix(m.Root, "/")+"/"); ok {
			return path.Join(m.Point, below), nil
		}
	}
	return "", fmt.Errorf("PID 1 has no mount for its cgroup %q", line)
}

// isHierarchy reports whether m mounts the hierarchy of these controllers, which are "" for cgroup v2.
func isHierarchy(m mnt.Mount, controllers string) bool {
	if controllers == "" {
		return m.FSType == "cgroup2"
	}
	// By convention, the mount point of a v1 hierarchy is named after its controllers.
	first, _, _ := strings.Cut(strings.TrimPrefix(controllers, "name="), ",")
	return m.FSType == "cgroup" && slices.Contains(strings.Split(path.Base(m.Point), ","), first)
}
