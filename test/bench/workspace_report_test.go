package bench

import (
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func workspacePart(w workspaceResult) results.Part {
	var r report
	r.printf(`
## Workspaces

In milliseconds: median (maximum). The agent's root and the shared volume are on one local disk. This section and the
next can be measured alone (%[1]smake bench BENCH=Workspace%[1]s). It took %[2]s on %[3]s.
`, "`", w.took.Round(time.Second), machine())
	r.workspaceTargets(w)

	r.printf("\nFrom the grant until it is ready, on the node that has saved the workspace:\n")
	r.table("What", "took", "measurements")
	r.row(fmt.Sprintf("resume, with %d changed files on a commit of as many", w.large.size.files), w.resume.few(), len(w.resume))
	r.row("bind of a home folder", w.bind.few(), len(w.bind))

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
	r.busyWorkspace(w.busy)
	r.fileWork("workspace", w.large, w.inWorkspace, w.onDisk)
	return r.part("workspace", nil)
}

func (r *report) workspaceTargets(w workspaceResult) {
	r.table("Target", "Met", "This run")
	same := ratio(w.resume.p50(), w.bind.p50())
	r.row("a resume on the same node within 3 times a bind", yes(same <= 3), fmt.Sprintf("%.2f times", same))
	r.row(fmt.Sprintf("a save of one changed line among %d files stores under 1 MB", w.files), yes(w.lineSave.stored < 1e6), fmt.Sprintf("%d kB", w.lineSave.stored/1000))
	longest := slices.Max(w.busy.intervals)
	r.row(fmt.Sprintf("%d files and a busy database are saved every minute", w.busy.files), yes(longest < 65*time.Second),
		fmt.Sprintf("at most %.1f s from one checkpoint to the next", longest.Seconds()))
	r.row("an idle workspace writes nothing", yes(w.idleClaim+w.idleNode == 0),
		fmt.Sprintf("in %d save intervals and a request, %d bytes on the shared volume, and %d by the agent to any disk", idleIntervals, w.idleClaim, w.idleNode))
}

func (r *report) busyWorkspace(b busyResult) {
	r.printf(`
Beside %d files, a writer commits to a SQLite database of %s MB up to 20 times a second. During %d automatic saves at the
default interval, its longest commit took %d ms, and the agent used %.1f CPU seconds.
`, b.files, mb(b.databaseBytes), len(b.intervals)+1, b.longestCommit.Milliseconds(), b.cpu.Seconds())
}
