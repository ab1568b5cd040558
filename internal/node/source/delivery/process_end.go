package delivery

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/fuselog"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/panics"
)

const (
	// stopGrace is how long a process that is told to end may take to store what was
	// written.
	stopGrace = 30 * time.Second
	// exitTimeout is how long the exit of a process may take to be known, once its
	// filesystem has stopped answering.
	exitTimeout = 2 * time.Second
)

// ExitResult is what the end of a process means.
type ExitResult struct {
	Err *ProcessError
	// DataLoss says what was written and could not be stored, "" where nothing is lost.
	DataLoss string
}

// watch notices the end of a process.
func (d *Process) watch(p *process, id string, pidfd *os.File) {
	d.mu.Lock()
	if d.watched == nil {
		d.watched = make(map[string]bool)
	}
	p.childID, d.watched[id] = id, true
	d.mu.Unlock()
	go func() {
		err := procs.WaitExit(d.Lifetime, pidfd)
		pidfd.Close()
		if d.Lifetime.Err() != nil {
			return // the agent ends, and the process does not
		}
		if err != nil {
			d.Log.Error("watching a filesystem's process", "use", p.key, "error", err)
		}
		_ = panics.CatchAndLog(d.Log, func() error { d.recordExit(p, d.fetchExit(p)); return nil }, "use", p.key)
	}()
}

// recordExit records how a process ended, and tells whom it concerns.
func (d *Process) recordExit(p *process, end ExitResult) {
	d.mu.Lock()
	p.exit = &end
	delete(d.watched, p.childID)
	serves, released := d.processes[p.dev] == p, p.released
	close(p.exited)
	d.mu.Unlock()
	p.cleanup()
	if serves {
		d.Log.Warn("a filesystem's process has ended", "use", p.key, "kind", p.kind, "why", end.Err)
		d.OnChange(p.podUID)
	}
	if released != nil && end.DataLoss != "" {
		d.reportDataLoss(*released, end.DataLoss)
	}
}

func (d *Process) reportDataLoss(s Attachment, why string) {
	if s.Identity.Mode != grant.ReadOnly {
		d.OnDataLoss(s, why)
	}
}

// fetchExit asks the supervisor how a process ended.
func (d *Process) fetchExit(p *process) ExitResult {
	ctx, cancel := context.WithTimeout(d.Lifetime, exitTimeout)
	defer cancel()
	child, err := d.Supervisor.Child(ctx, p.childID)
	if err != nil || child.Exit == nil {
		return ExitResult{
			Err:      &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process has ended, with the supervisor that ran it: another one is started"},
			DataLoss: "how its process ended is not known, because the supervisor that ran it has ended too or does not answer: what it had not stored is lost",
		}
	}
	if err := d.Supervisor.Forget(ctx, p.childID); err != nil {
		d.Log.Warn("forgetting a process that has ended", "child", p.childID, "error", err)
	}
	return d.explainExit(p.kind, *child.Exit)
}

// explainExit says what an exit means. What the program itself has to say of it, its Runner
// knows.
func (d *Process) explainExit(kind grant.Kind, e supervisor.Exit) ExitResult {
	var why string
	switch runner := d.Runners[kind]; {
	case e.OutOfMemory:
		why = "the filesystem's process took more memory than it may have, and was ended"
	case e.Signal != 0:
		why = fmt.Sprintf("the filesystem's process was ended by signal %d (%s)", int(e.Signal), e.Signal)
	case runner != nil:
		return runner.ExplainExit(e.Code, lastError(e.Output))
	default:
		why = fmt.Sprintf("the filesystem's process ended with status %d", e.Code)
	}
	return ExitResult{Err: &ProcessError{Code: grant.CodeMountDead, Reason: why}, DataLoss: why + ": what it had not stored by then is lost"}
}

// lastError is what a program ended with: "error: SENTENCE". Lines of its FUSE log are no reason.
func lastError(output string) string {
	lines := slices.DeleteFunc(strings.Split(strings.TrimSpace(output), "\n"), func(line string) bool { return strings.HasPrefix(line, fuselog.Prefix) })
	if len(lines) == 0 {
		return ""
	}
	for i := len(lines) - 1; i >= 0; i-- {
		if text, ok := strings.CutPrefix(lines[i], "error: "); ok {
			return text
		}
	}
	return strings.TrimSpace(lines[len(lines)-1])
}

// explainStartFailure says why a filesystem gave no first answer: by its process, where that has
// ended.
func (p *process) explainStartFailure(ctx context.Context, err error) error {
	if _, hangs := errors.AsType[*ProcessError](err); hangs {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	select {
	case <-p.exited:
	case <-ctx.Done():
		return err
	}
	why := *p.exit.Err
	if why.Code == grant.CodeMountDead { // nothing was mounted
		why.Code = grant.CodeMountFailed
	}
	return &why
}

// Release implements Supplier: the process is told to end.
func (d *Process) Release(s Attachment, abort bool) {
	p := d.unregister(s.Record.Dev, s.Key())
	if p == nil {
		return
	}
	d.mu.Lock()
	p.released = &s
	end := p.exit
	d.mu.Unlock()
	if end != nil && end.DataLoss != "" { // its mount had gone before
		d.reportDataLoss(s, end.DataLoss)
	}
	d.stop(p, stopGrace)
	d.closeConnection(p, abort)
}

// unregister returns the process of a filesystem that is mounted no more, nil where there is none: its device
// number may be another one's by now, as after a reboot.
func (d *Process) unregister(dev mnt.Dev, use string) *process {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	if p == nil || p.key != use {
		return nil
	}
	delete(d.processes, dev)
	return p
}

// discard ends a process whose mount was never attached.
func (d *Process) discard(p *process) {
	if p.dev != (mnt.Dev{}) {
		d.unregister(p.dev, p.key)
	}
	d.stop(p, 0)
	d.closeConnection(p, true) // a call of this agent's may hang in it
}

// stop tells a process to end, where it runs.
func (d *Process) stop(p *process, grace time.Duration) {
	d.mu.Lock()
	id, ended := p.childID, p.exit != nil
	d.mu.Unlock()
	if id == "" { // it never ran
		p.cleanup()
		return
	}
	if ended {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(d.Lifetime), exitTimeout)
	defer cancel()
	if err := d.Supervisor.Stop(ctx, id, grace); err != nil {
		// Tend ends it, when the supervisor answers again.
		d.Log.Warn("ending a filesystem's process", "use", p.key, "child", id, "error", err)
	}
}

// closeConnection closes the connection of a filesystem. With cut, every call that waits in it fails,
// and so does each later one: a process that is stopped or hangs ends none by itself. One
// that runs takes it for an unmount, and goes on to store what was written.
func (d *Process) closeConnection(p *process, abort bool) {
	if p == nil {
		return
	}
	d.mu.Lock()
	conn := p.conn
	p.conn = nil
	d.mu.Unlock()
	if conn == nil {
		return
	}
	defer conn.Close()
	if !abort {
		return
	}
	if err := conn.Abort(); err != nil {
		d.Log.Warn("aborting a filesystem's connection", "use", p.key, "error", err)
	}
}

// RecordProbe records what came of asking a standing mount whether it answers.
func (d *Process) RecordProbe(dev mnt.Dev, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.processes[dev]; p != nil {
		p.probeErr = err
	}
}

// IsRunning tells whether a filesystem has a process that this agent watches.
func (d *Process) IsRunning(dev mnt.Dev) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	return p != nil && p.exit == nil && p.adopted
}

// HasExited tells whether nobody serves a standing filesystem any more.
func (d *Process) HasExited(dev mnt.Dev) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	return d.recovered && (p == nil || p.exit != nil)
}

// Count tells how many filesystems of a kind stand, and how many of them cannot reach what they
// serve.
func (d *Process) Count(k grant.Kind) (attached, away int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.processes {
		if p.kind != k || p.released != nil {
			continue
		}
		attached++
		if p.exit != nil || p.probeErr != nil {
			away++
		}
	}
	return attached, away
}

// Health says what is wrong with a standing mount, nil where nothing is known to be.
// ErrNotRecovered and ErrNotAdopted say that it is not known yet.
func (d *Process) Health(dev mnt.Dev) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	switch {
	case p == nil && d.Supervisor == nil:
		return nil
	case p == nil && !d.recovered:
		return ErrNotRecovered
	case p == nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process has ended while no agent watched it: another one is started"}
	case p.exit != nil:
		return p.exit.Err
	case !p.adopted:
		return ErrNotAdopted
	case p.credentialErr != nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "nothing new can be read or written: " + p.credentialErr.Error()}
	case errors.Is(p.probeErr, deadline.ErrHung):
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process runs and does not answer: calls into the mount wait: revoke the grant and grant it again if it stays so"}
	case p.probeErr != nil && p.kind == grant.KindLocalBridge:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the computer that shares the folder cannot be reached: when it can, the folder is there again"}
	case p.probeErr != nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process runs, and cannot reach what it serves: " + errorText(p.probeErr) +
			": see whether its server runs and its credential is good; it goes on by itself then"}
	}
	return nil
}

// explainProcess is Explain for processes, "" for other errors.
func explainProcess(err error) (grant.Code, string) {
	if why, ok := errors.AsType[*ProcessError](err); ok {
		return why.Code, why.Reason
	}
	switch {
	case errors.Is(err, ErrNoSupervisor):
		return grant.CodeMountFailed, ErrNoSupervisor.Error() + ": see whether its Pod runs there; the agent goes on trying"
	case errors.Is(err, ErrNotRecovered):
		return grant.CodeNotReady, ErrNotRecovered.Error()
	case errors.Is(err, ErrNotAdopted):
		return grant.CodeNotReady, ErrNotAdopted.Error() + ": it runs on, and the agent goes on trying"
	}
	return "", ""
}

func supervisorError(err error) error {
	if errors.Is(err, supervisor.ErrUnavailable) {
		return errors.Join(ErrNoSupervisor, err)
	}
	return &ProcessError{Code: grant.CodeMountFailed, Reason: "the supervisor did not start the filesystem's process: " + errorText(err)}
}
