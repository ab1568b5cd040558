package bench

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/storetest"
)

// roundTripLatency is so long that concurrent requests overlap even on a busy machine.
const roundTripLatency = 300 * time.Millisecond

// These are the serial round trips of the fence (docs/design/store.md#the-fence).
const (
	// A writer lists its directory to confirm a head that it knows. It reads one that its grant names meanwhile, and lists again.
	knownHeadTrips, namedHeadTrips = 1, 2
	// A commit lists the directory, creates the record, and lists the records.
	commitTrips = 3
	openTrips   = namedHeadTrips + commitTrips
	saveTrips   = knownHeadTrips + commitTrips
)

// These are the round trips of the workspace controller, which does not run here. TestController/requests counts its requests.
const creationTrips, openedTrips, statusTrips = 3, 2, 1

// tripCounter counts the requests that a storetest.Front has delayed by roundTripLatency.
type tripCounter struct {
	mu sync.Mutex // guards the fields
	// serial is the length of the longest chain of requests that do not overlap, and forPacks how many of those move data.
	requests, serial, forPacks int
	chainEnd                   time.Time
}

func (c *tripCounter) count(r storetest.Request) storetest.Fault {
	if strings.Contains(r.Key, inquiry.Dir) { // the node lists those on a timer
		return storetest.None
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	if followsChain := time.Since(c.chainEnd) >= roundTripLatency; followsChain {
		c.chainEnd = time.Now()
		c.serial++
		if strings.HasSuffix(r.Key, ".pack") {
			c.forPacks++
		}
	}
	return storetest.None
}

// BenchmarkRoundTrips counts the requests to a bucket that a node makes one after the other while its caller waits.
func BenchmarkRoundTrips(b *testing.B) {
	w := newStoreBucketWorld(b)
	var r report
	r.printf(`
## Round trips to the bucket

The requests of a node agent while its caller waits, for a small workspace with an empty base. *In a row* is the longest
chain of requests that do not overlap: multiply it by your bucket's latency. [The fence](../../docs/design/store.md#the-fence)
needs its share to rule out a second writer, and the packs carry the files. The last column adds the workspace
controller's, which its tests count: three to create a workspace, two to read the result of a mount, and one for any other.
From %[1]smake bench BENCH=RoundTrips%[1]s, with MinIO, on %[2]s.
`, "`", machine())
	r.table("Call", "requests", "in a row", "the fence needs", "for packs", "other", "with the controller")
	measure := func(name string, fence, controller int, call func()) {
		var c tripCounter
		w.front.SetFaults(c.count)
		call()
		w.front.SetFaults(storetest.NoFaults)
		c.mu.Lock()
		defer c.mu.Unlock()
		r.row(name, c.requests, c.serial, fence, c.forPacks, c.serial-fence-c.forPacks, c.serial+controller)
	}
	m, p, other := w.createWorkspace(), w.pods[0], w.nodes[1]
	write := func(name string) { must(b, os.WriteFile(filepath.Join(w.mountPath(p), name), []byte(name), 0o644)) }
	unmount := func() { must(b, p.clear()) }
	nameHead := func() { // as the controller does
		_, id, _ := strings.Cut(m.Workspace, "@")
		var err error
		m.MinRecord, err = records.Series{Storage: other.bucket(), Dir: storedir.Dir(namespace, id)}.Number(b.Context())
		must(b, err)
	}
	w.front.SetLatency(roundTripLatency)

	measure("first mount", openTrips, creationTrips+openedTrips, func() { w.mount(p, m) })
	write("first")
	measure("checkpoint", saveTrips, statusTrips, func() { w.save(p) })
	measure("checkpoint without changes", knownHeadTrips, statusTrips, func() { w.save(p) })
	write("second")
	measure("terminate: the final save and the release", saveTrips+commitTrips, statusTrips, unmount)
	nameHead()
	measure("resume on the same node", openTrips, openedTrips, func() { w.mount(p, m) })
	measure("terminate without changes", knownHeadTrips+commitTrips, statusTrips, unmount)
	nameHead()
	measure("resume on another node", openTrips, openedTrips, func() { other.mount(other.pods[0], m) })
	must(b, other.pods[0].clear())
	publish(b, r.part("round-trips", nil))
}
