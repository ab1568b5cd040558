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
		err := d.adopt(ctx, mounts, children[i], info)
		if errors.Is(err, supervisor.ErrUnavailable) {
			return supervisorError(err) // the remaining calls would fail too
		}
		if err != nil {
			key := mounts[0].Key()
			d.Log.Warn("cannot adopt a filesystem's process, leaving it running", "use", key, "error", err)
			failed = errors.Join(failed, fmt.Errorf("%w: %s: %w", errNotAdopted, key, err))
		}
	}
	d.markRecovered(children)
	d.releaseRevoked(found)
	d.Resync(ctx)
	return failed
}

// markRecovered allows new mounts. Their processes get UIDs that none of the supervisor's children has.
func (d *Process) markRecovered(children []supervisor.Child) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.recovered = true
	d.lastUID = max(d.lastUID, firstUID)
	for _, c := range children {
		if decodeNote(c).Owner != helperOwner { // a helper has a tenant's UID
			d.lastUID = max(d.lastUID, c.UID)
		}
	}
}

// releaseRevoked releases those of the adopted mounts that were revoked during the adoption. Their own
// Release may have come too early to find a process to stop.
func (d *Process) releaseRevoked(adopted []Attachment) {
	current := d.host.Attachments()
	for _, a := range adopted {
		isSame := func(b Attachment) bool { return b.Key() == a.Key() && b.Record.Dev == a.Record.Dev }
		if slices.ContainsFunc(current, isSame) {
			continue
		}
		if err := d.Release(a, false); err != nil && !errors.Is(err, ErrShared) {
			d.Log.Warn("releasing a mount", "use", a.Key(), "error", err)
		}
	}
}

// findChild returns the index of the running process of a mount, or -1.
func (d *Process) findChild(children []supervisor.Child, a Attachment) int {
	for i, c := range slices.Backward(children) { // an older one, which is stopping, may have had the same device number
		if c.Exit != nil || !d.servesDevice(c, a.Record.Dev) {
			continue
		}
		note := decodeNote(c)
		sameSource := note.Pod.Namespace == a.Pod.Namespace && note.Identity.Source == a.Identity.Source
		isShared := note.ShareKey != "" && sameSource
		if isShared || c.Use == a.Key() {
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
	m := p.mounts[key]
	runner := d.Runners[p.kind]
	d.mu.Unlock()
	if m == nil || runner == nil { // the process of a disabled kind is watched too, for lost writes
		return nil
	}
	onCredential := func(err error) { d.setCredentialError(p, m, err) }
	cleanup, err := runner.Resume(ctx, p.resumeData, ref, RunEnvironment{Info: p.supervisor}, onCredential)
	if err != nil {
		return err
	}
	d.mu.Lock()
	obsolete := cleanup // if the mount has ended in the meantime
	if p.mounts[key] == m && p.exit == nil {
		obsolete = m.cleanup // of an earlier attempt
		m.cleanup = sync.OnceFunc(cleanup)
	}
	d.mu.Unlock()
	obsolete()
	return nil
}

// findOrRegister returns the process of these mounts, which may not be adopted yet. It registers all of them at
// once. Otherwise the release of one could take it for the last, and stop the process that the others use.
func (d *Process) findOrRegister(mounts []Attachment, c supervisor.Child, info supervisor.Info) *process {
	a := mounts[0]
	note := decodeNote(c)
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
		m := newProcessMount(a.Pod.UID, a.Target)
		m.attached = true
		p.mounts[a.Key()] = m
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
		owner := decodeNote(c).Owner
		exited := c.Exit != nil
		switch {
		case owner == helperOwner && exited:
			err = d.Supervisor.Forget(ctx, c.ID)
		case serves, owner != d.Owner:
			continue
		case exited && watched: // its goroutine is about to fetch the exit status
			continue
		case !exited:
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
	if p != nil {
		isStarting := p.childID == ""
		serves = isStarting || p.childID == c.ID
	}
	return serves, d.watched[c.ID]
}
