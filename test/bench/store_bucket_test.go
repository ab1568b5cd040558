package bench

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/storetest"
)

const (
	storeLatency   = 30 * time.Millisecond
	storeBandwidth = 90e6 // bytes per second, of each request
	storePrefix    = "workspaces"
	// filesPerTurn is how many files a turn of the working day changes.
	filesPerTurn = 5
)

// storeBucketScale is how much is measured of a store in a bucket.
type storeBucketScale struct {
	storeScale
	// A working day has so many sessions, each with so many turns.
	sessions, turns int
	drained         int // workspaces
	idle            time.Duration
}

func newStoreBucketScale() storeBucketScale {
	if testing.Short() {
		return storeBucketScale{storeScale: newStoreScale(), sessions: 2, turns: 3, drained: 2, idle: 2 * time.Second}
	}
	scale := storeBucketScale{storeScale: newStoreScale(), sessions: 8, turns: 25, drained: 20, idle: time.Minute}
	scale.rounds = 3
	return scale
}

// transfer is what one program needed for one task. The counts are those of the last round.
type transfer struct {
	took samples
	storetest.Counts
}

// storeBucketResult is what a store in a bucket costs, beside restic.
type storeBucketResult struct {
	scale                      storeBucketScale
	files, bytes               int64
	resticVersion              string
	firstSave, resticBackup    transfer
	smallSave, resticSmall     transfer
	idle, day                  storetest.Counts
	idleInquiries              int // the requests among idle that a node makes without any workspace
	drain                      time.Duration
	agentPeakRSS, proxyPeakRSS int64
	took                       time.Duration
}

// storeNode is a node whose agent reaches the bucket through a store proxy.
type storeNode struct {
	*copiesWorld
	proxy  *process
	socket string
}

// storeBucketWorld is two nodes without a shared volume, and restic, which all use one bucket.
type storeBucketWorld struct {
	*storeWorld
	scale      storeBucketScale
	minio      *storetest.S3
	front      *storetest.Front
	nodes      [2]storeNode
	project    string // has the node_modules
	workspaces int
}

// BenchmarkStoreBucket measures workspaces in a bucket beside restic, and replaces only that section. It runs no workspace
// controller, whose requests the tests of that package count. With -short it uses small sizes, to check the benchmark itself.
func BenchmarkStoreBucket(b *testing.B) {
	addToPath(b, "nodejs", "store-peers")
	w := newStoreBucketWorld(b)
	w.project = w.installPackages()
	began := time.Now()
	out := storeBucketResult{scale: w.scale}
	version, _ := w.run("", "restic", "version")
	out.resticVersion = strings.Join(strings.Fields(version)[:2], " ")
	for _, size := range w.fileSizes(w.project + "/node_modules") {
		out.files++
		out.bytes += size
	}
	for round := range w.scale.rounds {
		w.compareWithRestic(&out, round)
	}
	w.measureDay(&out)
	w.measureDrain(&out)
	out.took = time.Since(began)
	publish(b, storeBucketPart(out))
}

func newStoreBucketWorld(b *testing.B) *storeBucketWorld {
	b.Helper()
	agent, storeProxy := build(b, "cmd/node-mounts-agent"), build(b, "cmd/node-mounts-store")
	w := &storeBucketWorld{scale: newStoreBucketScale(), minio: storetest.StartMinIO(b)}
	w.front = newSlowFront(b, w.minio)
	cluster := newCluster(b)
	for i, name := range []string{nodeName, "node-b"} {
		n := startStoreNode(&world{cluster: cluster, path: agent}, name, storeProxy, w.minio, w.front)
		n.pods = []*remotePod{n.newPod("on-"+name, name, 0)}
		n.pods[0].run(n.node)
		w.nodes[i] = n
	}
	w.storeWorld = &storeWorld{copiesWorld: w.nodes[0].copiesWorld, storeScale: w.scale.storeScale}
	for key, value := range w.minio.Secret() { // for restic
		b.Setenv(key, value)
	}
	return w
}

// newSlowFront returns a front with the latency and the bandwidth of a cloud's bucket.
func newSlowFront(b *testing.B, minio *storetest.S3) *storetest.Front {
	front := minio.Front(b, "127.0.0.1:0")
	front.SetLatency(storeLatency)
	front.SetBandwidth(storeBandwidth)
	return front
}

func startStoreProxy(b *testing.B, path string, minio *storetest.S3, front *storetest.Front) (_ *process, socket string) {
	b.Helper()
	socket = filepath.Join(folder(b), "store.sock")
	cmd := exec.Command(path, "--url", front.URL(storePrefix), "--socket", socket, "--credentials-dir", minio.CredentialsDir(b))
	cmd.Env = append(os.Environ(), fmt.Sprint("GOMEMLIMIT=", proxyMemoryLimit*3/4)) // as in the chart
	return startProcess(b, cmd, "the store's bucket is reachable"), socket
}

// startStoreNode starts a node without Pods.
func startStoreNode(in *world, name, storeProxy string, minio *storetest.S3, front *storetest.Front) storeNode {
	b := in.b
	b.Helper()
	in.node = newNodeOnDisk(b, diskFolder(b))
	n := storeNode{copiesWorld: &copiesWorld{world: in, plain: diskFolder(b)}}
	n.proxy, n.socket = startStoreProxy(b, storeProxy, minio, front)
	args := agenttest.Flags(b, in.node, name, namespace, in.config, agenttest.CopyOnWrite, func(c *agentconfig.Config) {
		c.SharedVolume.ClaimName = ""
		c.Store.URL = front.URL(storePrefix)
	})
	n.agent = startProcess(b, exec.Command(in.path, append(args, "--store-socket", n.socket)...), agentStarted)
	return n
}

func (n storeNode) bucket() proxy.Client {
	return proxy.Client{Socket: n.socket, Dir: ".", Timeout: timeout}
}

func (w *storeBucketWorld) createWorkspace() grant.Mount {
	w.b.Helper()
	w.workspaces++
	return w.nodes[0].createWorkspace(w.workspaces, w.scale.size)
}

// createWorkspace does what the controller does, and returns the grant of an empty workspace that saves only on request.
func (n storeNode) createWorkspace(number int, size int64) grant.Mount {
	n.b.Helper()
	id := fmt.Sprintf("%016x", number)
	series := records.Series{Storage: n.bucket(), Dir: storedir.Dir(namespace, id)}
	_, err := series.Commit(n.b.Context(), records.Record{Object: records.Object{Kind: records.KindWorkspace, Namespace: namespace, Name: "bench"}})
	must(n.b, err)
	m := emptyCopy()
	m.Workspace = "bench@" + id
	m.Size = size
	m.SaveInterval = time.Hour
	return m
}

// mountWithPackages mounts a new workspace, and copies the node_modules into it.
func (w *storeBucketWorld) mountWithPackages(p *remotePod) (m grant.Mount, dir string) {
	w.b.Helper()
	m = w.createWorkspace()
	w.mount(p, m)
	w.run(w.project, "cp", "--archive", "node_modules", w.mountPath(p))
	return m, w.mountPath(p)
}

// measure adds a task, which returns how long it took, to t.
func (w *storeBucketWorld) measure(t *transfer, task func() time.Duration) {
	unix.Sync()
	w.front.ResetCounts()
	t.took = append(t.took, task())
	t.Counts = w.front.Counts()
}

func (w *storeBucketWorld) compareWithRestic(out *storeBucketResult, round int) {
	w.b.Helper()
	repository := fmt.Sprintf("s3:%s/%s/restic-%d", w.front.Endpoint, storetest.Bucket, round)
	restic := func(dir string, args ...string) time.Duration {
		began := time.Now()
		w.run(dir, "restic", append([]string{"--repo", repository, "--option", "s3.region=" + storetest.Region}, args...)...)
		return time.Since(began)
	}
	restic("", "init")
	p := w.pods[0]
	_, dir := w.mountWithPackages(p)
	w.measure(&out.firstSave, func() time.Duration { return w.save(p) })
	w.measure(&out.resticBackup, func() time.Duration { return restic(dir, "backup", ".") })
	w.appendLine(filepath.Join(dir, "node_modules", w.scale.editedFile))
	w.measure(&out.smallSave, func() time.Duration { return w.save(p) })
	w.measure(&out.resticSmall, func() time.Duration { return restic(dir, "backup", ".") })
	must(w.b, p.clear())
}

// measureDay installs the packages in the first session, and continues each later one on the other node.
func (w *storeBucketWorld) measureDay(out *storeBucketResult) {
	w.b.Helper()
	source, err := os.ReadFile(filepath.Join(w.project, "node_modules/react/cjs/react.development.js"))
	must(w.b, err)
	w.front.ResetCounts()
	m, _ := w.mountWithPackages(w.pods[0])
	for session := range w.scale.sessions {
		node := w.nodes[session%2]
		p := node.pods[0]
		if session > 0 {
			node.mount(p, m)
		}
		for turn := range w.scale.turns {
			for i := range filesPerTurn {
				text := fmt.Appendf(nil, "// %d %d\n%s", session, turn, source[i*10_000:][:10_000])
				must(w.b, os.WriteFile(filepath.Join(node.mountPath(p), fmt.Sprintf("%d-%d.js", turn%10, i)), text, 0o644))
			}
			node.save(p)
		}
		must(w.b, p.clear())
	}
	out.day = w.front.Counts()

	m.SaveInterval = idleInterval
	w.mount(w.pods[0], m)
	w.save(w.pods[0])
	await.Expiry(idleIntervals * idleInterval) // for a prune that the day has left
	var inquiries atomic.Int64
	w.front.ResetCounts()
	w.front.SetFaults(func(r storetest.Request) storetest.Fault {
		if strings.Contains(r.Key, inquiry.Dir) {
			inquiries.Add(1)
		}
		return storetest.None
	})
	await.Expiry(w.scale.idle)
	w.front.SetFaults(storetest.NoFaults)
	out.idleInquiries = int(inquiries.Load())
	out.idle = w.front.Counts()
	must(w.b, w.pods[0].clear())
}

// measureDrain revokes many workspaces at once, each with a node_modules that has not been saved.
func (w *storeBucketWorld) measureDrain(out *storeBucketResult) {
	w.b.Helper()
	const drainTimeout = 10 * time.Minute
	pods := w.addPods(w.scale.drained)
	for _, p := range pods {
		w.mountWithPackages(p)
	}
	unix.Sync()
	began := time.Now()
	for _, p := range pods {
		must(w.b, p.patch(nil))
	}
	for _, p := range pods {
		_, err := p.within(drainTimeout, func(e event) bool { return !e.granted && e.status == nil })
		must(w.b, err)
	}
	out.drain = time.Since(began)
	_, out.agentPeakRSS = w.agent.memory()
	_, out.proxyPeakRSS = w.nodes[0].proxy.memory()
}
