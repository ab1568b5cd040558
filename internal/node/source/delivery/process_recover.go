package delivery

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// ErrNotAdopted: a process runs, and this agent could not take it over yet.
var ErrNotAdopted = errors.New("the agent has not taken over the filesystem's process yet")

// isRecovered tells whether it is known which processes run.
func (d *Process) isRecovered() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.recovered
}

// Recover takes over the processes that an earlier agent started, and ends those that
// serve nothing. Until the supervisor has answered, nothing is started. standing says what
// stands now: the supervisor may take its time.
//
// Errors: ErrNoSupervisor, and ErrNotAdopted where some processes run and could not be taken
// over. These are left as they are, and Recover is to be called again.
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
			continue // nobody serves it
		}
		err := d.adopt(ctx, s, children[i], info)
		if errors.Is(err, supervisor.ErrUnavailable) {
			return supervisorError(err) // nor does it answer for the others
		}
		if err != nil {
			d.Log.Warn("taking over a filesystem's process: it is left as it is", "use", s.Key(), "error", err)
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
	for _, s := range found { // what went meanwhile may have found nothing to end
		if !slices.Contains(now, s) {
			d.Release(s, false)
		}
	}
	d.StopOrphans(ctx)
	return failed
}

// servesDevice tells whether a child is one of ours that serves this filesystem.
func (d *Process) servesDevice(c supervisor.Child, dev mnt.Dev) bool {
	n := decodeNote(c)
	return n.Owner == d.Owner && n.Dev == dev
}

// adopt goes on watching a process that serves a mount. A mount is dead only where the
// supervisor says that its process has ended: an answer that was lost says nothing, and a
// process that was ended for it would take the tenant's open files along.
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
	released := d.processes[p.dev] != p // its mount was taken away meanwhile, and it was told to end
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
	d.Log.Info("took over a filesystem's process", "use", p.key, "child", p.childID)
	return nil
}

// findOrRegister is the process that serves a standing mount, taken over or not.
func (d *Process) findOrRegister(s Attachment, c supervisor.Child) *process {
	d.mu.Lock()
	p := d.processes[s.Record.Dev]
	d.mu.Unlock()
	if p != nil {
		return p
	}
	// The number is the mount's own while that stands.
	conn, err := d.Table.OpenFUSEConnection(s.Record.Dev)
	if err != nil {
		d.Log.Warn("opening a filesystem's connection", "use", s.Key(), "error", err)
		conn = nil // the mount is served all the same
	}
	p = &process{key: s.Key(), podUID: s.Pod.UID, kind: s.Identity.Kind, childID: c.ID, cleanup: func() {}, exited: make(chan struct{})}
	d.register(p, s.Record.Dev, conn)
	return p
}

// StopOrphans ends the processes that serve nothing: of a start that an agent did not live
// to see the end of, or of a revocation that did not reach the supervisor.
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
			d.Log.Info("ending a process that serves nothing", "use", c.Use, "child", c.ID)
			err = d.Supervisor.Stop(ctx, c.ID, stopGrace)
		default:
			d.Log.Info("a process that served nothing has ended", "use", c.Use, "exit", c.Exit)
			err = d.Supervisor.Forget(ctx, c.ID)
		}
		if err != nil {
			d.Log.Warn("ending a process that serves nothing", "use", c.Use, "child", c.ID, "error", err)
		}
	}
}

// childState tells whether a child serves a mount, or is about to, and whether its end will be
// noticed.
func (d *Process) childState(c supervisor.Child) (serves, watched bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[decodeNote(c).Dev]
	return p != nil && (p.childID == "" || p.childID == c.ID), d.watched[c.ID]
}
