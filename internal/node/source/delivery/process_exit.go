package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/telemetry/fuselog"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

const (
	// stopGrace is how long a process may take to upload pending writes after it is asked to stop.
	stopGrace = 30 * time.Second
	// exitTimeout is how long to wait for a process's exit status once its filesystem has failed.
	exitTimeout = 2 * time.Second
)

// ExitResult is the interpretation of a process's exit.
type ExitResult struct {
	Err *Error
	// DataLoss describes writes that could not be uploaded, or is "" if none were lost.
	DataLoss string
}

// watch starts a goroutine that waits for the process to exit.
func (d *Process) watch(p *process, c supervisor.Child, pidfd *os.File) {
	d.mu.Lock()
	if d.watched == nil {
		d.watched = make(map[string]bool)
	}
	p.childID = c.ID
	p.keepsCache = c.KeptCache != ""
	d.watched[c.ID] = true
	d.mu.Unlock()
	exited := make(chan error)
	go func() { exited <- procs.WaitExit(d.host.Lifetime, pidfd) }()
	go func() {
		err := d.pollWarnings(p, c, exited)
		pidfd.Close()
		if d.host.Lifetime.Err() != nil {
			return // the agent is stopping; the process keeps running
		}
		if err != nil {
			d.Log.Error("watching a filesystem's process", "use", p.key, "error", err)
		}
		_ = panics.CatchAndLog(d.Log, func() error {
			exit := d.fetchExit(p)
			d.recordExit(p, exit)
			return nil
		}, "use", p.key)
	}()
}

// recordExit stores the result of an exit and invokes the callbacks.
func (d *Process) recordExit(p *process, exit ExitResult) {
	d.mu.Lock()
	p.exit = &exit
	delete(d.watched, p.childID)
	current := d.processes[p.dev] == p
	released := p.released
	var mounts []processMount
	for _, m := range p.mounts {
		mounts = append(mounts, *m)
	}
	close(p.exited)
	d.mu.Unlock()
	for _, m := range mounts {
		m.cleanup()
		if current {
			d.host.Enqueue(m.podUID)
		}
	}
	if current {
		d.Log.Warn("a filesystem's process has exited", "use", p.key, "kind", p.kind, "reason", exit.Err)
	} else {
		d.releaseCache(p)
	}
	if released != nil && exit.DataLoss != "" {
		d.reportDataLoss(*released, exit.DataLoss)
	}
}

// reportDataLoss reports lost writes, unless the mount was read-only and so had none.
func (d *Process) reportDataLoss(a Attachment, reason string) {
	if a.Identity.Mode != grant.ReadOnly {
		d.host.ReportDataLoss(a, reason)
	}
}

// fetchExit gets the exit status of a process from the supervisor.
func (d *Process) fetchExit(p *process) ExitResult {
	ctx, cancel := context.WithTimeout(d.host.Lifetime, exitTimeout)
	defer cancel()
	child, err := d.Supervisor.Child(ctx, p.childID)
	if err != nil || child.Exit == nil {
		return ExitResult{
			Err:      &Error{Code: grant.CodeMountDead, Reason: "the filesystem's process exited together with its supervisor"},
			DataLoss: "the exit status of its process is unknown, because the supervisor also exited or does not respond: any pending writes are lost",
		}
	}
	d.recordWarning(p, child)
	if !p.keepsCache {
		d.forgetChild(p.childID)
	}
	return d.explainExit(p.kind, *child.Exit)
}

// forgetChild removes an exited process from the supervisor. After a failure, Resync does so.
func (d *Process) forgetChild(id string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(d.host.Lifetime), exitTimeout)
	defer cancel()
	if err := d.Supervisor.Forget(ctx, id); err != nil {
		d.Log.Warn("removing an exited process from the supervisor", "child", id, "error", err)
	}
}

// explainExit interprets an exit. The kind's Runner interprets the process's own exit codes.
func (d *Process) explainExit(kind grant.Kind, e supervisor.Exit) ExitResult {
	var reason string
	runner := d.Runners[kind]
	switch {
	case e.OutOfMemory:
		reason = "the filesystem's process exceeded its memory limit, or that of its Pod's processes together, and was killed"
	case e.Signal != 0:
		reason = fmt.Sprintf("the filesystem's process was killed by signal %d (%s)", int(e.Signal), e.Signal)
	case runner != nil:
		return runner.ExplainExit(e.Code, lastError(e.Output))
	case e.Code == 0:
		return ExitResult{Err: &Error{Code: grant.CodeMountDead, Reason: "the filesystem's process has exited"}}
	default:
		reason = cmp.Or(lastError(e.Output), fmt.Sprintf("the filesystem's process exited with status %d", e.Code))
	}
	return ExitResult{Err: &Error{Code: grant.CodeMountDead, Reason: reason}, DataLoss: reason + ": any pending writes are lost"}
}

// lastError returns the text of the last "error: " line of a process's output, or else its last
// line. It ignores warnings and lines of the FUSE log.
func lastError(output string) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	lines = slices.DeleteFunc(lines, func(line string) bool {
		return strings.HasPrefix(line, fuselog.Prefix) || strings.HasPrefix(line, supervisor.WarningPrefix)
	})
	if len(lines) == 0 {
		return ""
	}
	for _, line := range slices.Backward(lines) {
		if text, ok := strings.CutPrefix(line, "error: "); ok {
			return text
		}
	}
	return strings.TrimSpace(lines[len(lines)-1])
}

// explainStartFailure replaces the error of the first request by the reason for the process's exit,
// if it has exited.
func (p *process) explainStartFailure(ctx context.Context, err error) error {
	if _, timedOut := errors.AsType[*Error](err); timedOut {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	select {
	case <-p.exited:
	case <-ctx.Done():
		return err
	}
	reason := *p.exit.Err
	if reason.Code == grant.CodeMountDead { // nothing was mounted
		reason.Code = grant.CodeMountFailed
	}
	reason.MinBackoff = max(reason.MinBackoff, time.Second)
	return &reason
}

// Release implements Mounter. It stops the process with its last mount. If the supervisor is unreachable, Resync
// does so later.
func (d *Process) Release(a Attachment, abort bool) error {
	p, shared := d.unregister(a.Record.Dev, a.Key())
	if shared && a.Identity.Mode != grant.ReadWrite {
		return ErrShared
	}
	if p == nil {
		return nil
	}
	d.mu.Lock()
	p.released = &a
	exit := p.exit
	d.mu.Unlock()
	if exit != nil && exit.DataLoss != "" { // the process exited before the release
		d.reportDataLoss(a, exit.DataLoss)
	}
	stopErr := d.stop(p, stopGrace)
	if !abort {
		d.closeConnection(p)
		return stopErr
	}
	abortErr := d.abortConnection(p)
	return errors.Join(stopErr, abortErr)
}

// unregister removes a mount. If it was the last mount of its process, unregister also removes that process and
// returns it. shared is true if the process may have other mounts. The mount is identified by both its device and
// its key, because device numbers are reused, for example after a reboot.
func (d *Process) unregister(dev mnt.Dev, key string) (last *process, shared bool) {
	cleanup := func() {}
	defer func() { cleanup() }() // without the lock, which onCredential takes
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	switch {
	case p == nil:
		return nil, !d.recovered
	case p.mounts[key] == nil:
		return nil, p.shareKey != ""
	case len(p.mounts) > 1:
		cleanup = p.mounts[key].cleanup
		delete(p.mounts, key)
		return nil, true
	}
	delete(d.processes, dev)
	return p, false
}

// forget drops a mount of a process that has already exited.
func (d *Process) forget(dev mnt.Dev, key string) {
	p, _ := d.unregister(dev, key)
	if p != nil {
		d.closeConnection(p)
		d.releaseCache(p)
	}
}

// discard drops a mount that was never attached, and stops a process that has no other. It aborts the
// connection, because one of the agent's own calls may be blocked on it.
func (d *Process) discard(p *process, m *processMount) {
	d.mu.Lock()
	registered := d.processes[p.dev] == p
	d.mu.Unlock()
	if registered {
		_, shared := d.unregister(p.dev, m.key())
		if shared {
			return
		}
	}
	defer m.cleanup()
	stopErr := d.stop(p, 0)
	abortErr := d.abortConnection(p)
	if err := errors.Join(stopErr, abortErr); err != nil {
		d.Log.Warn("discarding a filesystem's process", "use", p.key, "error", err)
	}
}

// stop asks the supervisor to stop an unregistered process, unless it has already exited.
func (d *Process) stop(p *process, grace time.Duration) error {
	d.mu.Lock()
	id := p.childID
	exited := p.exit != nil
	d.mu.Unlock()
	if id == "" { // it never started
		return nil
	}
	if exited {
		d.releaseCache(p)
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(d.host.Lifetime), exitTimeout)
	defer cancel()
	if err := d.Supervisor.Stop(ctx, id, grace); err != nil {
		return fmt.Errorf("stopping the filesystem's process %s: %w", id, err)
	}
	return nil
}

// takeConnection returns the process's FUSE connection, or nil, and leaves closing it to the caller.
func (d *Process) takeConnection(p *process) mnt.FUSEConnection {
	d.mu.Lock()
	defer d.mu.Unlock()
	conn := p.conn
	p.conn = nil
	return conn
}

// closeConnection closes the agent's handle of the FUSE connection. Calls on the filesystem keep working.
func (d *Process) closeConnection(p *process) {
	if conn := d.takeConnection(p); conn != nil {
		conn.Close()
	}
}

// abortConnection makes all blocked and future calls on the FUSE connection fail, and closes it. A
// stopped or hung process would never complete them. A running process treats the abort as an unmount
// and still uploads pending writes.
func (d *Process) abortConnection(p *process) error {
	conn := d.takeConnection(p)
	if conn == nil {
		return nil
	}
	defer conn.Close()
	if err := conn.Abort(); err != nil {
		return fmt.Errorf("aborting the FUSE connection: %w", err)
	}
	return nil
}

// supervisorError explains a failed request to the supervisor for the Pod's status.
func supervisorError(err error) error {
	if errors.Is(err, supervisor.ErrUnavailable) {
		return errors.Join(errNoSupervisor, err)
	}
	return &Error{Code: grant.CodeMountFailed, Reason: "the supervisor did not start the filesystem's process: " + errorText(err)}
}
