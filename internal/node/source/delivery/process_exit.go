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
	// stopGrace is how long a process may take to upload pending writes after it is asked to stop.
	stopGrace = 30 * time.Second
	// exitTimeout is how long to wait for a process's exit status once its filesystem has failed.
	exitTimeout = 2 * time.Second
)

// ExitResult is the interpretation of a process's exit.
type ExitResult struct {
	Err *ProcessError
	// DataLoss describes writes that could not be uploaded, or is "" if none were lost.
	DataLoss string
}

// watch starts a goroutine that waits for the process to exit.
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
			return // the agent is stopping; the process keeps running
		}
		if err != nil {
			d.Log.Error("watching a filesystem's process", "use", p.key, "error", err)
		}
		_ = panics.CatchAndLog(d.Log, func() error { d.recordExit(p, d.fetchExit(p)); return nil }, "use", p.key)
	}()
}

// recordExit stores the result of an exit and invokes the callbacks.
func (d *Process) recordExit(p *process, end ExitResult) {
	d.mu.Lock()
	p.exit = &end
	delete(d.watched, p.childID)
	serves, released := d.processes[p.dev] == p, p.released
	close(p.exited)
	d.mu.Unlock()
	p.cleanup()
	if serves {
		d.Log.Warn("a filesystem's process has exited", "use", p.key, "kind", p.kind, "why", end.Err)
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

// fetchExit gets the exit status of a process from the supervisor.
func (d *Process) fetchExit(p *process) ExitResult {
	ctx, cancel := context.WithTimeout(d.Lifetime, exitTimeout)
	defer cancel()
	child, err := d.Supervisor.Child(ctx, p.childID)
	if err != nil || child.Exit == nil {
		return ExitResult{
			Err:      &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process exited together with its supervisor: a new one is being started"},
			DataLoss: "the exit status of its process is unknown, because the supervisor also exited or does not respond: any pending writes are lost",
		}
	}
	if err := d.Supervisor.Forget(ctx, p.childID); err != nil {
		d.Log.Warn("removing an exited process from the supervisor", "child", p.childID, "error", err)
	}
	return d.explainExit(p.kind, *child.Exit)
}

// explainExit interprets an exit. The kind's Runner interprets the process's own exit codes.
func (d *Process) explainExit(kind grant.Kind, e supervisor.Exit) ExitResult {
	var why string
	switch runner := d.Runners[kind]; {
	case e.OutOfMemory:
		why = "the filesystem's process exceeded its memory limit and was killed"
	case e.Signal != 0:
		why = fmt.Sprintf("the filesystem's process was killed by signal %d (%s)", int(e.Signal), e.Signal)
	case runner != nil:
		return runner.ExplainExit(e.Code, lastError(e.Output))
	default:
		why = fmt.Sprintf("the filesystem's process exited with status %d", e.Code)
	}
	return ExitResult{Err: &ProcessError{Code: grant.CodeMountDead, Reason: why}, DataLoss: why + ": any pending writes are lost"}
}

// lastError returns the text of the last "error: " line of a process's output, or else its last
// line. It ignores lines of the FUSE log.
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

// explainStartFailure replaces the error of the first request by the reason for the process's exit,
// if it has exited.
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

// unregister removes and returns the process of an unmounted filesystem, or nil. It compares the
// key as well, because the device number may have been reused, for example after a reboot.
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

// discard stops a process whose mount was never attached.
func (d *Process) discard(p *process) {
	if p.dev != (mnt.Dev{}) {
		d.unregister(p.dev, p.key)
	}
	d.stop(p, 0)
	d.closeConnection(p, true) // a call of this agent's may hang in it
}

// stop asks the supervisor to stop a process, unless it has already exited.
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

// closeConnection closes the FUSE connection. With abort, all blocked and future calls on it fail;
// a stopped or hung process would never complete them. A running process treats the abort as an
// unmount and still uploads pending writes.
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

// RecordProbe stores the result of probing the filesystem dev, for Health.
func (d *Process) RecordProbe(dev mnt.Dev, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.processes[dev]; p != nil {
		p.probeErr = err
	}
}

// IsRunning reports whether the filesystem dev has a running process that this agent watches.
func (d *Process) IsRunning(dev mnt.Dev) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	return p != nil && p.exit == nil && p.adopted
}

// HasExited reports whether the filesystem dev is known to have no process.
func (d *Process) HasExited(dev mnt.Dev) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	return d.recovered && (p == nil || p.exit != nil)
}

// Count returns the number of mounted filesystems of a kind, and how many of them cannot reach
// their server.
func (d *Process) Count(k grant.Kind) (attached, unreachable int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.processes {
		if p.kind != k || p.released != nil {
			continue
		}
		attached++
		if p.exit != nil || p.probeErr != nil {
			unreachable++
		}
	}
	return attached, unreachable
}

// Health returns the known problem of the filesystem dev, or nil. It does no I/O. ErrNotRecovered
// and ErrNotAdopted mean that the state is not known yet.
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
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process exited while no agent was watching it: a new one is being started"}
	case p.exit != nil:
		return p.exit.Err
	case !p.adopted:
		return ErrNotAdopted
	case p.credentialErr != nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "nothing new can be read or written: " + p.credentialErr.Error()}
	case errors.Is(p.probeErr, deadline.ErrHung):
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process is running but does not respond, so calls into the mount block: if this persists, revoke the grant and grant it again"}
	case p.probeErr != nil && p.kind == grant.KindLocalBridge:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the computer that shares the folder cannot be reached: when it can, the folder is there again"}
	case p.probeErr != nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process is running but cannot reach its server: " + errorText(p.probeErr) +
			": check that the server is running and the credential is valid; the mount then recovers automatically"}
	}
	return nil
}

// explainProcess is Explain for errors of Process; it returns "" for others.
func explainProcess(err error) (grant.Code, string) {
	if why, ok := errors.AsType[*ProcessError](err); ok {
		return why.Code, why.Reason
	}
	switch {
	case errors.Is(err, ErrNoSupervisor):
		return grant.CodeMountFailed, ErrNoSupervisor.Error() + ": check that its Pod is running there; the agent keeps retrying"
	case errors.Is(err, ErrNotRecovered):
		return grant.CodeNotReady, ErrNotRecovered.Error()
	case errors.Is(err, ErrNotAdopted):
		return grant.CodeNotReady, ErrNotAdopted.Error() + ": the process is still running, and the agent keeps retrying"
	}
	return "", ""
}

func supervisorError(err error) error {
	if errors.Is(err, supervisor.ErrUnavailable) {
		return errors.Join(ErrNoSupervisor, err)
	}
	return &ProcessError{Code: grant.CodeMountFailed, Reason: "the supervisor did not start the filesystem's process: " + errorText(err)}
}
