package bench

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func workspacePart(w workspaceResult) results.Part {
	var r report
	r.printf(`
## Workspaces

In milliseconds: median (maximum). Two agents have their roots and the shared volume on one local disk. This section and the
next can be measured alone (%[1]smake bench BENCH=Workspace%[1]s). It took %[2]s on %[3]s.
`, "`", w.took.Round(time.Second), machine())
	r.workspaceTargets(w)

	r.printf("\nFrom the grant until it is ready, on the node that has saved the workspace:\n")
	r.table("What", "took", "measurements")
	r.row(fmt.Sprintf("resume, with %d changed files on a commit of as many", w.large.size.files), w.resume.few(), len(w.resume))
	r.row("bind of a home folder", w.bind.few(), len(w.bind))

	r.moves(w.moves)
	r.printf(`
Saves on request of a workspace with %d files. *Longest write* is that of a process that writes every millisecond
meanwhile, whose block is saved too. Another one does the same on the plain disk.
`, w.files)
	r.table("Changes", "rounds", "save", "stored, in kB", "longest write", "on the plain disk")
	row := func(what string, s saveResult) {
		r.row(what, len(s.took), s.took.few(), s.stored/1000, s.longestWrite.few(), s.longestOnDisk.few())
	}
	row("all files, just written", w.fullSave)
	row("one line", w.lineSave)
	r.turns(w.turns)
	r.fileWork("workspace", w.large, w.inWorkspace, w.onDisk)
	return r.part("workspace", nil)
}

func (r *report) workspaceTargets(w workspaceResult) {
	r.table("Target", "Met", "This run")
	same := ratio(w.resume.p50(), w.bind.p50())
	r.row("a resume on the same node within 3 times a bind", yes(same <= 3), fmt.Sprintf("%.2f times", same))
	for _, m := range w.moves {
		plain, synced := ratio(m.resume.p50(), m.tar.p50()), ratio(m.resume.p50(), m.tarAndSync.p50())
		r.row(fmt.Sprintf("a resume on another node within 1.5 times `tar x`: %s", m), yes(plain <= 1.5), fmt.Sprintf("%.2f times; %.2f times `tar x` and a sync", plain, synced))
	}
	r.row(fmt.Sprintf("a save of one changed line among %d files stores under 1 MB", w.files), yes(w.lineSave.stored < 1e6), fmt.Sprintf("%d kB", w.lineSave.stored/1000))
	cpu := w.turns.saveCPU.p50()
	r.row(fmt.Sprintf("a save of one changed line among %d files takes under 1 CPU second", w.turns.files), yes(cpu < time.Second), fmt.Sprintf("%.2f s", cpu.Seconds()))
	r.row("an idle workspace writes nothing", yes(w.idleClaim+w.idleNode == 0),
		fmt.Sprintf("in %d save intervals and a request, %d bytes on the shared volume, and %d by the agent to any disk", idleIntervals, w.idleClaim, w.idleNode))
}

func (r *report) turns(t turnsResult) {
	r.printf(`
Turns of a coding agent that each change one line among %d files. A save lasts from its request on the Pod until the
checkpoint is reported there, and a rewind until the Pod has the earlier files.
`, t.files)
	r.table("What", "took", "rewind / this")
	row := func(what string, took samples) {
		r.row(what, took.few(), fmt.Sprintf("%.2f", ratio(t.rewind.p50(), took.p50())))
	}
	row("save", t.save)
	r.row("CPU time of that save", t.saveCPU.few(), "")
	row("rewind by one turn, with its save of the present state", t.rewind)
	row("resume on the same node", t.sameNode)
	row("resume on another node", t.otherNode)
}

func (r *report) moves(all []moveResult) {
	r.printf(`
Moves to another node. The packs and the tar are in the page cache.

- *final save*: from the revocation, just after the changes were written, until the workspace is released.
- *resume*: from the grant until it is ready. The files are then verified by their digest, indexed and on the disk.
- *tar x*: of the same files to the plain disk, which leaves them in memory.
- *and sync*: adds writing them to the disk.
`)
	r.table("Changes", "rounds", "final save", "resume", "tar x", "and sync")
	for _, m := range all {
		r.row(m, len(m.resume), m.finalSave.few(), m.resume.few(), m.tar.few(), m.tarAndSync.few())
	}
}

func (m moveResult) String() string {
	return fmt.Sprintf("%s MB in %s", mb(int64(m.bytes)), count(m.files, "file"))
}
