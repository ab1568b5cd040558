package bench

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

// storeScale is how much is measured of the store.
type storeScale struct {
	// packages are installed with npm, and editedFile is a file of theirs.
	packages   []string
	editedFile string
	rows       int // of the database, 1000 bytes each
	size       int64
	rounds     int
}

func newStoreScale() storeScale {
	const editedFile = "react/index.js"
	if testing.Short() {
		return storeScale{packages: []string{"react@18.3.1"}, editedFile: editedFile, rows: 20_000, size: 64 << 20, rounds: 1}
	}
	packages := []string{"react@18.3.1", "react-dom@18.3.1", "react-scripts@5.0.1", "typescript@4.9.5"}
	return storeScale{packages: packages, editedFile: editedFile, rows: 488_000, size: 640 << 20, rounds: 5}
}

// cost is what one program needed to store one state.
type cost struct {
	// bytes is by how much the storage has grown. written also counts the files that have replaced others.
	bytes, written int64
	cpu            time.Duration
}

// storedChange is what it cost to store the same state in three ways.
type storedChange struct {
	what                   string
	workspace, restic, tar cost
}

// storeResult is what the store costs, beside tar and restic.
type storeResult struct {
	files, databaseBytes               int64
	resticVersion                      string
	firstTree, line, rename, renameTop storedChange
	firstDatabase, rows                storedChange
	quietPause, busyPause, busySave    samples
	took                               time.Duration
}

// storeWorld is a world with the programs that the store is compared with.
type storeWorld struct {
	*copiesWorld
	storeScale storeScale
}

// BenchmarkStore measures what saves store and cost, beside `tar | zstd -1` and restic, and replaces only that section.
// With -short it uses small sizes, to check the benchmark itself.
func BenchmarkStore(b *testing.B) {
	addToPath(b, "nodejs", "store-peers")
	path := build(b, "cmd/node-mounts-agent")
	began := time.Now()
	copies, _, _ := newCopiesWorld(b, path)
	w := &storeWorld{copiesWorld: copies, storeScale: newStoreScale()}
	var out storeResult
	version, _ := w.run("", "restic", "version")
	out.resticVersion = strings.Join(strings.Fields(version)[:2], " ")
	w.measureTree(&out)
	w.measureDatabase(&out)
	out.took = time.Since(began)
	publish(b, storePart(out))
}

// run runs a program in dir, and returns its output and the processor time of all its processes.
func (w *copiesWorld) run(dir, program string, args ...string) (output string, cpu time.Duration) {
	w.b.Helper()
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "RESTIC_PASSWORD=bench", "RESTIC_CACHE_DIR="+filepath.Join(w.plain, "restic-cache"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		w.b.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out), cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
}

// growthOf returns the bytes that change costs in dir.
func (w *storeWorld) growthOf(dir string, change func()) (c cost) {
	w.b.Helper()
	for _, size := range w.fileSizes(dir) {
		c.bytes -= size
	}
	c.written = w.storedBy(dir, change)
	for _, size := range w.fileSizes(dir) {
		c.bytes += size
	}
	return c
}

// comparedWorkspace is a mounted workspace whose states are also stored with restic and tar.
type comparedWorkspace struct {
	*storeWorld
	grant grant.Mount
	pod   *remotePod
	// These are the paths of the mount, and of what the three programs store.
	dir, store, repository, tar string
}

func (w *storeWorld) mountComparedWorkspace() *comparedWorkspace {
	w.b.Helper()
	peers := diskFolder(w.b)
	c := &comparedWorkspace{storeWorld: w, pod: w.pods[0], repository: peers + "/restic", tar: peers + "/files.tar.zst"}
	c.grant, c.store = w.newWorkspace(emptyCopy())
	c.grant.Size = w.storeScale.size
	c.grant.SaveInterval = time.Hour // only the requested saves may store the changes
	w.mount(c.pod, c.grant)
	c.dir = w.mountPath(c.pod)
	w.run("", "restic", "--repo", c.repository, "init")
	return c
}

// storeThreeWays stores the present state with the agent, with restic and with tar.
func (c *comparedWorkspace) storeThreeWays(what string) storedChange {
	c.b.Helper()
	out := storedChange{what: what}
	unix.Sync()
	cpuBefore := c.agent.cpu()
	out.workspace = c.growthOf(c.store, func() { c.save(c.pod) })
	out.workspace.cpu = c.agent.cpu() - cpuBefore
	var resticCPU time.Duration
	out.restic = c.growthOf(c.repository, func() {
		_, resticCPU = c.run(c.dir, "restic", "--repo", c.repository, "backup", ".")
	})
	out.restic.cpu = resticCPU
	_, out.tar.cpu = c.run(c.dir, "bash", "-o", "pipefail", "-c", `tar -c . | zstd -1 >"$0"`, c.tar)
	out.tar.bytes = c.fileSizes(c.tar)[c.tar]
	return out
}

// installPackages returns a new directory with a node_modules.
func (w *storeWorld) installPackages() string {
	w.b.Helper()
	project := diskFolder(w.b)
	install := []string{"install", "--prefix", project, "--ignore-scripts", "--no-audit", "--no-fund", "--legacy-peer-deps"}
	w.run(project, "npm", append(install, w.storeScale.packages...)...)
	return project
}

// measureTree measures the saves of a node_modules.
func (w *storeWorld) measureTree(out *storeResult) {
	w.b.Helper()
	project := w.installPackages()
	c := w.mountComparedWorkspace()
	w.run(project, "cp", "--archive", "node_modules", c.dir)
	out.files = int64(len(w.fileSizes(c.dir)))
	out.firstTree = c.storeThreeWays("`node_modules`, first save")
	w.appendLine(filepath.Join(c.dir, "node_modules", w.storeScale.editedFile))
	out.line = c.storeThreeWays("one more line")
	must(w.b, os.Rename(c.dir+"/node_modules/react", c.dir+"/node_modules/renamed"))
	out.rename = c.storeThreeWays("a directory in it renamed")
	must(w.b, os.Rename(c.dir+"/node_modules", c.dir+"/renamed"))
	out.renameTop = c.storeThreeWays("`node_modules` itself renamed")
	must(w.b, c.pod.clear())
}
