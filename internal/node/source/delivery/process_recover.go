package delivery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

const (
	// recoverTimeout is how long Start waits for the supervisor.
	recoverTimeout = 2 * time.Second
	// Backoff between attempts to recover.
	recoverMinBackoff = 500 * time.Millisecond
	recoverMaxBackoff = 30 * time.Second
)

// Start implements Maintainer. It calls adoptAll, and retries in the background if that fails. In the
// meantime only Pods with process mounts have to wait.
func (d *Process) Start(ctx context.Context, host Host) {
	d.host = host
	if d.Supervisor == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recoverTimeout)
	defer cancel()
	if err := d.adoptAll(ctx); err != nil {
		d.Log.Warn("cannot adopt filesystem processes yet, retrying", "error", err)
		go d.retryRecover(host, err)
	}
}

// retryRecover calls adoptAll until it succeeds, and then enqueues the Pods that were waiting.
func (d *Process) retryRecover(host Host, err error) {
	for backoff := recoverMinBackoff; err != nil; backoff = min(2*backoff, recoverMaxBackoff) {
		if errors.Is(err, errNoSupervisor) {
			backoff = recoverMinBackoff // replacing a supervisor takes a second or two
		}
		select {
		case <-host.Lifetime.Done():
			return
		case <-host.Clock.After(backoff):
		}
		err = panics.CatchAndLog(d.Log, func() error { return d.adoptAll(host.Lifetime) })
	}
	for _, a := range host.Attachments() {
		host.Enqueue(a.Pod.UID)
	}
}

// isRecovered reports whether adoptAll has listed the supervisor's processes.
func (d *Process) isRecovered() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.recovered
}

// adoptAll adopts the processes that an earlier agent started, and stops orphans. Mount fails until it has reached
// the supervisor. After an error it must be called again, and leaves the processes running.
func (d *Process) adoptAll(ctx context.Context) error {
	info, children, err := d.Supervisor.List(ctx)
	if err != nil {
		return supervisorError(err)
	}
	var failed error
	found := d.host.Attachments()
	byChild := map[int][]Attachment{}
	for _, a := range found {
		if i := d.findChild(children, a); i >= 0 {
			byChild[i] = append(byChild[i], a)
		} else {
			d.adoptCache(a, children)
		}
	}
	for i, mounts := range byChild {
		a, err := mounts[0], d.adopt(ctx, mounts, children[i], info)
		if errors.Is(err, supervisor.ErrUnavailable) {
			return supervisorError(err) // the remaining calls would fail too
		}
		if err != nil {
			d.Log.Warn("cannot adopt a filesystem's process, leaving it running", "use", a.Key(), "error", err)
			failed = errors.Join(failed, fmt.Errorf("%w: %s: %w", errNotAdopted, a.Key(), err))
		}
	}
	d.mu.Lock()
	d.recovered = true
	d.lastUID = max(d.lastUID, firstUID)
	for _, c := range children {
		if decodeNote(c).Owner != helperOwner { // a helper has a tenant's UID
			d.lastUID = max(d.lastUID, c.UID)
		}
	}
	d.mu.Unlock()
	now := d.host.Attachments()
	for _, a := range found { // a concurrent Release may have found no process to stop
		if slices.ContainsFunc(now, func(b Attachment) bool { return b.Key() == a.Key() && b.Record.Dev == a.Record.Dev }) {
			continue
		}
		if err := d.Release(a, false); err != nil && !errors.Is(err, ErrShared) {
			d.Log.Warn("releasing a mount", "use", a.Key(), "error", err)
		}
	}
	d.Resync(ctx)
	return failed
}

// findChild returns the index of the running process of a mount, or -1.
func (d *Process) findChild(children []supervisor.Child, a Attachment) int {
	for i, c := range slices.Backward(children) { // an older one, which is stopping, may have had the same device number
		n := decodeNote(c)
		shares := n.ShareKey != "" && n.Pod.Namespace == a.Pod.Namespace && n.Identity.Source == a.Identity.Source
		if c.Exit == nil && (shares || c.Use == a.Key()) && n.Owner == d.Owner && n.Dev == a.Record.Dev {
			return i
		}
	}
	return -1
}

// servesDevice reports whether c belongs to this mounter and serves the filesystem dev.
func (d *Process) servesDevice(c supervisor.Child, dev mnt.Dev) bool {
	n := decodeNote(c)
	return n.Owner == d.Owner && n.Dev == dev
}

// adopt resumes watching the process of these mounts. It considers them dead only if the supervisor
// reports that the process has exited. A failed request proves nothing, and restarting the process
// because of one would break the tenant's open files.
func (d *Process) adopt(ctx context.Context, mounts []Attachment, c supervisor.Child, info supervisor.Info) error {
	p := d.findOrRegister(mounts, c, info)
	if p.adopted {
		return nil
	}
	pidfd, err := d.Supervisor.Pidfd(ctx, p.childID)
	if errors.Is(err, supervisor.ErrExited) || errors.Is(err, supervisor.ErrUnknownChild) {
		for _, a := range mounts {
			d.forget(p.dev, a.Key())
		}
		return nil
	}
	if err != nil {
		return err
	}
	for _, a := range mounts {
		if err := d.resume(ctx, p, a.Key(), a.Secret); err != nil {
			pidfd.Close()
			return err
		}
	}
	d.mu.Lock()
	p.adopted = true
	d.mu.Unlock()
	d.watch(p, c, pidfd)
	d.Log.Info("adopted a filesystem's process", "use", p.key, "child", p.childID)
	return nil
}

// resume serves the Secret of a mount to its process, which is running already.
func (d *Process) resume(ctx context.Context, p *process, key string, ref secret.Ref) error {
	d.mu.Lock()
	m, runner := p.mounts[key], d.Runners[p.kind]
	d.mu.Unlock()
	if m == nil || runner == nil { // the process of a disabled kind is watched too, for lost writes
		return nil
	}
	cleanup, err := runner.Resume(ctx, p.resumeData, ref, RunEnvironment{Info: p.supervisor}, func(err error) { d.setCredentialError(p, m, err) })
	if err != nil {
		return err
	}
	d.mu.Lock()
	if p.mounts[key] == m && p.exit == nil {
		m.cleanup, cleanup = sync.OnceFunc(cleanup), m.cleanup
	}
	d.mu.Unlock()
	cleanup() // that of an earlier attempt, or the new one if the mount has ended in the meantime
	return nil
}

// findOrRegister returns the process of these mounts, which may not be adopted yet. It registers them together,
// so that none is released as the last.
func (d *Process) findOrRegister(mounts []Attachment, c supervisor.Child, info supervisor.Info) *process {
	a, note := mounts[0], decodeNote(c)
	d.mu.Lock()
	p := d.processes[a.Record.Dev]
	d.mu.Unlock()
	if p != nil {
		return p
	}
	// The device number cannot be reused while the mount exists.
	conn, err := d.Table.OpenFUSEConnection(a.Record.Dev)
	if err != nil {
		d.Log.Warn("opening a filesystem's connection", "use", a.Key(), "error", err)
		conn = nil // the mount works without it
	}
	p = &process{
		key: c.Use, shareKey: note.ShareKey, resumeData: note.Runner, supervisor: info, kind: a.Identity.Kind, childID: c.ID,
		mounts: map[string]*processMount{}, exited: make(chan struct{}),
	}
	for _, a := range mounts {
		p.mounts[a.Key()] = &processMount{podUID: a.Pod.UID, target: a.Target, attached: true, cleanup: func() {}}
	}
	if warning, ok := strings.CutPrefix(a.Record.Note, WarningPrefix); ok {
		p.warning = warning
	}
	d.register(p, a.Record.Dev, conn)
	return p
}

// Resync implements Maintainer. It stops processes that serve no mount. They remain if an agent died while
// starting one, or if the request to stop one did not reach the supervisor.
func (d *Process) Resync(ctx context.Context) {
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
		case decodeNote(c).Owner == helperOwner && c.Exit != nil:
			err = d.Supervisor.Forget(ctx, c.ID)
		case serves, decodeNote(c).Owner != d.Owner, c.Exit != nil && watched:
			continue
		case c.Exit == nil:
			d.Log.Info("stopping an orphaned process", "use", c.Use, "child", c.ID)
			err = d.Supervisor.Stop(ctx, c.ID, stopGrace)
		default:
			d.Log.Info("an orphaned process has exited", "use", c.Use, "exit", c.Exit)
			d.reportUnwatchedExit(c)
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
