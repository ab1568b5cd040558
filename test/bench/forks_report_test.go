package bench

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
)

func forksPart(f forksResult) results.Part {
	var r report
	r.printf(`
## Forks

A workspace with %[2]d files, %[3]s MB, of which the store keeps %[4]s MB in MinIO at %[5]d ms per request. The controllers, the
API server and the node agents are real, and the %[6]d simulated nodes share the machine with them. A mount is measured
from the creation of its MountBinding until that is ready. %[1]smake bench BENCH=Forks%[1]s took %[7]s on %[8]s.
`, "`", f.scale.files, mb(int64(f.scale.files*forkFileBytes)), mb(f.storedBytes), storeLatency.Milliseconds(), forkNodes, f.took.Round(time.Second), machine())
	r.forkTargets(f)

	r.printf("\nIn milliseconds: median (maximum). The requests and bytes are the whole cluster's, and the most of any such call.\n")
	r.table("Call", "took", "requests", "kB up", "kB down", "measurements")
	row := func(call string, c callCost) {
		r.row(call, c.took.few(), c.requests, kilobytes(c.uploaded), kilobytes(c.downloaded), len(c.took))
	}
	row("first fork on a node", f.firstFork)
	row("resume on another node", f.resume)
	row("further fork on that node", f.furtherFork)
	row("new, empty workspace", f.newWorkspace)
	row("save and diff of a fork with one changed line", f.diff)
	row("save and promotion into the mounted parent", f.promotion)
	row(fmt.Sprintf("%d forks at once, %d in each Pod", f.scale.burst, forksPerPod), f.burst)

	r.printf(`
Bob forks a workspace with one file, and then takes a snapshot of it. Meanwhile Ada forks the large workspace on the
same node, and takes %d snapshots of it. Her calls end after %s ms, and compete with Bob's for the cores.
`, largeSnapshots, f.large.few())
	r.table("Bob's call", "alone", "beside Ada's")
	r.row("fork", f.alone.fork.few(), f.beside.fork.few())
	r.row("snapshot", f.alone.snapshot.few(), f.beside.snapshot.few())
	return r.part("forks", nil)
}

func (r *report) forkTargets(f forksResult) {
	r.table("Target", "Met", "This run")
	within := func(target string, limit float64, took, base samples) {
		n := ratio(took.p50(), base.p50())
		r.row(target, yes(n <= limit), fmt.Sprintf("%.2f times", n))
	}
	packs := f.firstFork.packs + f.furtherFork.packs + f.burst.packs
	r.row("a fork copies no pack", yes(packs == 0), fmt.Sprintf("%d written", packs))
	within("the first fork on a node within 1.2 times a resume on another node", 1.2, f.firstFork.took, f.resume.took)
	within("a further fork no slower than a new workspace", 1, f.furtherFork.took, f.newWorkspace.took)
	r.row("the diff of one line uploads under 1 MB", yes(f.diff.uploaded < 1e6), kilobytes(f.diff.uploaded)+" kB")
	r.row("the promotion of one line uploads under 1 MB", yes(f.promotion.uploaded < 1e6), kilobytes(f.promotion.uploaded)+" kB")
	within("another user's large calls do not delay a fork (within 1.2 times)", 1.2, f.beside.fork, f.alone.fork)
	within("nor a snapshot (within 1.2 times)", 1.2, f.beside.snapshot, f.alone.snapshot)
	downloads := float64(f.nodeDownloaded) / float64(f.storedBytes)
	r.row(fmt.Sprintf("%d forks of a checkpoint cost each node one download (within 1.2 times its bytes)", f.scale.burst), yes(f.nodeUnpacks == 1 && downloads <= 1.2),
		fmt.Sprintf("at most %s and %.2f times", count(int(f.nodeUnpacks), "unpack"), downloads))
}
