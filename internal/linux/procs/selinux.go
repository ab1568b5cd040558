package procs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// SELinux reports whether SELinux is enforcing or permissive on the node (on), and whether any
// running container has its own label, in which case the runtime also relabels volumes (relabels).
//
// It reads /proc, which the container shares with the node, because selinuxfs may not be mounted in
// the container. The kernel registers that filesystem type only if SELinux is enabled, and labels
// every process "kernel" until a policy is loaded.
func (f *Finder) SELinux() (on, relabels bool, err error) {
	b, err := os.ReadFile(filepath.Join(f.dir, "filesystems"))
	if err != nil {
		return false, false, fmt.Errorf("detect SELinux: %w", err)
	}
	if !slices.Contains(strings.Fields(string(b)), "selinuxfs") {
		return false, false, nil
	}
	b, err = os.ReadFile(filepath.Join(f.dir, "self/attr/current"))
	if err == nil && strings.TrimRight(string(b), "\x00\n") == "kernel" {
		return false, false, nil
	}
	labels, err := filepath.Glob(filepath.Join(f.dir, "[0-9]*/attr/current"))
	relabels = slices.ContainsFunc(labels, func(file string) bool {
		label, _ := os.ReadFile(file) // empty if the process has exited
		return isContainerLabel(string(label))
	})
	return true, relabels, err
}

// HasContainerLabel reports whether the container runtime gave the process its own SELinux label.
// Errors: ErrExited.
func (f *Finder) HasContainerLabel(p Process) (bool, error) {
	d, err := f.reopen(p)
	if err != nil {
		return false, err
	}
	defer d.Close()
	label, err := os.ReadFile(d.path("attr/current"))
	if errors.Is(err, unix.EINVAL) {
		err = nil // no security module in this kernel labels processes
	}
	return isContainerLabel(string(label)), mapExited(err)
}

// isContainerLabel reports whether a runtime generated the SELinux label for a container. Such a
// label has categories in its low level, as in system_u:system_r:container_t:s0:c1,c2. Other
// processes inherit their parent's label: …:container_runtime_t:s0, or
// …:unconfined_t:s0-s0:c0.c1023, which has categories only in its clearance.
func isContainerLabel(label string) bool {
	const parts = 4 // user, role, type, range
	p := strings.SplitN(label, ":", parts)
	if len(p) < parts {
		return false
	}
	low, _, _ := strings.Cut(p[parts-1], "-")
	return strings.Contains(low, ":")
}
