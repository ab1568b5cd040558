package agent

import (
	"context"
	"reflect"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// adopt corrects the Pod's state from the mount table. It mounts and unmounts nothing.
func (r *reconciler) adopt(ctx context.Context, table []mnt.Mount) {
	s, old := r.state, r.state.record()
	actual := s.tree.Correct(*old, table, r.cfg.BootID, func(e journal.Entry) string { return r.currentRecord(ctx, e).Root })
	s.restore(&actual)
	r.reserve(len(actual.Mounts))
	rebooted := old.BootID != r.cfg.BootID
	for _, e := range old.Mounts {
		now := actual.Find(e.Target)
		if e.Record != nil && (now == nil || now.Record.Dev != e.Record.Dev) {
			r.releaseResources(e, false) // another process has unmounted it
		}
		if now == nil || rebooted { // otherwise revoke logs it
			r.auditUnmounted(e)
		}
	}
	if rebooted {
		for _, h := range old.Held {
			r.audit(audit.Unmount, h.Entry, "")
		}
	}
	if reflect.DeepEqual(*old, actual) {
		return
	}
	r.log.Warn("the mount table differs from the journal", "entries_before", len(old.Mounts), "entries_after", len(actual.Mounts))
	for _, m := range s.mounts.inJournal() {
		m.retainSeen(nil)
	}
	r.trySave()
}
