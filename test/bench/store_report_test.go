package bench

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func storePart(s storeResult) results.Part {
	var r report
	r.printf(`
## The store

A real %[1]snode_modules%[1]s of %[2]d files and a SQLite database of %[3]s MB, each in a mounted workspace. The agent,
%[4]s and %[1]star | zstd -1%[1]s store the same states, on one local disk. This section can be measured alone
(%[1]smake bench BENCH=Store%[1]s). It took %[5]s on %[6]s.
`, "`", s.files, mb(s.databaseBytes), s.resticVersion, s.took.Round(time.Second), machine())
	r.storeTargets(s)

	r.printf(`
By how many kB each state grows the storage, and the CPU seconds that it takes. A save has *written* more than that,
because its record replaces an earlier one.
`)
	r.table("State", "workspace", "written", "restic", "tar", "workspace, CPU", "restic, CPU", "tar, CPU")
	for _, c := range []storedChange{s.firstTree, s.line, s.rename, s.renameTop, s.firstDatabase, s.rows} {
		r.row(c.what, kilobytes(c.workspace.bytes), kilobytes(c.workspace.written), kilobytes(c.restic.bytes), kilobytes(c.tar.bytes),
			c.workspace.seconds(), c.restic.seconds(), c.tar.seconds())
	}

	r.printf(`
In milliseconds: median (maximum). The database's writer commits up to 20 times a second. On the *busy node*, the agent
has the CPU share of its request of %dm, and a neighbour that has requested the rest computes on every core.
`, agentMillicores)
	r.table("What", "took", "measurements")
	row := func(what string, took samples) { r.row(what, took.few(), len(took)) }
	row("longest commit during a save", s.quietPause)
	row("longest commit during a save, busy node", s.busyPause)
	row("that save", s.busySave)
	return r.part("store", nil)
}

func (r *report) storeTargets(s storeResult) {
	r.table("Target", "Met", "This run")
	within := func(target string, limit, measured float64) {
		r.row(target, yes(measured <= limit), fmt.Sprintf("%.2f times", measured))
	}
	for _, c := range []storedChange{s.firstTree, s.firstDatabase} {
		within(c.what+": at most 1.15 times the bytes of the tar", 1.15, float64(c.workspace.bytes)/float64(c.tar.bytes))
		within(c.what+": at most half of restic's CPU", 0.5, ratio(c.workspace.cpu, c.restic.cpu))
	}
	for _, c := range []storedChange{s.line, s.rename, s.renameTop, s.rows} {
		within(c.what+": no more bytes than restic", 1, float64(c.workspace.bytes)/float64(c.restic.bytes))
	}
	pause := s.busyPause.most()
	r.row("on a busy node, a save pauses the database's writer for at most 3 s", yes(pause <= 3*time.Second), fmt.Sprintf("%.1f s", pause.Seconds()))
}

func kilobytes(bytes int64) string { return fmt.Sprintf("%.1f", float64(bytes)/1e3) }

func (c cost) seconds() string { return fmt.Sprintf("%.2f", c.cpu.Seconds()) }
