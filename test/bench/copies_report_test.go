package bench

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func copiesPart(c copiesResult) results.Part {
	var r report
	r.copies(c)
	return r.part("copies", &results.Chart{Title: "A writable copy of a repository", Comparisons: []results.Comparison{{
		Task:   fmt.Sprintf("Copy %d files, %s MB, that are on the node", c.large.size.files, mb(int64(c.large.size.bytes))),
		Ours:   []results.Bar{results.Median("copy-on-write mount", c.largeCopy)},
		Others: []results.Bar{results.Median("local git clone", c.clone)},
	}}})
}

func (r *report) copies(c copiesResult) {
	r.printf(`
## Writable copies

In milliseconds: median (maximum). The agent's root and the shared volume are on one local disk. This section can be
measured alone (%[1]smake bench BENCH=Copies%[1]s), and took %[2]s on %[3]s.
`, "`", c.took.Round(time.Second), machine())
	r.copyTargets(c)

	r.printf("\nFrom the grant until it is ready, with the commit in the node's cache and the default size:\n")
	r.table("What", "took", "measurements")
	r.row("local `git clone`: "+c.large.String(), c.clone.few(), len(c.clone))
	r.row("copy: "+c.large.String(), c.largeCopy.few(), len(c.largeCopy))
	r.row("copy: "+c.tiny.String(), c.tinyCopy.few(), len(c.tinyCopy))
	r.row("bind of a home folder", c.bind.few(), len(c.bind))

	r.fileWork("copy", c.large, c.inCopy, c.onDisk)
}

func (r *report) fileWork(mount string, large *repository, inMount, onDisk fileWork) {
	r.printf("\nIn a new %s of the large repository, and in a new clone on the plain disk; %s:\n", mount, count(len(inMount.untar), "round"))
	r.table("What", mount, "plain disk", mount+" / plain disk")
	row := func(what string, inMount, onDisk samples) {
		r.row(what, inMount.few(), onDisk.few(), fmt.Sprintf("%.2f", ratio(inMount.p50(), onDisk.p50())))
	}
	row("first `git status`", inMount.firstStatus, onDisk.firstStatus)
	row("second `git status`", inMount.secondStatus, onDisk.secondStatus)
	row(fmt.Sprintf("untar %d files, without a sync", large.size.files), inMount.untar, onDisk.untar)
}

func (r *report) copyTargets(c copiesResult) {
	r.table("Target", "Met", "This run")
	faster := ratio(c.clone.p50(), c.largeCopy.p50())
	r.row(fmt.Sprintf("a copy of %d files ready 20 times as fast as a local `git clone`", c.large.size.files), yes(faster >= 20), fmt.Sprintf("%.1f times", faster))
	within := func(what string, limit float64, took, base samples) {
		n := ratio(took.p50(), base.p50())
		r.row(what, yes(n <= limit), fmt.Sprintf("%.2f times", n))
	}
	within(fmt.Sprintf("independent of the size: within 1.5 times a copy of %d files", c.tiny.size.files), 1.5, c.largeCopy, c.tinyCopy)
	within("a copy ready within 2 times a bind", 2, c.largeCopy, c.bind)
}
