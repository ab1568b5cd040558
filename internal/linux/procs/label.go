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

// SELinux tells whether the node's kernel enforces or logs by SELinux, and whether a
// container has a label of its own now: then the runtime relabels volumes, too.
//
// It asks /proc, which a container shares with the node, and not for a mounted
// selinuxfs, which it may not see. The kernel registers that filesystem only where
// SELinux is on, and labels every process "kernel" until a policy is loaded.
func (f *Finder) SELinux() (on, relabels bool, err error) {
	b, err := os.ReadFile(filepath.Join(f.dir, "filesystems"))
	if err != nil {
		return false, false, fmt.Errorf("look for SELinux: %w", err)
	}
	if !slices.Contains(strings.Fields(string(b)), "selinuxfs") {
		return false, false, nil
	}
	b, err = os.ReadFile(filepath.Join(f.dir, "self/attr/current"))
	if err == nil && strings.TrimRight(string(b), "\x00\n") == "kernel" {
		return false, false, nil
	}
	labels, err := filepath.Glob(filepath.Join(f.dir, "[0-9]*/attr/current"))
	return true, slices.ContainsFunc(labels, func(file string) bool {
		b, _ := os.ReadFile(file) // a process that has ended has none
		return isContainerLabel(string(b))
	}), err
}

// HasContainerLabel tells whether the container runtime gave the process an SELinux label of
// its own. Errors: ErrGone.
func (f *Finder) HasContainerLabel(p Process) (bool, error) {
	d, err := f.reopen(p)
	if err != nil {
		return false, err
	}
	defer d.Close()
	label, err := os.ReadFile(d.path("attr/current"))
	if errors.Is(err, unix.EINVAL) {
		err = nil // nothing in this kernel labels processes
	}
	return isContainerLabel(string(label)), mapExited(err)
}

// isContainerLabel tells whether an SELinux label is one that runtimes make up for a
// container: it has categories, as in system_u:system_r:container_t:s0:c1,c2. What
// runs unlabelled has its parent's: …:container_runtime_t:s0, or
// …:unconfined_t:s0-s0:c0.c1023, where the categories are only allowed.
func isContainerLabel(label string) bool {
	const parts = 4 // user, role, type, range
	p := strings.SplitN(label, ":", parts)
	if len(p) < parts {
		return false
	}
	low, _, _ := strings.Cut(p[parts-1], "-")
	return strings.Contains(low, ":")
}
