package agent

import (
	"cmp"
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

// auditRecord returns an audit record about the Pod.
func (p *pass) auditRecord(action audit.Action, m grant.Mount, code grant.Code) audit.Record {
	return audit.Record{
		Action: action, Node: cmp.Or(p.Policy.Node, p.j.Node), Namespace: p.j.Namespace, Pod: p.j.Name, PodUID: p.j.UID, Mount: m, Code: code,
	}
}

// audit logs a mount or an unmount.
func (p *pass) audit(action audit.Action, e journal.Entry, code grant.Code) {
	id := e.Identity
	r := p.auditRecord(action, grant.Mount{UID: e.Origin, Kind: id.Kind, Source: id.Source, Target: e.Target, Mode: id.Mode, Revision: id.Revision}, code)
	r.MountedAt = e.MountedAt
	audit.Log(p.AuditLog, r)
}

// auditUnmounted logs that mounts are gone. An entry without a record was never mounted.
func (p *pass) auditUnmounted(entries ...journal.Entry) {
	for _, e := range entries {
		if e.Record != nil {
			p.audit(audit.Unmount, e, "")
		}
	}
}

// refusal identifies an audited refusal. The message tells two invalid sources apart.
type refusal struct {
	audit.Record
	message string
}

// auditRefusals logs each of the current refusals that the last reconcile did not have.
func (p *pass) auditRefusals() {
	if len(p.failed) == 0 {
		p.refused = nil
		return
	}
	entries := grant.Entries(*p.pod.Grant)
	pending, _ := p.pendingMounts()
	var current []refusal
	for _, key := range slices.Sorted(maps.Keys(p.failed)) {
		r := p.failed[key]
		if r.Code == grant.CodeHeld || r.Code == grant.CodeMountDead || r.Code.Transient() || p.hidden[key] || pending[key] != "" {
			continue
		}
		for _, m := range p.refusedMounts(key, entries) {
			now := refusal{Record: p.auditRecord(audit.Refuse, m, r.Code)}
			if m.Source == "" {
				now.message = r.Message
			}
			if !slices.Contains(p.refused, now) {
				audit.Log(p.AuditLog, now.Record)
			}
			current = append(current, now)
		}
	}
	p.refused = current
}

// refusedMounts returns the mounts that a key of Status.Failed refuses.
func (p *pass) refusedMounts(key string, entries map[string]grant.Mount) []grant.Mount {
	switch {
	case key != grant.WholeSet:
		return []grant.Mount{entries[key]}
	case p.plan.Unreadable:
		return []grant.Mount{{Target: grant.WholeSet}}
	}
	var missing []grant.Mount
	for _, m := range p.plan.Mounts {
		if p.j.Find(m.Target()) == nil {
			missing = append(missing, entries[m.Target()])
		}
	}
	return missing
}
