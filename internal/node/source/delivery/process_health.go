package delivery

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// Probe implements Mounter. It calls statfs, which a running process forwards to its server.
func (d *Process) Probe(ctx context.Context, a Attachment, inRoot RootFunc) error {
	d.mu.Lock()
	p := d.processes[a.Record.Dev]
	running := p != nil && p.exit == nil && p.adopted
	d.mu.Unlock()
	if running {
		err := inRoot(mountcheck.Statfs)
		if err != nil && ctx.Err() != nil {
			return err // the probe was canceled, so it has no result
		}
		d.RecordProbe(a.Record.Dev, err)
	}
	return d.Status(a).Err
}

// Status implements Mounter. A mount needs replacing only after its process has exited; a running
// process reconnects by itself.
func (d *Process) Status(a Attachment) Status {
	status := Status{Monitored: true, Err: d.Health(a.Record.Dev), Recovery: RecoverInPlace}
	status.Unknown = errors.Is(status.Err, errNotRecovered) || errors.Is(status.Err, errNotAdopted)
	if d.HasExited(a.Record.Dev) {
		status.Recovery = RecoverByRemount
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[a.Record.Dev]
	if p == nil {
		return status
	}
	status.Warning = p.warning
	m := p.mounts[a.Key()]
	if m == nil || p.exit != nil {
		return status
	}
	switch {
	case errors.Is(m.credentialErr, credentials.ErrExcluded):
		status.Err = m.credentialErr
		status.Excluded = true
	case m.credentialErr != nil:
		status.Err = &Error{Code: grant.CodeMountDead, Reason: "nothing new can be read or written: " + m.credentialErr.Error()}
	}
	return status
}

// BudgetKeys implements Budgeter. Processes hang independently, and a hung one blocks one thread per mount.
func (*Process) BudgetKeys(Attachment) []deadline.Key { return nil }

// RecordProbe stores the result of probing the filesystem dev, for Health.
func (d *Process) RecordProbe(dev mnt.Dev, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.processes[dev]; p != nil {
		p.probeErr = err
	}
}

// HasExited reports whether the filesystem dev is known to have no process.
func (d *Process) HasExited(dev mnt.Dev) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.recovered {
		return false
	}
	p := d.processes[dev]
	return p == nil || p.exit != nil
}

// Count returns the number of mounted filesystems of a kind, and how many of them cannot reach
// their server.
func (d *Process) Count(k grant.Kind) (mounted, unreachable int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.processes {
		if p.kind != k || p.released != nil {
			continue
		}
		mounted++
		if p.exit != nil || p.probeErr != nil {
			unreachable++
		}
	}
	return mounted, unreachable
}

// Health returns the known problem of the filesystem dev, or nil. It does no I/O. errNotRecovered
// and errNotAdopted mean that the state is not known yet.
func (d *Process) Health(dev mnt.Dev) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.processes[dev]
	switch {
	case p == nil && d.Supervisor == nil:
		return nil
	case p == nil && !d.recovered:
		return errNotRecovered
	case p == nil:
		return unwatchedExit()
	case p.exit != nil:
		return p.exit.Err
	case !p.adopted:
		return errNotAdopted
	case errors.Is(p.probeErr, deadline.ErrHung):
		return &Error{Code: grant.CodeMountDead, Reason: "the filesystem's process is running but does not respond, so calls into the mount block: if this persists, revoke the grant and grant it again"}
	case p.probeErr != nil:
		if runner, ok := d.Runners[p.kind].(OutageExplainer); ok {
			return &Error{Code: grant.CodeMountDead, Reason: runner.ExplainOutage()}
		}
		return &Error{Code: grant.CodeMountDead, Reason: "the filesystem's process is running but cannot reach its server: " + errorText(p.probeErr) +
			": check that the server is running and the credential is valid; the mount then recovers automatically"}
	}
	return nil
}

func unwatchedExit() *Error {
	return &Error{Code: grant.CodeMountDead, Reason: "the filesystem's process exited while no agent was watching it"}
}
