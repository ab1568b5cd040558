package agent_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/mnttest"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
)

// fakeProcesses are the processes of a story's Pods. What a process sees is a view of the
// mount table in memory; what it holds open is noted beside it.
type fakeProcesses struct {
	mu      sync.Mutex
	actors  []*fakeProcess
	lastPID int
	// blind: the processes are found, but cannot be inspected. lost: they are
	// not even found.
	blind, lost bool
	changed     chan struct{} // closed when a process ends, or can be seen again
}

var _ agent.Processes = (*fakeProcesses)(nil)

// fakeProcess is one process. Its view is nil where it has none of the Pod's mounts:
// the Pod's sandbox.
type fakeProcess struct {
	procs.Process
	uid, name string
	view      *mnttest.View
	open      map[string]openFile // by target
}

// openFile is a file in a mount. A process names the mount by its id, also when
// it has been detached.
type openFile struct {
	mount   mnt.Mount
	release func()
}

// sees reports whether the process has a mount at target.
func sees(a *fakeProcess, target string) bool {
	return slices.ContainsFunc(a.view.Mounts(), func(m mnt.Mount) bool {
		return m.Point == path.Join(mnttest.MountPath, target)
	})
}

func newFakeProcesses() *fakeProcesses {
	return &fakeProcesses{lastPID: 100, changed: make(chan struct{})}
}

// enter starts a process.
func (c *fakeProcesses) enter(uid, name, container string, view *mnttest.View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastPID++
	c.actors = append(c.actors, &fakeProcess{
		Process: procs.Process{PID: c.lastPID, Container: container, MountNS: uint64(c.lastPID), Start: uint64(c.lastPID)},
		uid:     uid, name: name, view: view, open: map[string]openFile{},
	})
}

// exit ends the processes that match.
func (c *fakeProcesses) exit(match func(a *fakeProcess) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.actors = slices.DeleteFunc(c.actors, func(a *fakeProcess) bool {
		if !match(a) {
			return false
		}
		if a.view != nil {
			a.view.Stop()
		}
		return true
	})
	c.signal()
}

// signal wakes who waits for processes to end. c.mu is held.
func (c *fakeProcesses) signal() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// find is the Pod's process of that name, the first one for "".
func (c *fakeProcesses) find(uid, name string) (*fakeProcess, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, a := range c.actors {
		if a.uid == uid && a.view != nil && (name == "" || a.name == name) {
			return a, true
		}
	}
	return nil, false
}

// hold opens a file in the Pod's mount at target.
func (c *fakeProcesses) hold(a *fakeProcess, target string) {
	release := a.view.Hold(target)
	c.mu.Lock()
	defer c.mu.Unlock()
	point := path.Join(mnttest.MountPath, target)
	for _, m := range a.view.Mounts() {
		if m.Point == point { // the topmost comes last
			a.open[target] = openFile{mount: m, release: release}
		}
	}
}

// letGo closes it.
func (c *fakeProcesses) letGo(a *fakeProcess, target string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	a.open[target].release()
	delete(a.open, target)
}

func (c *fakeProcesses) setBlind(blind, lost bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.blind, c.lost = blind, lost
	c.signal()
}

// doubt is what the real finder returns beside what it could read. c.mu is held.
func (c *fakeProcesses) doubt() error {
	if c.blind || c.lost {
		return fmt.Errorf("%w: permission denied", procs.ErrIncomplete)
	}
	return nil
}

// HasContainerLabel implements agent.Processes: on no node of a story is SELinux on.
func (c *fakeProcesses) HasContainerLabel(procs.Process) (bool, error) { return false, nil }

// List implements agent.Processes.
func (c *fakeProcesses) List(uid string) ([]procs.Process, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var found []procs.Process
	for _, a := range c.actors {
		if a.uid == uid && !c.lost {
			found = append(found, a.Process)
		}
	}
	return found, c.doubt()
}

// HasProcesses implements agent.Processes.
func (c *fakeProcesses) HasProcesses(uid string) (bool, error) {
	ps, err := c.List(uid)
	if len(ps) > 0 {
		return true, nil
	}
	return false, err
}

// ListCached implements agent.Processes. Nothing is, so that every look is a fresh one.
func (c *fakeProcesses) ListCached(string) []procs.Process { return nil }

// Mounts implements agent.Processes.
func (c *fakeProcesses) Mounts(p procs.Process) ([]mnt.Mount, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, a := range c.actors {
		switch {
		case a.Process != p:
		case c.blind:
			return nil, fmt.Errorf("mounts of process %d: permission denied", p.PID)
		case a.view == nil:
			return nil, nil
		default:
			return a.view.Mounts(), nil
		}
	}
	return nil, fmt.Errorf("mounts of process %d: %w", p.PID, procs.ErrExited)
}

// FindUses implements agent.Processes.
func (c *fakeProcesses) FindUses(_ context.Context, ps []procs.Process, devs map[mnt.Dev]bool, shown map[int]bool) ([]procs.Use, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var found []procs.Use
	for _, a := range c.actors {
		for _, f := range a.open {
			if slices.Contains(ps, a.Process) && devs[f.mount.Dev] && !shown[f.mount.ID] {
				found = append(found, procs.Use{PID: a.PID, Description: "open file", Dev: f.mount.Dev})
			}
		}
	}
	return found, c.doubt()
}

// WaitPodExit implements agent.Processes.
func (c *fakeProcesses) WaitPodExit(ctx context.Context, uid string) error {
	for {
		c.mu.Lock()
		changed := c.changed
		c.mu.Unlock()
		if ps, err := c.List(uid); len(ps) == 0 && err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

func (*fakeProcesses) WithPodNamespaces(procs.Process, func(user, mount *os.File) error) error {
	return errors.ErrUnsupported
}

func (*fakeProcesses) RestartSplices(string, mnt.Dev) {}

func (c *fakeProcesses) Describe(p procs.Process) string { return fmt.Sprint("process ", p.PID) }
