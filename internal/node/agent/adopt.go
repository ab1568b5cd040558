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
	s := r.state
	recorded := s.record()
	currentRoot := func(e journal.Entry) string { return r.currentRecord(ctx, e).Root }
	actual := s.tree.Correct(*recorded, table, r.cfg.BootID, currentRoot)
	s.restore(&actual)
	r.reserve(len(actual.Mounts))
	rebooted := recorded.BootID != r.cfg.BootID
	for _, e := range recorded.Mounts {
		current := actual.Find(e.Target)
		if wasUnmountedByOthers(e, current) {
			r.releaseResources(e, false)
		}
		if current == nil || rebooted { // an entry that remains is logged when it is revoked
			r.auditUnmounted(e)
		}
	}
	if rebooted {
		for _, h := range accessible(recorded.Held) {
			r.audit(audit.Unmount, h.Entry, "")
		}
	}
	if reflect.DeepEqual(*recorded, actual) {
		return
	}
	r.log.Warn("the mount table differs from the journal", "entries_before", len(recorded.Mounts), "entries_after", len(actual.Mounts))
	for _, m := range s.mounts.inJournal() {
		m.retainSeen(nil) // verify checks it again in every container
	}
	r.tryWriteJournal()
}

// wasUnmountedByOthers reports whether a recorded mount is gone, or has been replaced by another
// filesystem. current is the entry that the mount table shows for its target, or nil.
func wasUnmountedByOthers(recorded journal.Entry, current *journal.Entry) bool {
	if recorded.Record == nil {
		return false // it was never attached
	}
	return current == nil || current.Record.Dev != recorded.Record.Dev
}
