package workspace_test

import (
	"os"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func TestReplacedStore(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]func(*world){
		"a copy that has moved saves its content":       movedCopyRepairs,
		"a copy whose Pod has ended saves its content":  endedCopyRepairs,
		"the writer in the backup is superseded":        restoredWriterIsSuperseded,
		"a copy in the middle of a rewind is not saved": rewindingCopyRepairsNothing,
	} {
		t.Run(name, func(t *testing.T) { inWorld(t, &sync.Map{}, test) })
	}
}

// backUp copies the workspace's directory. The result replaces the store with that copy, and raises the generation of the
// next agents. Its own result acts as the workspace controller.
func (w *world) backUp() (replace func() (carryOver func())) {
	backup := w.TempDir()
	w.must(os.CopyFS(backup, os.DirFS(w.storeDir())))
	return func() func() {
		last := w.head()
		w.must(os.RemoveAll(w.storeDir()))
		w.must(os.CopyFS(w.storeDir(), os.DirFS(backup)))
		w.generation++
		return func() {
			w.changeHead(func(r *records.Record) {
				r.EnterGeneration(w.generation)
				r.ContinueFrom(records.LastKnown{Record: last.Number, Writer: last.Writer})
			})
			w.advance(retryDelay)
		}
	}
}

func movedCopyRepairs(w *world) {
	w.openWith("old").revoke()
	restored, replace := w.head().Newest(), w.backUp()
	p := w.openWith("saved")
	w.must(p.save())
	carryOver := replace()
	p.restart()
	w.advance(readInterval)
	p.wantState(workspace.Open)
	w.wantCode(p.save(), grant.CodeSaveFailed, "store was replaced")
	w.wantCode(w.newNode().newPod("waiting").mount(), grant.CodeWorkspaceInUse, "store was replaced")

	carryOver()
	if head := w.head(); !w.hasStored("", "saved") || !w.checkpointHas(restored.Number, "old") || !head.Rollback.Repaired {
		w.Fatalf("the head is %+v, and the status %+v", head, p.status())
	}
	p.mustWrite("later")
	p.revoke()
	w.mustResume("later", "old", "saved")
}

func endedCopyRepairs(w *world) {
	replace := w.backUp()
	p := w.openWith("unsaved")
	p.failStore()
	p.revoke()
	carryOver := replace()
	p.stop()
	p.start(nil)
	p.wantState(workspace.Finalizing)
	carryOver()
	if p.wantNoCopies(); w.head().IsRolledBack() {
		w.Errorf("the head is %+v", w.head())
	}
	w.mustResume("unsaved")
}

func restoredWriterIsSuperseded(w *world) {
	lost := w.openWith("lost")
	replace := w.backUp()
	lost.stop()
	p := w.takeOver(lost)
	p.mustWrite("present")
	carryOver := replace()
	lost.start(lost)
	p.restart()
	carryOver()
	lost.wantState(workspace.Superseded)
	if !w.hasStored(lost.copyID, "lost") || w.hasStored("", "lost") || !w.hasStored("", "present") {
		w.Errorf("the head is %+v", w.head())
	}
}

func rewindingCopyRepairsNothing(w *world) {
	replace := w.backUp()
	p := w.dieDuringARewind()
	carryOver := replace()
	p.start(nil)
	carryOver()
	p.mustMount()
	p.wantFiles()
	if head := w.head(); !head.IsRolledBack() || !head.Rollback.Resumed {
		w.Errorf("the head is %+v", head)
	}
}
