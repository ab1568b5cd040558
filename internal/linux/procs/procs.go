// Package procs finds the processes of a Pod, their mount tables and the mounts they use.
//
// It reads only /proc, and scans every process. The path of a Pod's cgroup depends on the kubelet's
// cgroup driver, the cgroup version, the container runtime and any nesting, so the package never
// constructs one. It relies on what all layouts share: a path component that contains the Pod's
// UID.
//
// Pids are reused, so a process is always inspected through a descriptor of its /proc directory.
// The kernel ties that descriptor to one process: after the process exits, reads fail with ESRCH
// even if the pid has been reused.
//
// A process whose main thread has exited is inspected through one of its remaining threads.
// Otherwise threads are not inspected individually, although any program can give a thread its own
// working directory, descriptor table or mount namespace.
package procs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
)

// ErrExited is returned for a process that has exited, even if its pid has been reused.
var ErrExited = errors.New("the process has exited")

// ErrIncomplete is returned, together with the partial result, if some process could not be
// inspected: ptrace access was denied (see ptrace(2)), or a /proc file blocks or has an unknown format.
// Callers must never treat it as "nothing found".
var ErrIncomplete = errors.New("some processes cannot be inspected")

// Process is one process of a Pod. PID and Start together identify it until the node reboots.
type Process struct {
	PID int
	// Container is the container ID from the cgroup path (64 hexadecimal digits), or "" if there is
	// none. The Pod's pause container has one too.
	Container string
	// Gofer is true for the gVisor process that serves the container's files. It runs outside the
	// container.
	Gofer bool
	// MountNS is the inode number of /proc/PID/ns/mnt, or 0 if that could not be read. Just after
	// it starts, a container's first process is briefly still in the runtime's mount namespace.
	MountNS uint64
	// Start is when the process started, in clock ticks after boot (field 22 of
	// /proc/PID/stat).
	Start uint64
}

// Finder finds processes by scanning /proc. It is safe for concurrent use.
type Finder struct {
	dir     string
	timeout time.Duration // of inspecting one process
	blocked deadline.Budget

	// mu guards running, next and last. It is not held during a scan.
	mu sync.Mutex
	// A caller cannot use a scan that is already running, which may have missed a process that
	// started just before the call. All such callers share the next scan.
	running, next *scan
	last          *scan // most recent completed scan, or nil
}

// New returns a Finder that reads the procfs mounted at procDir, usually "/proc". It must be the
// node's procfs (hostPID), or most processes are missing.
func New(procDir string) *Finder { return &Finder{dir: procDir, timeout: 5 * time.Second} }

// inspect calls read, which reads a process's files in /proc, and abandons it if it blocks. A process can
// cause that: stat waits while execve closes a file on FUSE, and cmdline while a page of the arguments is read
// from there. group names the process's Pod or container, each of which can block only a few threads.
func inspect[T any](f *Finder, group string, pid int, read func() (T, error)) (T, error) {
	perProcess := deadline.Key{Name: fmt.Sprint("process:", pid), Limit: 1}
	perGroup := deadline.Key{Name: group, Limit: 3}
	return deadline.Do(context.Background(), &f.blocked, f.timeout, read, nil, perProcess, perGroup)
}

// List returns the processes of the Pod, sorted by Start and then PID. It omits zombies and CRI-O's
// monitor, which is in the Pod's cgroup but belongs to the runtime. A Pod without processes yields
// an empty result and no error.
//
// The result includes every process that belongs to the Pod for the whole duration of the call. A
// scan reads one small file per process on the node, about 10 µs each; concurrent calls share a
// scan, even for different Pods.
//
// Errors: ErrIncomplete with a partial result; others if /proc cannot be read or podUID is
// malformed.
func (f *Finder) List(podUID string) ([]Process, error) {
	pod, err := podKey(podUID)
	if err != nil {
		return nil, err
	}
	s := f.requestScan()
	<-s.done
	if s.err != nil {
		return nil, s.err
	}
	var found []Process
	readErrs := s.readErrs
	for _, pid := range s.pods[pod] {
		p, err := f.identify(pid, pod, s)
		readErrs.add(pid, err)
		if p.PID != 0 {
			found = append(found, p)
		}
	}
	sortByStart(found)
	return found, readErrs.err("processes of the pod " + podUID)
}

// ListCached returns the processes from the last scan that still belong to the Pod, without scanning again. Every
// returned process is current, but the result may be incomplete.
func (f *Finder) ListCached(podUID string) (found []Process) {
	pod, err := podKey(podUID)
	if err != nil {
		return nil
	}
	f.mu.Lock()
	last := f.last
	f.mu.Unlock()
	if last == nil {
		return nil
	}
	for _, pid := range last.pods[pod] {
		if p, _ := f.identify(pid, pod, last); p.PID != 0 {
			found = append(found, p)
		}
	}
	sortByStart(found)
	return found
}

// HasProcesses reports whether the Pod has any process. It skips the scan if a process from the
// last scan still belongs to the Pod.
//
// Errors are those of List, but ErrIncomplete is returned only if no process was found.
func (f *Finder) HasProcesses(podUID string) (bool, error) {
	if len(f.ListCached(podUID)) > 0 {
		return true, nil
	}
	ps, err := f.List(podUID)
	if len(ps) > 0 {
		return true, nil
	}
	return false, err
}

// StartTime returns the start time of any process, in clock ticks after boot. Errors: ErrExited.
func (f *Finder) StartTime(pid int) (uint64, error) {
	d, err := f.open(pid)
	if err != nil {
		return 0, err
	}
	defer d.Close()
	return d.start, nil
}

func sortByStart(ps []Process) {
	slices.SortFunc(ps, func(a, b Process) int {
		return cmp.Or(cmp.Compare(a.Start, b.Start), cmp.Compare(a.PID, b.PID))
	})
}

// identify rechecks a pid that a scan found and reads the details of the process. It returns
// ErrExited if the process has exited or no longer belongs to the Pod. With any other error, the
// Process holds the fields that could be read.
func (f *Finder) identify(pid int, pod string, s *scan) (Process, error) {
	return inspect(f, pod, pid, func() (Process, error) { return f.readProcess(pid, pod, s) })
}

func (f *Finder) readProcess(pid int, pod string, s *scan) (Process, error) {
	d, err := f.open(pid)
	if err != nil {
		return Process{}, err
	}
	defer d.Close()
	ms, err := s.memberships(f.dir, pid)
	if err != nil {
		return Process{}, mapExited(err)
	}
	i := slices.IndexFunc(ms, func(m membership) bool { return m.pod == pod })
	if i < 0 {
		return Process{}, ErrExited
	}
	// The cgroup was read by pid. If this read through d succeeds, the pid had not been reused.
	ns, err := d.mountNS()
	if errors.Is(err, ErrExited) {
		return Process{}, ErrExited
	}
	p := Process{PID: pid, Container: ms[i].container, Start: d.start, MountNS: ns}
	if id := d.goferContainer(); id != "" {
		p.Container, p.Gofer = id, true
	}
	return p, err
}

// podKey validates a Pod UID and normalizes it for comparison with cgroup names, in which systemd
// writes "-" as "_".
func podKey(podUID string) (string, error) {
	if !isUID(podUID) {
		return "", fmt.Errorf("invalid pod UID %q", podUID)
	}
	return strings.ReplaceAll(podUID, "_", "-"), nil
}

// isUID reports whether s is not empty, and has only characters that a Pod's UID may have.
func isUID(s string) bool {
	const allowed = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_."
	return s != "" && strings.Trim(s, allowed) == ""
}

// readErrors keeps the first error of an operation that continues after errors.
type readErrors struct {
	first error
}

// add records err, unless it only means that the process has exited.
func (d *readErrors) add(pid int, err error) {
	if err != nil && d.first == nil && !errors.Is(mapExited(err), ErrExited) {
		d.first = fmt.Errorf("process %d: %w", pid, err)
	}
}

func (d readErrors) err(op string) error {
	if d.first == nil {
		return nil
	}
	return fmt.Errorf("%s: %w: %w", op, ErrIncomplete, d.first)
}
