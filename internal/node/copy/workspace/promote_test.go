package workspace_test

import (
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const winnerRef = "winner@f1"

// openForPromotion returns a Pod with the files "kept" and "present", which has not noticed the pending promotion of a
// fork with "kept" and "target".
func (w *world) openForPromotion() *pod {
	w.Helper()
	p := w.openWith("kept")
	w.must(p.save())
	p.mustWrite("present")
	pinned, fork := w.head().Newest(), w.inStore(winnerRef).Series()
	parent := records.Parent{CheckpointRef: records.CheckpointRef{ID: "w1", Checkpoint: pinned.Number, Root: pinned.Root}}
	_, err := fork.Commit(w.Context(), records.Record{Object: records.Object{Parent: parent}})
	w.must(err)
	saved, err := checkpointstest.Save(w.Context(), fork, map[string]string{"target": "target"})
	w.must(err)
	w.changeHead(func(r *records.Record) {
		w.must(r.AddPin(records.Pin{Checkpoint: pinned.Number, Forks: map[string]string{"f1": "winner"}}, pinned.Root))
		w.must(r.RequestPromotion(1, records.CheckpointRef{ID: "f1", Name: "winner", Checkpoint: saved.Newest().Number}))
	})
	return p
}

func promoteAndUndo(w *world) {
	p := w.openForPromotion()
	p.announce(w.head().Number)
	// By then, the parent's packs contain all that it needs.
	p.before("create rewinding", func() { w.must(w.inStore(winnerRef).Purge(w.Context())) })
	p.mustMount()
	p.wantFiles("kept", "target")
	rewind := w.head().Rewind
	want := statusfile.Rewind{Checkpoint: rewind.Checkpoint.Number, To: rewind.Checkpoint.Number}
	if p.status().Rewound != want || rewind.Checkpoint.PromotedFrom != "winner" {
		w.Errorf("the status is %+v after %+v", p.status(), rewind)
	}
	p.announce(w.requestRewind(rewind.Previous.Number))
	p.mustKeepPresentState()
}

func canceledPromotion(w *world) {
	p := w.openForPromotion()
	p.announce(w.head().Number)
	p.before("sync the content", w.cancelRewind)
	p.mustKeepPresentState()
	w.wantFailedRewind("RequestCanceled", "")
}

func promotionOfAPurgedFork(w *world) {
	p := w.openForPromotion()
	p.announce(w.head().Number)
	p.interruptRewind()
	w.must(w.inStore(winnerRef).Purge(w.Context()))
	p.mustKeepPresentState()
	w.wantFailedRewind(records.ReasonNotFound, "the fork has been deleted")
}
