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
	// endPatience is how long the exit of a process may take to be known, once its
	// filesystem has stopped answering.
	endPatience = 2 * time.Second
)

// Ending is what the end of a process means.
type Ending struct {
	Why *ProcessError
	// Unstored says what was written and could not be stored, "" where nothing is lost.
	Unstored string
}

// watch notices the end of a process.
func (d *Process) watch(p *process, id string, pidfd *os.File) {
	d.mu.Lock()
	if d.watched == nil {
		d.watched = make(map[string]bool)
	}
	p.id, d.watched[id] = id, true
	d.mu.Unlock()
	go func() {
		err := procs.Ended(d.Life, pidfd)
		pidfd.Close()
		if d.Life.Err() != nil {
			return // the agent ends, and the process does not
		}
		if err != nil {
			d.Log.Error("watching a filesystem's process", "use", p.use, "error", err)
		}
		_ = panics.Guard(d.Log, func() error { d.hasEnded(p, d.endOf(p)); return nil }, "use", p.use)
	}()
}

// hasEnded records how a process ended, and tells whom it concerns.
func (d *Process) hasEnded(p *process, end Ending) {
	d.mu.Lock()
	p.end = &end
	delete(d.watched, p.id)
	serves, released := d.processes[p.dev] == p, p.released
	close(p.ended)
	d.mu.Unlock()
	p.finish()
	if serves {
		d.Log.Warn("a filesystem's process has ended", "use", p.use, "kind", p.kind, "why", end.Why)
		d.News(p.uid)
	}
	if released != nil && end.Unstored != "" {
		d.tellLost(*released, end.Unstored)
	}
}

func (d *Process) tellLost(s Standing, why string) {
	if s.Grant.Mode != grant.ReadOnly {
		d.Lost(s, why)
	}
}

// endOf asks the supervisor how a process ended.
func (d *Process) endOf(p *process) Ending {
	ctx, cancel := context.WithTimeout(d.Life, endPatience)
	defer cancel()
	child, err := d.Supervisor.Child(ctx, p.id)
	if err != nil || child.Ended == nil {
		return Ending{
			Why:      &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process has ended, with the supervisor that ran it: another one is started"},
			Unstored: "how its process ended is not known, because the supervisor that ran it has ended too or does not answer: what it had not stored is lost",
		}
	}
	if err := d.Supervisor.Forget(ctx, p.id); err != nil {
		d.Log.Warn("forgetting a process that has ended", "child", p.id, "error", err)
	}
	return d.ending(p.kind, *child.Ended)
}

// ending says what an exit means. What the program itself has to say of it, its Runner
// knows.
func (d *Process) ending(kind grant.Kind, e supervisor.Exit) Ending {
	var why string
	switch runner := d.Runners[kind]; {
	case e.Memory:
		why = "the filesystem's process took more memory than it may have, and was ended"
	case e.Signal != 0:
		why = fmt.Sprintf("the filesystem's process was ended by signal %d (%s)", int(e.Signal), e.Signal)
	case runner != nil:
		return runner.Ended(e.Code, lastSentence(e.Words))
	default:
		why = fmt.Sprintf("the filesystem's process ended with status %d", e.Code)
	}
	return Ending{Why: &ProcessError{Code: grant.CodeMountDead, Reason: why}, Unstored: why + ": what it had not stored by then is lost"}
}

// lastSentence is what a program ended with: "error: SENTENCE". Lines of its FUSE log are no reason.
func lastSentence(words string) string {
	lines := slices.DeleteFunc(strings.Split(strings.TrimSpace(words), "\n"), func(line string) bool { return strings.HasPrefix(line, fuselog.Prefix) })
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

// explain says why a filesystem gave no first answer: by its process, where that has
// ended.
func (p *process) explain(ctx context.Context, err error) error {
	if _, hangs := errors.AsType[*ProcessError](err); hangs {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, endPatience)
	defer cancel()
	select {
	case <-p.ended:
	case <-ctx.Done():
		return err
	}
	why := *p.end.Why
	if why.Code == grant.CodeMountDead { // nothing was mounted
		why.Code = grant.CodeMountFailed
	}
	return &why
}

// Release implements Supplier: the process is told to end.
func (d *Process) Release(s Standing, cut bool) {
	p := d.take(s.Record.Dev, s.Use())
	if p == nil {
		return
	}
	d.mu.Lock()
	p.released = &s
	end := p.end
	d.mu.Unlock()
	if end != nil && end.Unstored != "" { // its mount had gone before
		d.tellLost(s, end.Unstored)
	}
	d.stop(p, stopGrace)
	d.letGo(p, cut)
}

// take returns the process of a filesystem that is mounted no more, nil where there is none: its device
// number may be another one's by now, as after a reboot.
func (d *Process) take(dev mnt.Dev, use string) *process {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	if p == nil || p.use != use {
		return nil
	}
	delete(d.processes, dev)
	return p
}

// abandon ends a process whose mount was never attached.
func (d *Process) abandon(p *process) {
	if p.dev != (mnt.Dev{}) {
		d.take(p.dev, p.use)
	}
	d.stop(p, 0)
	d.letGo(p, true) // a call of this agent's may hang in it
}

// stop tells a process to end, where it runs.
func (d *Process) stop(p *process, grace time.Duration) {
	d.mu.Lock()
	id, ended := p.id, p.end != nil
	d.mu.Unlock()
	if id == "" { // it never ran
		p.finish()
		return
	}
	if ended {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(d.Life), endPatience)
	defer cancel()
	if err := d.Supervisor.Stop(ctx, id, grace); err != nil {
		// Tend ends it, when the supervisor answers again.
		d.Log.Warn("ending a filesystem's process", "use", p.use, "child", id, "error", err)
	}
}

// letGo closes the connection of a filesystem. With cut, every call that waits in it fails,
// and so does each later one: a process that is stopped or hangs ends none by itself. One
// that runs takes it for an unmount, and goes on to store what was written.
func (d *Process) letGo(p *process, cut bool) {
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
	if !cut {
		return
	}
	if err := conn.Abort(); err != nil {
		d.Log.Warn("aborting a filesystem's connection", "use", p.use, "error", err)
	}
}

// Asked records what came of asking a standing mount whether it answers.
func (d *Process) Asked(dev mnt.Dev, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.processes[dev]; p != nil {
		p.silent = err
	}
}

// Serves tells whether a filesystem has a process that this agent watches.
func (d *Process) Serves(dev mnt.Dev) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	return p != nil && p.end == nil && p.adopted
}

// Ended tells whether nobody serves a standing filesystem any more.
func (d *Process) Ended(dev mnt.Dev) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	return d.heard && (p == nil || p.end != nil)
}

// Count tells how many filesystems of a kind stand, and how many of them cannot reach what they
// serve.
func (d *Process) Count(k grant.Kind) (standing, away int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.processes {
		if p.kind != k || p.released != nil {
			continue
		}
		standing++
		if p.end != nil || p.silent != nil {
			away++
		}
	}
	return standing, away
}

// Fault says what is wrong with a standing mount, nil where nothing is known to be.
// ErrNotRecovered and ErrNotAdopted say that it is not known yet.
func (d *Process) Fault(dev mnt.Dev) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	switch {
	case p == nil && d.Supervisor == nil:
		return nil
	case p == nil && !d.heard:
		return ErrNotRecovered
	case p == nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process has ended while no agent watched it: another one is started"}
	case p.end != nil:
		return p.end.Why
	case !p.adopted:
		return ErrNotAdopted
	case p.credential != nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "nothing new can be read or written: " + p.credential.Error()}
	case errors.Is(p.silent, deadline.ErrHung):
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process runs and does not answer: calls into the mount wait: revoke the grant and grant it again if it stays so"}
	case p.silent != nil && p.kind == grant.KindLocalBridge:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the computer that shares the folder cannot be reached: when it can, the folder is there again"}
	case p.silent != nil:
		return &ProcessError{Code: grant.CodeMountDead, Reason: "the filesystem's process runs, and cannot reach what it serves: " + reason(p.silent) +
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

func noSupervisor(err error) error {
	if errors.Is(err, supervisor.ErrUnavailable) {
		return errors.Join(ErrNoSupervisor, err)
	}
	return &ProcessError{Code: grant.CodeMountFailed, Reason: "the supervisor did not start the filesystem's process: " + reason(err)}
}
