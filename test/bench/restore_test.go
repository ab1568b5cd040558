package bench

import (
	"fmt"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/bench/results"
	"github.com/datalayer/node-mounts/test/storetest"
)

const (
	restoresAtOnce = 20
	// restoreTimeout allows for the largest tree on a busy machine.
	restoreTimeout = 10 * time.Minute
)

// restoreTree is a tree of the asset restore-trees.
type restoreTree struct {
	name, title string
	size        int64 // of its workspace
	// peerRuns is how often restic and tar restore it. They take minutes for the largest.
	peerRuns int
}

func restoreTrees() []restoreTree {
	return []restoreTree{
		{"python", "Python packages", 512 << 20, results.MinRuns},
		{"node_modules", "node_modules", 640 << 20, results.MinRuns},
		{"file", "One large file", 512 << 20, results.MinRuns},
		{"tenfold", "Ten times the Python packages", 4 << 30, 1},
	}
}

// restoreCost is what one program needed for one task. The counts are those of the last round.
type restoreCost struct {
	took, cpu            samples
	requests, downloaded int64
}

// treeResult is what it costs to bring one tree to a node.
type treeResult struct {
	restoreTree
	files, bytes        int64
	restore, restic     restoreCost
	tar, resume, update restoreCost
}

// atOnceResult is what restoresAtOnce restores cost one node.
type atOnceResult struct {
	restoreCost
	agentPeakRSS, proxyPeakRSS int64
	// idle and changed are one default save interval of those workspaces, without changes and with one line in each.
	idle, changed restoreCost
}

// restoreWorld is a bucket and a cluster, in which each part of the benchmark starts its own nodes.
type restoreWorld struct {
	cluster      *cluster
	minio        *storetest.S3
	front        *storetest.Front
	agent, proxy string // the paths of the programs
	trees        string
	nodes        int
}

// BenchmarkRestore measures restores from a bucket beside restic and tar, and replaces only that section. -bench can select
// a tree, or "twenty". With -short it makes one round.
func BenchmarkRestore(b *testing.B) {
	addToPath(b, "store-peers")
	w := &restoreWorld{trees: assets.Path(b, "restore-trees")}
	w.agent = buildForProfiles(b, "cmd/node-mounts-agent")
	w.proxy = buildForProfiles(b, "cmd/node-mounts-store")
	began := time.Now()
	w.cluster = newCluster(b)
	w.minio = storetest.StartMinIO(b)
	w.front = newSlowFront(b, w.minio)
	for key, value := range w.minio.Secret() { // for restic
		b.Setenv(key, value)
	}
	const letCurlRead = `{"Version": "2012-10-17", "Statement": [
		{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::%s/*.tar.zst"}]}`
	w.minio.Do(b, http.MethodPut, "/"+storetest.Bucket+"?policy", fmt.Appendf(nil, letCurlRead, storetest.Bucket))

	var out restoreResult
	for _, tree := range restoreTrees() {
		b.Run(tree.name, func(b *testing.B) { out.trees = append(out.trees, w.measureTree(b, tree)) })
	}
	b.Run("twenty", func(b *testing.B) { out.atOnce = w.measureAtOnce(b, restoreTrees()[0]) })
	out.took = time.Since(began)
	if !b.Failed() {
		publish(b, restorePart(out))
	}
}

// startNode starts a node that has never had any files. It ends with b, which frees its disk.
func (w *restoreWorld) startNode(b *testing.B, pods int) storeNode {
	b.Helper()
	cluster := *w.cluster
	cluster.b, cluster.timeout = b, restoreTimeout
	w.nodes++
	name := fmt.Sprint("node-", w.nodes)
	nameProfiles(b)
	n := startStoreNode(&world{cluster: &cluster, path: w.agent}, name, w.proxy, w.minio, w.front)
	for i := range pods {
		n.pods = append(n.pods, n.newPod(fmt.Sprint("on-", name, "-", i), name, 0))
		n.pods[i].run(n.node)
	}
	return n
}

// shell runs a script with arguments, and returns its processor time.
func (n storeNode) shell(script string, args ...string) (cpu time.Duration) {
	n.b.Helper()
	_, cpu = n.run("", "bash", append([]string{"-o", "pipefail", "-c", script, "bash"}, args...)...)
	return cpu
}

// saveTree leaves a new workspace with the tree in the bucket, and its released copy on the node.
func (w *restoreWorld) saveTree(n storeNode, out *treeResult) grant.Mount {
	n.b.Helper()
	p := n.pods[0]
	m := n.createWorkspace(w.nodes, out.size)
	n.mount(p, m)
	n.shell(`zstd -dc "$1" | tar -x --no-same-owner -C "$2"`, filepath.Join(w.trees, out.name, "files.tar.zst"), n.mountPath(p))
	for _, size := range n.fileSizes(n.mountPath(p)) {
		out.files++
		out.bytes += size
	}
	must(n.b, p.clear())
	return m
}

// measure adds a task to c.
func (w *restoreWorld) measure(c *restoreCost, task func() (took, cpu time.Duration)) {
	unix.Sync()
	var requests atomic.Int64
	w.front.SetFaults(func(r storetest.Request) storetest.Fault {
		if !strings.Contains(r.Key, inquiry.Dir) { // the nodes list those on a timer
			requests.Add(1)
		}
		return storetest.None
	})
	w.front.ResetCounts()
	took, cpu := task()
	c.took, c.cpu = append(c.took, took), append(c.cpu, cpu)
	c.requests, c.downloaded = requests.Load(), w.front.Counts().Downloaded
}

// measureMount measures from the grant until the files are in the Pod, and on the node's disk.
func (w *restoreWorld) measureMount(c *restoreCost, n storeNode, m grant.Mount) {
	n.b.Helper()
	w.measure(c, func() (took, cpu time.Duration) {
		before := n.cpu()
		took = n.mount(n.pods[0], m)
		took += n.syncTime(n.mountPath(n.pods[0]))
		return took, n.cpu() - before
	})
}

func (n storeNode) cpu() time.Duration { return n.agent.cpu() + n.proxy.cpu() }

func (n storeNode) syncTime(dir string) time.Duration {
	n.b.Helper()
	opened, err := os.Open(dir)
	must(n.b, err)
	defer opened.Close()
	began := time.Now()
	must(n.b, unix.Syncfs(int(opened.Fd())))
	return time.Since(began)
}

// measurePeer measures a script that restores a URL into dir.
func (w *restoreWorld) measurePeer(c *restoreCost, n storeNode, script, url, dir string) {
	n.b.Helper()
	w.measure(c, func() (took, cpu time.Duration) {
		began := time.Now()
		cpu = n.shell(script, url, dir)
		n.syncTime(dir)
		return time.Since(began), cpu
	})
}

// measurePeers restores the tree into two directories. The first time, it also checks the workspace of the node's Pod.
func (w *restoreWorld) measurePeers(out *treeResult, n storeNode, byRestic, byTar string) {
	n.b.Helper()
	url := w.front.Endpoint + "/" + storetest.Bucket + "/" + out.name
	w.measurePeer(&out.restic, n, `restic --repo "s3:$1/restic" --option s3.region=`+storetest.Region+` restore latest --target "$2"`, url, byRestic)
	n.truncateFiles(byRestic)
	w.measurePeer(&out.tar, n, `curl -sSf --noproxy '*' "$1/files.tar.zst" | zstd -d | tar -x --no-same-owner -C "$2"`, url, byTar)
	if len(out.tar.took) == 1 {
		n.command("diff", "--recursive", "--no-dereference", byTar, n.mountPath(n.pods[0]))
	}
	n.truncateFiles(byTar)
}

func (w *restoreWorld) measureTree(b *testing.B, tree restoreTree) treeResult {
	b.Helper()
	out := treeResult{restoreTree: tree}
	first := w.startNode(b, 1)
	m := w.saveTree(first, &out)
	for file := range first.fileSizes(filepath.Join(w.trees, tree.name)) {
		content, err := os.ReadFile(file)
		must(b, err)
		w.minio.Do(b, http.MethodPut, "/"+storetest.Bucket+strings.TrimPrefix(file, w.trees), content)
	}
	for round := range results.MinRuns {
		if round > 0 && testing.Short() {
			break
		}
		// These outlast the round: ext4 is slow to reuse inodes that were just freed.
		byRestic, byTar := diskFolder(b), diskFolder(b)
		b.Run(fmt.Sprint(round), func(b *testing.B) {
			n := w.startNode(b, 1)
			n.profile(func() { w.measureMount(&out.restore, n, m) })
			if round < tree.peerRuns {
				w.measurePeers(&out, n, byRestic, byTar)
			}
			must(b, n.pods[0].clear())

			w.measureMount(&out.resume, n, m)
			must(b, os.WriteFile(filepath.Join(n.mountPath(n.pods[0]), "note"), fmt.Appendln(nil, round), 0o644))
			must(b, n.pods[0].clear())
		})
		w.measureMount(&out.update, first, m)
		first.shell(`[ "$(cat "$1/note")" = "$2" ]`, first.mountPath(first.pods[0]), fmt.Sprint(round))
		must(b, first.pods[0].clear())
	}
	return out
}

// truncateFiles frees most of the disk space of a directory, but not its inodes.
func (n storeNode) truncateFiles(dir string) {
	n.b.Helper()
	n.shell(`find "$1" -type f -size +16k -exec truncate --size 0 {} +`, dir)
}

// measureAtOnce restores workspaces that share nothing: each has its own copy of the tree's packs.
func (w *restoreWorld) measureAtOnce(b *testing.B, tree restoreTree) *atOnceResult {
	b.Helper()
	first := w.startNode(b, 1)
	m := w.saveTree(first, &treeResult{restoreTree: tree})
	_, id, _ := strings.Cut(m.Workspace, "@")
	bucket, dir := first.bucket(), storedir.Dir(namespace, id)
	files, err := bucket.ListAll(b.Context(), dir)
	must(b, err)
	grants := make([]string, restoresAtOnce)
	for i := range grants {
		copyID := fmt.Sprintf("c%015x", i)
		must(b, storage.ForEach(files, func(file storage.Entry) error {
			return bucket.Copy(b.Context(), path.Join(dir, file.Name), path.Join(storedir.Dir(namespace, copyID), file.Name))
		}))
		m.Workspace, m.SaveInterval = "bench@"+copyID, 0
		grants[i] = encode(b, m)
	}

	n := w.startNode(b, restoresAtOnce)
	var out atOnceResult
	n.profile(func() {
		w.measure(&out.restoreCost, func() (took, cpu time.Duration) {
			began := time.Now()
			var restores errgroup.Group
			for i, p := range n.pods {
				restores.Go(func() error {
					_, err := p.grant(grants[i])
					return err
				})
			}
			must(b, restores.Wait())
			return time.Since(began), n.cpu()
		})
	})
	_, out.agentPeakRSS = n.agent.memory()
	_, out.proxyPeakRSS = n.proxy.memory()
	oneInterval := func() (took, cpu time.Duration) {
		before := n.cpu()
		took = grant.DefaultSaveInterval + 5*time.Second // which leaves the last save time to end
		await.Expiry(took)
		return took, n.cpu() - before
	}
	w.measure(&out.idle, oneInterval)
	for _, p := range n.pods {
		must(b, os.WriteFile(filepath.Join(n.mountPath(p), "note"), []byte("line\n"), 0o644))
	}
	w.measure(&out.changed, oneInterval)
	if perSave := int64(6); out.changed.requests < restoresAtOnce*perSave {
		b.Errorf("%d requests cannot have saved all workspaces", out.changed.requests)
	}
	return &out
}
