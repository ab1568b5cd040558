// Package procs finds the processes of a Pod and what they see and hold.
//
// It asks /proc alone, and it asks every process: a Pod's cgroup has a
// different path for each kubelet driver, cgroup version, container runtime and
// degree of nesting, so no path is ever built. What does name the Pod in every
// one of them is a path component with the Pod's uid in it.
//
// A pid is no identity, because it is used again. Every look at a process goes
// through a descriptor of its /proc directory, which the kernel binds to that
// one process: once the process has ended, reading through it answers ESRCH,
// whoever has the number by then.
//
// A process whose first thread has exited goes on in the others: it is looked at through
// one of them. Otherwise threads are not looked at by themselves, although any program may
// give one a working directory, descriptors or a mount namespace of its own.
package procs

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
)

// ErrExited is returned for a process that has ended, also where another one has
// its pid by now.
var ErrExited = errors.New("the process has ended")

// ErrIncomplete is returned where something could not be read: for want of the
// right to look into a process (ptrace(2)), or because /proc answers in a way
// this package does not know. What was found is returned beside it. It must
// never be read as "nothing is there".
var ErrIncomplete = errors.New("not every process can be looked into")

// Process is one process of a Pod. PID and Start together identify it for as
// long as the node runs.
type Process struct {
	PID int
	// Container is the id in the name of its cgroup, 64 hexadecimal digits,
	// "" where there is none. The Pod's sandbox (its pause process) has one too.
	Container string
	// Gofer: it is no process of the container, but the one that gVisor serves its files
	// with.
	Gofer bool
	// MountNS is the inode of /proc/PID/ns/mnt, 0 where it could not be read.
	// For an instant after its start a container's first process is still in the
	// runtime's own mount namespace.
	MountNS uint64
	// Start is when the process started, in clock ticks after boot (field 22 of
	// /proc/PID/stat).
	Start uint64
}

// Finder looks for processes. It is safe for concurrent use.
type Finder struct {
	dir string

	mu sync.Mutex
	// A scan that runs is of no use to a caller that comes while it runs: it may
	// have passed a process that started just before the call. Such callers share
	// the next one.
	running, next *scan
	last          *scan // the newest that has ended, nil before the first
}

// New makes a Finder that reads the proc filesystem mounted at procDir
// ("/proc"). It must be the node's (hostPID), or most processes are missing.
func New(procDir string) *Finder { return &Finder{dir: procDir} }

// List returns the processes of the Pod, by Start, then PID. Zombies are no
// processes, and neither is CRI-O's monitor, which lives in the Pod's cgroup
// but is the runtime's. No process is an empty result and no error.
//
// A call reads one small file of every process on the node, about 10 µs each;
// concurrent calls, for whatever Pods, share one scan. It finds every process
// that was the Pod's when it was called and still is when it returns.
//
// Errors: ErrCannotTell beside the processes found; others when /proc itself
// cannot be read or podUID is no uid.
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

// ListCached returns those of the Pod's processes that the last scan found and that
// are still the Pod's, in the order of Of. It makes no scan: where it returns what
// the caller looks for, that is certain; where it does not, nothing is.
func (f *Finder) ListCached(podUID string) (found []Process) {
	pod, err := podKey(podUID)
	f.mu.Lock()
	last := f.last
	f.mu.Unlock()
	if err != nil || last == nil {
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

// HasProcesses tells whether the Pod has a process. While one that an earlier scan found
// is still the Pod's, no scan is made.
//
// Errors as of Of; ErrCannotTell only where no process was found.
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

// StartTime says when a process started, in clock ticks after boot, whosever it is.
// Errors: ErrGone.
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

// identify looks at one process again, closer than the scan did. The result is
// the zero Process with ErrGone unless it is alive and the Pod's; with another
// error it is what could be read.
func (f *Finder) identify(pid int, pod string, s *scan) (Process, error) {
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
	// While this can be read, the pid is still that process's, and so was the cgroup.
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

// podKey is the form of a Pod's uid that members answer: systemd's slices have
// "_" where the uid has "-".
func podKey(podUID string) (string, error) {
	if podUID == "" || strings.ContainsFunc(podUID, func(r rune) bool { return !uidRune(r) }) {
		return "", fmt.Errorf("%q is no pod uid", podUID)
	}
	return strings.ReplaceAll(podUID, "_", "-"), nil
}

func uidRune(r rune) bool {
	return '0' <= r && r <= '9' || 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || r == '-' || r == '_' || r == '.'
}

// readErrors collects what could not be read while everything else was.
type readErrors struct {
	first error
}

// add remembers err. A process that has ended is in no doubt.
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
