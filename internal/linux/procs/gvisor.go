package procs

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// gofer is what gVisor calls the process that serves a container its files.
const gofer = "runsc-gofer"

func (d procDir) args() []string {
	line, _ := os.ReadFile(d.path("cmdline")) // where it has ended, its other files say so
	return strings.Split(strings.TrimRight(string(line), "\x00"), "\x00")
}

// goferContainer is the container whose files the process serves, "" where it is no gofer of
// gVisor. A gofer's cgroup is the Pod's: its last argument names the container.
func (d procDir) goferContainer() string {
	args := d.args()
	if args[0] != gofer {
		return ""
	}
	return containerID(args[len(args)-1])
}

// isolatesVolumes tells whether gVisor was set up to keep what is written to volumes in the
// sandbox, where it is lost, or never to look at them again.
func isolatesVolumes(flag string) bool {
	return strings.HasPrefix(flag, "--overlay2=all") || flag == "--file-access-mounts=exclusive"
}

// GVisorDentryCacheEnabled tells whether a container of gVisor keeps folders open that nobody uses. It
// does unless it was started without that cache.
func (f *Finder) GVisorDentryCacheEnabled() bool {
	lines, _ := filepath.Glob(filepath.Join(f.dir, "[0-9]*/cmdline"))
	return slices.ContainsFunc(lines, func(file string) bool {
		line, _ := os.ReadFile(file) // that of a process that has ended is empty
		args := strings.Split(string(line), "\x00")
		return args[0] == gofer && !slices.Contains(args, "--dcache=0")
	})
}

// visibleMounts are those of a gofer's mounts that its container sees. gVisor opens each volume
// once, when the container starts, and finds everything in it from there: what is mounted on
// the volume's root later is in the gofer's table, and out of the container's reach.
func (d procDir) visibleMounts(mounts []mnt.Mount) ([]mnt.Mount, error) {
	if slices.ContainsFunc(d.args(), isolatesVolumes) {
		return slices.DeleteFunc(mounts, func(m mnt.Mount) bool { return m.Point != "/" }), nil
	}
	fds, err := os.ReadDir(d.path("fdinfo"))
	if err != nil {
		return nil, err
	}
	opened := map[int]bool{} // mounts, by their ids
	for _, fd := range fds {
		info, _ := os.ReadFile(d.path("fdinfo/" + fd.Name())) // it may have been closed
		_, after, _ := strings.Cut(string(info), "mnt_id:")
		line, _, _ := strings.Cut(after, "\n")
		id, _ := strconv.Atoi(strings.TrimSpace(line))
		opened[id] = true
	}
	table := map[int]mnt.Mount{}
	for _, m := range mounts {
		table[m.ID] = m
	}
	return slices.DeleteFunc(mounts, func(m mnt.Mount) bool {
		for {
			on, ok := table[m.Parent]
			if !ok || on.ID == m.ID {
				return false
			}
			if opened[on.ID] && on.Point == m.Point {
				return true
			}
			m = on
		}
	}), nil
}
