package agent

import (
	"cmp"
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// auditRecord returns an audit record about the Pod.
func (r *reconciler) auditRecord(action audit.Action, m grant.Mount, code grant.Code) audit.Record {
	ref := r.state.ref
	return audit.Record{
		Action: action, Node: cmp.Or(r.cfg.Policy.Node, r.state.journal.node),
		Namespace: ref.Namespace, Pod: ref.Name, PodUID: ref.UID, Mount: m, Code: code,
	}
}

// audit logs a mount or an unmount.
func (r *reconciler) audit(action audit.Action, e journal.Entry, code grant.Code) {
	id := e.Identity
	rec := r.auditRecord(action, grant.Mount{
		UID: e.Origin, Kind: id.Kind, Source: id.Source, Target: e.Target, Mode: id.Mode,
		Revision: id.Revision, Snapshot: id.Snapshot, User: id.User, Workspace: id.Workspace,
	}, code)
	rec.MountedAt = e.MountedAt
	rec.Holder, rec.Digest = e.Holder.Name, e.Holder.Digest
	rec.Copy = e.Copy
	audit.Log(r.cfg.AuditLog, rec)
}

// auditUnmounted logs an unmount, unless the entry has no record and so was never mounted.
func (r *reconciler) auditUnmounted(e journal.Entry) {
	if e.Record != nil {
		r.audit(audit.Unmount, e, "")
	}
}

// auditedRefusal identifies a refusal that is in the audit trail, so that it is logged only once. An
// invalid source is left out of the record, so the message is kept to distinguish two of them.
type auditedRefusal struct {
	audit.Record
	message string
}

// auditRefusals logs each of the current refusals that the last reconcile did not have.
func (r *reconciler) auditRefusals() {
	request := &r.state.request
	if len(r.problems) == 0 {
		request.refusals = nil
		return
	}
	entries := grant.Entries(*r.pod.Grant)
	pending, _ := r.pendingMounts()
	var current []auditedRefusal
	for _, key := range slices.Sorted(maps.Keys(r.problems)) {
		p := r.problems[key]
		mayStillSucceed := p.code.Transient() || pending[key] != ""
		if p.concernsExistingMount() || mayStillSucceed {
			continue
		}
		for _, m := range r.refusedMounts(key, entries) {
			refusal := auditedRefusal{Record: r.auditRecord(audit.Refuse, m, p.code)}
			if m.Source == "" {
				refusal.message = p.message
			}
			if !slices.Contains(request.refusals, refusal) {
				audit.Log(r.cfg.AuditLog, refusal.Record)
			}
			current = append(current, refusal)
		}
	}
	request.refusals = current
}

// refusedMounts returns the mounts that a key of Status.Failed refuses.
func (r *reconciler) refusedMounts(key string, entries map[string]grant.Mount) []grant.Mount {
	switch {
	case key != grant.WholeSet:
		return []grant.Mount{entries[key]}
	case r.desired.Unreadable:
		return []grant.Mount{{Target: grant.WholeSet}}
	}
	var missing []grant.Mount
	for _, m := range r.desired.Mounts {
		if !r.state.mounts.get(m.Target()).inJournal() {
			missing = append(missing, entries[m.Target()])
		}
	}
	return missing
}
