package bench

import (
	"fmt"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/test/bench/results"
	"github.com/datalayer/node-mounts/test/storetest"
)

const (
	// The chart's default memory limits with copyOnWrite, and without the share of git.
	agentMemoryLimit, proxyMemoryLimit = 640 << 20, 256 << 20
	// controllerRequestsPerSave is what the workspace controller reads after each report of a node agent.
	controllerRequestsPerSave = 2
)

func storeBucketPart(s storeBucketResult) results.Part {
	var r report
	r.printf(`
## The store in a bucket

A real %[1]snode_modules%[1]s of %[2]d files and %[3]s MB, in a workspace and with %[4]s. Both use one bucket of MinIO on the
same machine, with %[5]s and %[6]s MB/s for each request. No real cloud was used. This section can be measured alone
(%[1]smake bench BENCH=StoreBucket%[1]s). It took %[7]s on %[8]s.
`, "`", s.files, mb(s.bytes), s.resticVersion, storeLatency, mb(storeBandwidth), s.took.Round(time.Second), machine())
	r.storeBucketTargets(s)

	r.printf(`
In milliseconds: median (maximum) of %d.
`, s.scale.rounds)
	r.table("What", "took", "requests", "kB up", "kB down")
	row := func(what string, t transfer) {
		r.row(what, t.took.few(), t.Requests(), kilobytes(t.Uploaded), kilobytes(t.Downloaded))
	}
	row("first save", s.firstSave)
	row("restic's first backup", s.resticBackup)
	row("save of one more line", s.smallSave)
	row("restic's backup of that", s.resticSmall)

	r.printf(`
The node agents' requests in a working day: the packages are installed, and %d turns each change %d files of 10 kB and are
saved. The day has %d sessions, each on another node than the last.
`, s.scale.sessions*s.scale.turns, filesPerTurn, s.scale.sessions)
	r.table("PUT, COPY, POST", "LIST", "GET, HEAD", "DELETE", "MB up", "MB down")
	r.row(requestsOf(s.day, "Put", "Copy", "Create", "Upload", "Complete"), requestsOf(s.day, "List"), requestsOf(s.day, "Get", "Head"),
		requestsOf(s.day, "Delete", "Abort"), mb(s.day.Uploaded), mb(s.day.Downloaded))
	return r.part("store-bucket", nil)
}

func (r *report) storeBucketTargets(s storeBucketResult) {
	r.table("Target", "Met", "This run")
	small := s.smallSave.Requests()
	r.row("a small save waits for at most 8 requests", yes(small+controllerRequestsPerSave <= 8),
		fmt.Sprintf("%d, and %d by the controller, which a test counts", small, controllerRequestsPerSave))
	idle := s.idle.Requests() - s.idleInquiries
	r.row("an idle workspace takes one a minute", yes(idle <= 1+int(s.scale.idle/time.Minute)),
		fmt.Sprintf("%d in %s, with a save due every %s; %d of the nodes' own periodic listings", idle, s.scale.idle, idleInterval, s.idleInquiries))
	times := ratio(s.firstSave.took.p50(), s.resticBackup.took.p50())
	r.row("the first save takes at most half of restic's time", yes(times <= 0.5), fmt.Sprintf("%.2f times", times))
	fits := s.agentPeakRSS <= agentMemoryLimit && s.proxyPeakRSS <= proxyMemoryLimit
	r.row(fmt.Sprintf("%d first saves at once fit the default memory", s.scale.drained), yes(fits),
		fmt.Sprintf("node agent %d of %d MiB, store proxy %d of %d MiB; they took %s",
			s.agentPeakRSS>>20, agentMemoryLimit>>20, s.proxyPeakRSS>>20, proxyMemoryLimit>>20, s.drain.Round(time.Second)))
}

// requestsOf counts the S3 operations whose names start with one of these verbs.
func requestsOf(c storetest.Counts, verbs ...string) (total int) {
	for operation, count := range c.Operations {
		for _, verb := range verbs {
			if strings.HasPrefix(operation, verb) {
				total += count
			}
		}
	}
	return total
}
