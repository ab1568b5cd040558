package delivery

import (
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// warningInterval is how often the supervisor is asked for the last warning of a writable mount's process.
const warningInterval = 2 * time.Second

// pollWarnings reports the warnings of a process until exited yields, and returns that value.
func (d *Process) pollWarnings(p *process, c supervisor.Child, exited <-chan error) error {
	var tick <-chan time.Time
	if decodeNote(c).Identity.Mode == grant.ReadWrite {
		tick = time.Tick(warningInterval)
	}
	for {
		d.recordWarning(p, c)
		select {
		case err := <-exited:
			return err
		case <-tick:
			c, _ = d.Supervisor.Child(d.host.Lifetime, p.childID) // the next tick retries
		}
	}
}

// recordWarning reports the last warning of p's child c, if it is new.
func (d *Process) recordWarning(p *process, c supervisor.Child) {
	a := decodeNote(c).attachment()
	if c.Warning == "" || a.Identity.Mode != grant.ReadWrite {
		return
	}
	d.mu.Lock()
	previous := p.warning
	p.warning = c.Warning
	d.mu.Unlock()
	if c.Warning != previous {
		d.host.ReportWarning(a, c.Warning)
	}
}

// reportUnwatchedExit reports the writes that a process lost while no agent was watching it.
func (d *Process) reportUnwatchedExit(c supervisor.Child) {
	d.recordWarning(&process{}, c) // no earlier warning is known, so the last one counts as new
	a := decodeNote(c).attachment()
	if loss := d.explainExit(a.Identity.Kind, *c.Exit).DataLoss; loss != "" {
		d.reportDataLoss(a, loss)
	}
}
