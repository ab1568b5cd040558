package procs

import (
	"iter"
	"slices"
	"strings"
)

// membership is the Pod and container of a process, as derived from its cgroup path.
type membership struct {
	pod       string // Pod UID, normalized by podKey
	container string // "" if no component below the Pod's has a container ID
	// monitor is true for the runtime's container monitor (conmon), which is in the Pod's cgroup
	// but not in any of its containers.
	monitor bool
}

// parseMemberships parses the content of /proc/PID/cgroup, which has one line per cgroup v1
// hierarchy and one for v2. own maps controllers to the calling process's own cgroup path.
func parseMemberships(file string, own map[string]string) (found []membership) {
	if !strings.Contains(file, "pod") {
		return nil // fast path for most processes on a node
	}
	for controllers, path := range cgroups(file) {
		for _, m := range pathMemberships(path, own[controllers]) {
			if m.monitor {
				return nil
			}
			// The hierarchies agree, but some may have no cgroup at the container level.
			i := slices.IndexFunc(found, func(known membership) bool { return known.pod == m.pod })
			if i < 0 {
				found = append(found, m)
			} else if found[i].container == "" {
				found[i].container = m.container
			}
		}
	}
	return found
}

// cgroups yields the controllers and the path of each line of /proc/PID/cgroup.
func cgroups(file string) iter.Seq2[string, string] {
	return func(yield func(controllers, path string) bool) {
		for line := range strings.Lines(file) {
			// The format is "hierarchy:controllers:path". The path may contain colons.
			parts := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
			if len(parts) == 3 && !yield(parts[1], parts[2]) {
				return
			}
		}
	}
}

// pathMemberships returns the Pods that a cgroup path belongs to, outermost first. There are
// several if the node itself runs in a Pod, as with kind.
//
// A container that can create cgroups could name one after another Pod. A Pod component below a
// container therefore counts only if own, the calling process's path in the same hierarchy, passes
// through that container too. The caller is then the agent of the inner node, and that node's
// kubelet chose the names.
func pathMemberships(path, own string) []membership {
	parts := strings.Split(strings.TrimSuffix(path, " (deleted)"), "/")
	shared := commonPrefix(parts, strings.Split(own, "/"))
	var found []membership
	enclosed := false // below a container that the calling process is not in
	for i, part := range parts {
		containsCaller := i < shared
		uid, rest, ok := podUID(part)
		if !ok {
			isPodContainer := len(found) > 0 && containerID(part) != ""
			if isPodContainer && !containsCaller {
				enclosed = true
			}
			continue
		}
		if enclosed {
			break
		}
		m := membership{pod: strings.ReplaceAll(uid, "_", "-")}
		m.parseComponent(rest)
		enclosed = m.container != "" && !containsCaller
		for _, below := range parts[i+1:] {
			m.parseComponent(below)
		}
		found = append(found, m)
	}
	return found
}

// parseComponent updates m from a path component below the Pod's. The first container ID wins:
// cgroups that a container creates still belong to that container.
func (m *membership) parseComponent(part string) {
	if m.container != "" || m.monitor {
		return
	}
	// CRI-O puts its monitor next to the container, as crio-conmon-ID[.scope]. No ID starts with
	// "conmon", because "o" is not a hexadecimal digit.
	m.monitor = strings.HasPrefix(part, "crio-conmon")
	if !m.monitor {
		m.container = containerID(part)
	}
}

// podUID extracts the UID from the path component that kubelet names after a Pod: "podUID" with the
// cgroupfs driver, or "…-podUID.slice" with the systemd driver, which writes "-" in the UID as "_".
// A cgroupfs runtime under a systemd kubelet creates the single component
// "…-podUID.slice:cri-containerd:ID"; rest is the part after the first colon.
func podUID(part string) (uid, rest string, ok bool) {
	name, rest, _ := strings.Cut(part, ":")
	stem, slice := strings.CutSuffix(name, ".slice")
	uid, ok = strings.CutPrefix(stem, "pod")
	if !ok && slice {
		// The UID follows the last "-", because in a slice name it contains none.
		if i := strings.LastIndexByte(stem, '-'); i >= 0 {
			uid, ok = strings.CutPrefix(stem[i+1:], "pod")
		}
	}
	if !ok || !isUID(uid) {
		return "", "", false
	}
	return uid, rest, true
}

// containerID extracts the ID from the path component that a runtime names after a container: ID,
// cri-containerd-ID.scope, crio-ID.scope, docker-ID.scope or cri-containerd:ID. It returns "" for
// any other component.
func containerID(part string) string {
	const digits = 64
	name := strings.TrimSuffix(part, ".scope")
	if len(name) < digits {
		return ""
	}
	prefix, id := name[:len(name)-digits], name[len(name)-digits:]
	startsAWord := prefix == "" || strings.ContainsAny(prefix[len(prefix)-1:], "-:_")
	if !startsAWord {
		return ""
	}
	if strings.Trim(id, "0123456789abcdef") != "" {
		return ""
	}
	return id
}

// commonPrefix returns how many leading elements a and b share.
func commonPrefix(a, b []string) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}
