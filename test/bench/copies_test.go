package bench

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

// copiesScale is how much is measured of writable copies.
type copiesScale struct {
	large  repositorySize
	rounds int // of everything that takes about a second
	grants int // of each kind, per round
}

func newCopiesScale() copiesScale {
	if testing.Short() {
		return copiesScale{large: repositorySize{name: "large", files: 300, bytes: 1_500_000}, rounds: 1, grants: 2}
	}
	return copiesScale{large: repositorySize{name: "large", files: 10_000, bytes: 50_000_000}, rounds: 5, grants: 6}
}

// copiesResult is what writable copies cost.
type copiesResult struct {
	large, tiny               *repository
	clone                     samples
	largeCopy, tinyCopy, bind samples // from the grant until it is ready
	inCopy, onDisk            fileWork
	took                      time.Duration
}

// fileWork is what a coding agent does in a new working tree.
type fileWork struct{ firstStatus, secondStatus, untar samples }

// copiesWorld is a world whose agent has its root and its claim on a disk.
type copiesWorld struct {
	*world
	scale   copiesScale
	plain   string // another directory on that disk
	archive string // a tar file of the large repository's files
}

// newCopiesWorld returns a world with one Pod, and the repositories that its agent may fetch.
func newCopiesWorld(b *testing.B, path string) (w *copiesWorld, large, tiny *repository) {
	b.Helper()
	w = &copiesWorld{scale: newCopiesScale(), plain: diskFolder(b)}
	repositories := newRepositories(b, []repositorySize{w.scale.large, {name: "tiny", files: 5, bytes: 20_000}})
	large, tiny = repositories[0], repositories[1]
	w.archive = filepath.Join(w.plain, "files.tar")
	large.served.Git("archive", "--output", w.archive, "main")
	w.world = &world{node: newNodeOnDisk(b, diskFolder(b)), path: path, cluster: newCluster(b)}
	w.startGitAgent(large, agenttest.CopyOnWrite)
	w.addPods(1)
	return w, large, tiny
}

// newNodeOnDisk returns a node whose claim is that directory, and whose agent has its root on a disk.
func newNodeOnDisk(b *testing.B, claim string) *simnode.Node {
	b.Helper()
	root := diskFolder(b) // it exists before the node, so that it is removed after that has unmounted it
	n := newNode(b)
	must(b, unix.Mount(root, n.Root, "", unix.MS_BIND, ""))
	must(b, unix.Mount(claim, n.SharedVolume, "", unix.MS_BIND, ""))
	return n
}

func measureCopies(b *testing.B, path string) copiesResult {
	b.Helper()
	began := time.Now()
	w, large, tiny := newCopiesWorld(b, path)
	out := copiesResult{large: large, tiny: tiny}
	w.measureGrants(&out)
	out.inCopy, out.onDisk = w.measureFileWork(large, large.writableCopy)
	out.took = time.Since(began)
	return out
}

// diskFolder returns a temporary directory on which a sync costs what it does on a node.
func diskFolder(b *testing.B) string {
	b.Helper()
	dir := folder(b)
	var fs unix.Statfs_t
	must(b, unix.Statfs(dir, &fs))
	if fs.Type == unix.TMPFS_MAGIC {
		b.Fatalf("%s is in memory: set TMPDIR to a directory on a disk", dir)
	}
	return dir
}

func (w *copiesWorld) addPods(n int) []*remotePod {
	w.b.Helper()
	for range n {
		p := w.newPod(fmt.Sprintf(agentSuffix, len(w.pods)), nodeName, 0)
		p.run(w.node)
		w.pods = append(w.pods, p)
	}
	return w.pods[len(w.pods)-n:]
}

// mount grants m alone, after a pause, and returns how long it took until it was ready.
func (w *copiesWorld) mount(p *remotePod, m grant.Mount) time.Duration {
	w.b.Helper()
	await.Expiry(pause) // of the rate limit of the agent's client
	took, err := p.grant(encode(w.b, m))
	must(w.b, err)
	return took
}

// mountPath returns the path of the Pod's target on the node.
func (w *copiesWorld) mountPath(p *remotePod) string {
	return filepath.Join(w.node.NewPod(p.uid).VolumePath(), target)
}

// writableCopy returns the grant of a copy of the default size.
func (r *repository) writableCopy() grant.Mount {
	return grant.Mount{Kind: grant.KindGit, Source: r.url(), Revision: r.commit, Target: target, Mode: grant.CopyOnWrite, AllowExec: true}
}

// command runs a program without the user's settings, and returns how long it took. Any output is an
// error, such as that of a `git status` that finds changes.
func (w *copiesWorld) command(name string, args ...string) time.Duration {
	w.b.Helper()
	cmd := exec.Command(name, args...)
	cmd.Env = []string{"PATH=/usr/bin:/bin", "GIT_CONFIG_NOSYSTEM=1"}
	began := time.Now()
	out, err := cmd.CombinedOutput()
	took := time.Since(began)
	if err != nil || len(out) > 0 {
		w.b.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return took
}

// clone clones r from its directory, which is the fastest way: git links the objects instead of copying them.
func (w *copiesWorld) clone(r *repository) (tree string, took time.Duration) {
	w.b.Helper()
	tree = filepath.Join(w.plain, "clone")
	return tree, w.command("git", "clone", "--quiet", "--branch=main", r.served.Dir(), tree)
}

// untar unpacks the large repository's files into a new directory of dir.
func (w *copiesWorld) untar(dir string) time.Duration {
	w.b.Helper()
	dir = filepath.Join(dir, "unpacked")
	must(w.b, os.MkdirAll(dir, 0o755))
	return w.command("tar", "-xf", w.archive, "--no-same-owner", "-C", dir)
}

func (w *copiesWorld) measureGrants(out *copiesResult) {
	w.b.Helper()
	p := w.pods[0]
	ways := []struct {
		to    *samples
		mount grant.Mount
	}{{&out.largeCopy, out.large.writableCopy()}, {&out.tinyCopy, out.tiny.writableCopy()}, {&out.bind, files(home(w.b, w.node, 0), target)}}
	for _, r := range []*repository{out.large, out.tiny} { // fill the node's cache
		w.mount(p, r.writableCopy())
		must(w.b, p.shows(r))
		must(w.b, p.clear())
	}
	for range w.scale.rounds {
		unix.Sync() // or a grant's sync would write what the clone has left
		for i := range w.scale.grants {
			for j := range ways {
				way := ways[(i+j)%len(ways)]
				*way.to = append(*way.to, w.mount(p, way.mount))
				must(w.b, p.clear())
			}
		}
		tree, took := w.clone(out.large)
		out.clone = append(out.clone, took)
		must(w.b, os.RemoveAll(tree))
	}
}

// measureFileWork works in new mounts of r, and in new clones.
func (w *copiesWorld) measureFileWork(r *repository, newMount func() grant.Mount) (inMount, onDisk fileWork) {
	w.b.Helper()
	work := func(to *fileWork, tree string) {
		unix.Sync()
		status := []string{"-c", "safe.directory=*", "-C", tree, "status", "--porcelain"}
		to.firstStatus = append(to.firstStatus, w.command("git", status...))
		to.secondStatus = append(to.secondStatus, w.command("git", status...))
		to.untar = append(to.untar, w.untar(tree))
	}
	p := w.pods[0]
	for range w.scale.rounds {
		w.mount(p, newMount())
		work(&inMount, w.mountPath(p))
		must(w.b, p.clear())
		tree, _ := w.clone(r)
		work(&onDisk, tree)
		must(w.b, os.RemoveAll(tree))
	}
	return inMount, onDisk
}
