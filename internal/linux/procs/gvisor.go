package procs

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// The argv[0] of gVisor's processes.
const (
	gofer  = "runsc-gofer"   // it serves a container's files
	sentry = "runsc-sandbox" // it is the Pod's kernel, and by default opens files itself
)

// isGVisor reports whether the process has files open on behalf of a sandbox.
func (d procDir) isGVisor() bool {
	program := d.args()[0]
	return program == gofer || program == sentry
}

func (d procDir) args() []string {
	line, _ := os.ReadFile(d.path("cmdline")) // if the process has exited, other reads report it
	return strings.Split(strings.TrimRight(string(line), "\x00"), "\x00")
}

// goferContainer returns the ID of the container that the process serves, or "" if it is not a
// gVisor gofer. The ID is the gofer's last argument; its cgroup identifies only the Pod.
func (d procDir) goferContainer() string {
	args := d.args()
	if args[0] != gofer {
		return ""
	}
	return containerID(args[len(args)-1])
}

// isolatesVolumes reports whether a runsc flag cuts volumes off from the host: gVisor either keeps
// writes in an overlay, where they are lost, or never revalidates its cache.
func isolatesVolumes(flag string) bool {
	return strings.HasPrefix(flag, "--overlay2=all") || flag == "--file-access-mounts=exclusive"
}

// GVisorDentryCacheEnabled reports whether any gofer on the node runs without --dcache=0. With the
// dentry cache, gVisor keeps directories open that no process uses.
func (f *Finder) GVisorDentryCacheEnabled() bool {
	lines, _ := filepath.Glob(filepath.Join(f.dir, "[0-9]*/cmdline"))
	return slices.ContainsFunc(lines, func(file string) bool {
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		line, _ := inspect(f, "node", pid, func() ([]byte, error) { return os.ReadFile(file) }) // empty if the process has exited
		args := strings.Split(string(line), "\x00")
		return args[0] == gofer && !slices.Contains(args, "--dcache=0")
	})
}

// visibleMounts filters a gofer's mounts to those that its container can reach. gVisor opens each
// volume once, at container start, and resolves all paths from that descriptor. A mount stacked on
// the volume's root later appears in the gofer's mountinfo but is invisible to the container.
func (d procDir) visibleMounts(mounts []mnt.Mount) ([]mnt.Mount, error) {
	if slices.ContainsFunc(d.args(), isolatesVolumes) {
		return slices.DeleteFunc(mounts, func(m mnt.Mount) bool { return m.Point != "/" }), nil
	}
	opened, err := d.openMountIDs()
	if err != nil {
		return nil, err
	}
	table := map[int]mnt.Mount{}
	for _, m := range mounts {
		table[m.ID] = m
	}
	// A mount is hidden if it or one of its ancestors is stacked on a mount that the gofer has opened.
	isHidden := func(m mnt.Mount) bool {
		for {
			parent, ok := table[m.Parent]
			if !ok || parent.ID == m.ID {
				return false
			}
			if opened[parent.ID] && parent.Point == m.Point {
				return true
			}
			m = parent
		}
	}
	return slices.DeleteFunc(mounts, isHidden), nil
}

// openMountIDs returns the IDs of the mounts on which the process has a descriptor.
func (d procDir) openMountIDs() (map[int]bool, error) {
	fds, err := os.ReadDir(d.path("fdinfo"))
	if err != nil {
		return nil, err
	}
	opened := map[int]bool{}
	for _, fd := range fds {
		info, _ := os.ReadFile(d.path("fdinfo/" + fd.Name())) // the descriptor may have been closed
		_, after, _ := strings.Cut(string(info), "mnt_id:")
		line, _, _ := strings.Cut(after, "\n")
		id, _ := strconv.Atoi(strings.TrimSpace(line))
		opened[id] = true
	}
	return opened, nil
}
