package procs

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"

	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// scan is one iteration over all processes on the node. Other goroutines may read its fields only
// after done is closed.
type scan struct {
	done     chan struct{}
	pods     map[string][]int  // pids by Pod UID, including zombies
	own      map[string]string // this process's cgroup paths, by controllers
	readErrs readErrors        // failures to read a process's cgroup file
	err      error             // failure of the whole scan
}

// requestScan returns a scan that starts after the call: a new one, or the one queued behind the
// running scan.
func (f *Finder) requestScan() *scan {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.running == nil {
		f.running = &scan{done: make(chan struct{})}
		go f.runScan(f.running)
		return f.running
	}
	if f.next == nil {
		f.next = &scan{done: make(chan struct{})}
	}
	return f.next
}

// runScan performs s and then starts the queued scan, if there is one.
func (f *Finder) runScan(s *scan) {
	if err := panics.Catch(func() error { s.read(f.dir); return nil }); err != nil {
		s.err = err
	}
	f.mu.Lock()
	// Replacing the whole result also drops the entries of deleted Pods.
	f.last = s
	f.running, f.next = f.next, nil
	if f.running != nil {
		go f.runScan(f.running)
	}
	f.mu.Unlock()
	close(s.done)
}

func (s *scan) read(dir string) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		s.err = fmt.Errorf("scanning processes: %w", err)
		return
	}
	s.pods = make(map[string][]int)
	own, err := os.ReadFile(filepath.Join(dir, "self/cgroup"))
	s.readErrs.add(os.Getpid(), err)
	s.own = maps.Collect(cgroups(string(own)))
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		ms, err := s.memberships(dir, pid)
		s.readErrs.add(pid, err)
		for _, m := range ms {
			s.pods[m.pod] = append(s.pods[m.pod], pid)
		}
	}
}

// memberships returns the Pods that the process belongs to.
func (s *scan) memberships(dir string, pid int) ([]membership, error) {
	file, err := os.ReadFile(filepath.Join(dir, strconv.Itoa(pid), "cgroup"))
	return parseMemberships(string(file), s.own), err
}
