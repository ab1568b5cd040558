package delivery

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// ErrNotAdopted means that a process is running but this agent has not been able to adopt it yet.
var ErrNotAdopted = errors.New("the agent has not adopted the filesystem's process yet")

// isRecovered reports whether Recover has listed the supervisor's processes.
func (d *Process) isRecovered() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.recovered
}

// Recover adopts the processes that an earlier agent started, and stops orphans. Mount fails until
// Recover has reached the supervisor. attached returns the current mounts; it is a function because
// they may change while the supervisor is being queried.
//
// Recover returns ErrNoSupervisor, or ErrNotAdopted if some running processes could not be adopted.
// It leaves those running, and the caller should retry.
func (d *Process) Recover(ctx context.Context, attached func() []Attachment) error {
	info, children, err := d.Supervisor.List(ctx)
	if err != nil {
		return supervisorError(err)
	}
	var failed error
	found := attached()
	for _, s := range found {
		i := slices.IndexFunc(children, func(c supervisor.Child) bool {
			return c.Exit == nil && c.Use == s.Key() && d.servesDevice(c, s.Record.Dev)
		})
		if i < 0 {
			continue // it has no process
		}
		err := d.adopt(ctx, s, children[i], info)
		if errors.Is(err, supervisor.ErrUnavailable) {
			return supervisorError(err) // the remaining calls would fail too
		}
		if err != nil {
			d.Log.Warn("cannot adopt a filesystem's process, leaving it running", "use", s.Key(), "error", err)
			failed = errors.Join(failed, fmt.Errorf("%w: %s: %w", ErrNotAdopted, s.Key(), err))
		}
	}
	d.mu.Lock()
	d.recovered = true
	d.lastUID = max(d.lastUID, firstUID)
	for _, c := range children {
		d.lastUID = max(d.lastUID, c.UID)
	}
	d.mu.Unlock()
	now := attached()
	for _, s := range found { // a concurrent Release may have found no process to stop
		if !slices.Contains(now, s) {
			d.Release(s, false)
		}
	}
	d.StopOrphans(ctx)
	return failed
}

// servesDevice reports whether c belongs to this mounter and serves the filesystem dev.
func (d *Process) servesDevice(c supervisor.Child, dev mnt.Dev) bool {
	n := decodeNote(c)
	return n.Owner == d.Owner && n.Dev == dev
}

// adopt resumes watching the process of a mount. It considers the mount dead only if the supervisor
// reports that the process has exited. A failed request proves nothing, and restarting the process
// because of one would break the tenant's open files.
func (d *Process) adopt(ctx context.Context, s Attachment, c supervisor.Child, info supervisor.Info) error {
	p := d.findOrRegister(s, c)
	if p.adopted {
		return nil
	}
	runner := d.Runners[p.kind]
	if runner == nil {
		return errors.New("this agent runs no filesystem process of this kind")
	}
	pidfd, err := d.Supervisor.Pidfd(ctx, p.childID)
	if errors.Is(err, supervisor.ErrExited) || errors.Is(err, supervisor.ErrUnknownChild) {
		d.closeConnection(d.unregister(p.dev, p.key), false)
		return nil
	}
	if err != nil {
		return err
	}
	finish, err := runner.Resume(ctx, decodeNote(c).Runner, s.Secret, RunEnvironment{Info: info}, func(err error) { d.setCredentialError(p, err) })
	if err != nil {
		pidfd.Close()
		return err
	}
	d.mu.Lock()
	released := d.processes[p.dev] != p // Release has stopped it in the meantime
	if !released {
		p.adopted, p.cleanup = true, finish
	}
	d.mu.Unlock()
	if released {
		pidfd.Close()
		finish()
		return nil
	}
	d.watch(p, p.childID, pidfd)
	d.Log.Info("adopted a filesystem's process", "use", p.key, "child", p.childID)
	return nil
}

// findOrRegister returns the process of a mount, which may not be adopted yet.
func (d *Process) findOrRegister(s Attachment, c supervisor.Child) *process {
	d.mu.Lock()
	p := d.processes[s.Record.Dev]
	d.mu.Unlock()
	if p != nil {
		return p
	}
	// The device number cannot be reused while the mount exists.
	conn, err := d.Table.OpenFUSEConnection(s.Record.Dev)
	if err != nil {
		d.Log.Warn("opening a filesystem's connection", "use", s.Key(), "error", err)
		conn = nil // the mount works without it
	}
	p = &process{key: s.Key(), podUID: s.Pod.UID, kind: s.Identity.Kind, childID: c.ID, cleanup: func() {}, exited: make(chan struct{})}
	d.register(p, s.Record.Dev, conn)
	return p
}

// StopOrphans stops processes that serve no mount. They remain if an agent died while starting one,
// or if the request to stop one did not reach the supervisor.
func (d *Process) StopOrphans(ctx context.Context) {
	if d.Supervisor == nil || !d.isRecovered() {
		return
	}
	_, children, err := d.Supervisor.List(ctx)
	if err != nil {
		return
	}
	for _, c := range children {
		serves, watched := d.childState(c)
		switch {
		case serves, decodeNote(c).Owner != d.Owner, c.Exit != nil && watched:
			continue
		case c.Exit == nil:
			d.Log.Info("stopping an orphaned process", "use", c.Use, "child", c.ID)
			err = d.Supervisor.Stop(ctx, c.ID, stopGrace)
		default:
			d.Log.Info("an orphaned process has exited", "use", c.Use, "exit", c.Exit)
			err = d.Supervisor.Forget(ctx, c.ID)
		}
		if err != nil {
			d.Log.Warn("stopping an orphaned process", "use", c.Use, "child", c.ID, "error", err)
		}
	}
}

// childState reports whether c serves a mount, or is about to, and whether a goroutine waits for
// its exit.
func (d *Process) childState(c supervisor.Child) (serves, watched bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[decodeNote(c).Dev]
	return p != nil && (p.childID == "" || p.childID == c.ID), d.watched[c.ID]
}
