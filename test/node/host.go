package node

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Host is a snapshot of the host state that a run could change.
type Host struct {
	pid    int
	mounts []string          // lines of mountinfo
	links  []string          // network devices
	values map[string]string // sysctl values, and whether paths exist
}

// ReadHost takes a snapshot of the host through the /proc entries of a host process.
func ReadHost(pid int) (Host, error) {
	h := Host{pid: pid, values: map[string]string{}}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid))
	if err != nil {
		return Host{}, err
	}
	h.mounts = strings.Split(strings.TrimSpace(string(b)), "\n")
	h.links, err = links(pid)
	if err != nil {
		return Host{}, err
	}
	// Settings that kubelet, containerd and the CNI plugins change on a real node.
	for _, name := range append(kubeletSysctls(), "/proc/sys/net/ipv4/ip_forward") {
		b, err := os.ReadFile(filepath.Join(fmt.Sprintf("/proc/%d/root", pid), name))
		if err != nil && !os.IsNotExist(err) {
			return Host{}, err
		}
		// Network sysctls belong to the reader's network namespace, whatever the path.
		if strings.Contains(name, "/net/") && pid != os.Getpid() {
			continue
		}
		h.values[name] = strings.TrimSpace(string(b))
	}
	for _, name := range []string{
		"/var/lib/kubelet", "/var/lib/containerd", "/var/lib/etcd", "/etc/cni", "/etc/kubernetes", "/run/containerd", "/run/netns",
		"/var/log/pods", "/var/log/containers", "/usr/libexec/kubernetes", "/opt/kubernetes", "/opt/debian", "/opt/runtimes", runcDir,
	} {
		h.values[name] = "absent"
		if _, err := os.Lstat(filepath.Join(fmt.Sprintf("/proc/%d/root", pid), name)); err == nil {
			h.values[name] = "present"
		}
	}
	return h, nil
}

// links lists the network devices a process sees.
func links(pid int) ([]string, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", pid))
	if err != nil {
		return nil, err
	}
	var names []string
	for line := range strings.Lines(string(b)) {
		if name, _, ok := strings.Cut(strings.TrimSpace(line), ":"); ok {
			names = append(names, name)
		}
	}
	return names, nil
}

// Leftovers returns one line for each change since the snapshot, and for each remaining process and
// cgroup of the run. netns names the lab's network namespace; "" ignores the processes in it.
func (h Host) Leftovers(run, netns string) ([]string, error) {
	now, err := ReadHost(h.pid)
	if err != nil {
		return nil, err
	}
	left := difference("mount", h.mounts, now.mounts)
	left = append(left, difference("network device", h.links, now.links)...)
	for name, was := range h.values {
		if is := now.values[name]; is != was {
			left = append(left, fmt.Sprintf("%s was %q and is %q", name, was, is))
		}
	}
	processes, err := processesOf(run, netns)
	if err != nil {
		return nil, err
	}
	left = append(left, processes...)
	groups, err := groupsOf(func(name string) bool { return name == run || strings.HasPrefix(name, run+"-") })
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		left = append(left, "cgroup "+g)
	}
	slices.Sort(left)
	return left, nil
}

func difference(what string, was, is []string) []string {
	var lines []string
	for _, s := range is {
		if !slices.Contains(was, s) {
			lines = append(lines, what+" added: "+s)
		}
	}
	for _, s := range was {
		if !slices.Contains(is, s) {
			lines = append(lines, what+" removed: "+s)
		}
	}
	return lines
}

// processesOf lists the processes in the run's cgroups or in the network namespace netns. Both are
// needed: containers have their own network namespaces, and the lab is outside the run's cgroups.
func processesOf(run, netns string) ([]string, error) {
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil, err
	}
	inRun := regexp.MustCompile("/" + regexp.QuoteMeta(run) + "[-/\n]") // a worker's cgroup has a suffix
	var found []string
	for _, dir := range dirs {
		if filepath.Base(dir) == strconv.Itoa(os.Getpid()) {
			continue
		}
		groups, err := os.ReadFile(filepath.Join(dir, "cgroup"))
		if err != nil {
			continue // it has exited
		}
		ns, _ := os.Readlink(filepath.Join(dir, "ns/net"))
		if inRun.Match(groups) || netns != "" && ns == netns {
			line, _ := os.ReadFile(filepath.Join(dir, "cmdline"))
			found = append(found, fmt.Sprintf("process %s: %s", filepath.Base(dir), bytes.ReplaceAll(line, []byte{0}, []byte{' '})))
		}
	}
	return found, nil
}
