package bench

import (
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
)

// documentedMemory is what docs/operations/capacity.md gives as enough for the node agent, and for the store proxy.
const documentedMemory = 256 << 20

// restoreResult has the parts that -bench has selected.
type restoreResult struct {
	trees  []treeResult
	atOnce *atOnceResult
	took   time.Duration
}

func restorePart(s restoreResult) results.Part {
	var r report
	r.printf(`
## Restores

The node agent and its store proxy, %[1]srestic restore%[1]s and %[1]scurl | zstd -d | tar -x%[1]s read [the same files](../../tools/restore-trees)
from one bucket of MinIO on the same machine, with %[2]s and %[3]s MB/s for each request. Each starts without a cache, and
ends with a sync. A workspace is measured from its grant, so its time includes the lock, its disk image and its index.
restic has its default settings, and decrypts. The large file is an archive of the Python packages, and the ten copies
of those share no content. This section can be measured alone (%[1]smake bench BENCH=Restore%[1]s).
It took %[4]s on %[5]s.
`, "`", storeLatency, mb(storeBandwidth), s.took.Round(time.Second), machine())
	r.restoreTargets(s)

	r.printf(`
In milliseconds: median (maximum). The CPU time is that of the processes, without the kernel's threads.
`)
	r.table("Files", "What", "runs", "took", "CPU", "requests", "MB down")
	row := func(files, what string, c restoreCost) {
		r.row(files, what, len(c.took), c.took.few(), c.cpu.p50().Milliseconds(), c.requests, fmt.Sprintf("%.2f", float64(c.downloaded)/1e6))
	}
	chart := &results.Chart{Title: "A restore from a bucket, at 30 ms per request"}
	for _, t := range s.trees {
		files := fmt.Sprintf("%s (%s, %s MB)", t.title, count(int(t.files), "file"), mb(t.bytes))
		row(files, "restore on a new node", t.restore)
		row("", "restic", t.restic)
		row("", "tar", t.tar)
		row("", "resume that finds its copy", t.resume)
		row("", "return after one line has changed elsewhere", t.update)
		if t.peerRuns < results.MinRuns {
			continue
		}
		chart.Comparisons = append(chart.Comparisons, results.Comparison{
			Task:   files,
			Ours:   []results.Bar{results.Median("workspace", t.restore.took)},
			Others: []results.Bar{results.Median("restic restore", t.restic.took), results.Median("download, zstd and tar", t.tar.took)},
		})
	}
	if s.atOnce != nil {
		row(fmt.Sprintf("%d workspaces of Python packages", restoresAtOnce), "restores at once, until the last", s.atOnce.restoreCost)
		row("", "one save interval, without changes", s.atOnce.idle)
		row("", "one save interval, with a changed line in each", s.atOnce.changed)
	}
	return r.part("restore", chart)
}

func (r *report) restoreTargets(s restoreResult) {
	r.table("Target", "Met", "This run")
	var resumes samples
	for _, t := range s.trees {
		overRestic, overTar := ratio(t.restic.took.p50(), t.restore.took.p50()), ratio(t.tar.took.p50(), t.restore.took.p50())
		r.row(t.title+": twice as fast as restic", yes(overRestic >= 2), fmt.Sprintf("%.2f times as fast, and %.2f times as fast as tar", overRestic, overTar))
		if t.name == "python" {
			r.row(t.title+": faster than tar", yes(overTar > 1), fmt.Sprintf("%.2f times as fast", overTar))
		}
		resumes = append(resumes, t.resume.took.p50())
	}
	if len(resumes) > 1 {
		least, most := slices.Min(resumes), slices.Max(resumes)
		r.row("a resume that finds its copy takes the same time at any size (within 1.25 times)", yes(ratio(most, least) <= 1.25),
			fmt.Sprintf("%d to %d ms", least.Milliseconds(), most.Milliseconds()))
	}
	if a := s.atOnce; a != nil {
		r.row(fmt.Sprintf("%d restores at once fit [the documented %d MiB](../../docs/operations/capacity.md#cpu-and-memory)", restoresAtOnce, documentedMemory>>20),
			yes(max(a.agentPeakRSS, a.proxyPeakRSS) <= documentedMemory),
			fmt.Sprintf("node agent %d MiB, store proxy %d MiB; the chart's limits are %d and %d MiB",
				a.agentPeakRSS>>20, a.proxyPeakRSS>>20, agentMemoryLimit>>20, proxyMemoryLimit>>20))
	}
}
