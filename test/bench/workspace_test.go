package bench

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	// manyTrees copies of the large repository's files are in the workspace whose saves are measured.
	manyTrees = 5
	// workspaceSize is small, because the nodes keep the image of each workspace that they have released.
	workspaceSize = 192 << 20
	// An idle workspace is observed for idleIntervals times idleInterval.
	idleInterval, idleIntervals = time.Second, 5
	firstFile                   = "unpacked/folder00/file0000.txt"
)

// BenchmarkWorkspace measures only workspaces, and replaces only their section. Package nfs counts their requests.
// With -short it uses small sizes, to check the benchmark itself.
func BenchmarkWorkspace(b *testing.B) {
	addToPath(b, "store-peers")
	path, began := build(b, "cmd/node-mounts-agent"), time.Now()
	w, large, _ := newCopiesWorld(b, path)
	out := workspaceResult{large: large}
	w.measureResumes(&out)
	out.inWorkspace, out.onDisk = w.measureFileWork(large, func() grant.Mount {
		m, _ := w.newWorkspace(large.writableCopy())
		return m
	})
	w.measureSaves(&out)
	out.busy = w.measureBusyWorkspace()
	out.took = time.Since(began)
	publish(b, workspacePart(out))
}

// workspaceResult is what workspaces cost.
type workspaceResult struct {
	large               *repository
	resume, bind        samples // from the grant until it is ready
	inWorkspace, onDisk fileWork
	files               int // in the workspace of the saves
	fullSave, lineSave  saveResult
	idleClaim, idleNode int64 // bytes written
	busy                busyResult
	took                time.Duration
}

type saveResult struct {
	took, longestWrite, longestOnDisk samples
	stored                            int64 // the most bytes
}

// newWorkspace does what the controller does, and returns the entry and the directory on the claim.
func (w *copiesWorld) newWorkspace(base grant.Mount) (m grant.Mount, dir string) {
	w.b.Helper()
	created := recordstest.Dir{Volume: w.node.SharedVolume, Namespace: namespace, Ref: fmt.Sprintf("bench@%016x", rand.Uint64())}
	must(w.b, created.Create(w.b.Context(), records.KindWorkspace))
	base.Workspace, base.Size = created.Ref, workspaceSize
	return base, created.Path()
}

func (w *copiesWorld) appendLine(path string) {
	w.b.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	must(w.b, err)
	_, err = f.WriteString("one more line\n")
	must(w.b, errors.Join(err, f.Close()))
}

// measureResumes passes a workspace of the large repository, with as many files of its own, between two Pods.
func (w *copiesWorld) measureResumes(out *workspaceResult) {
	w.b.Helper()
	pods, bind := []*remotePod{w.pods[0], w.addPods(1)[0]}, files(home(w.b, w.node, 0), target)
	m, _ := w.newWorkspace(out.large.writableCopy())
	w.mount(pods[1], m)
	w.untar(w.mountPath(pods[1]))
	must(w.b, pods[1].clear())
	unix.Sync()
	for i := range w.scale.rounds * w.scale.grants {
		p := pods[i%2]
		out.bind = append(out.bind, w.mount(p, bind))
		must(w.b, p.clear())
		out.resume = append(out.resume, w.mount(p, m))
		w.appendLine(filepath.Join(w.mountPath(p), firstFile))
		must(w.b, p.clear())
	}
}

// fileSizes returns the size of each regular file beneath dir.
func (w *copiesWorld) fileSizes(dir string) map[string]int64 {
	w.b.Helper()
	sizes := map[string]int64{}
	must(w.b, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		sizes[path] = info.Size()
		return nil
	}))
	return sizes
}

// storedBy returns the size of the files that change adds to dir. Neither the store nor restic changes a file.
func (w *copiesWorld) storedBy(dir string, change func()) (bytes int64) {
	w.b.Helper()
	before := w.fileSizes(dir)
	change()
	for path, size := range w.fileSizes(dir) {
		if _, existed := before[path]; !existed {
			bytes += size
		}
	}
	return bytes
}

func (w *copiesWorld) measureSaves(out *workspaceResult) {
	w.b.Helper()
	m, stored := w.newWorkspace(emptyCopy())
	m.Size *= manyTrees
	p := w.pods[0]
	w.mount(p, m)
	dir := w.mountPath(p)
	save := func(to *saveResult) {
		var took, longest time.Duration
		to.stored = max(to.stored, w.storedBy(stored, func() {
			to.longestOnDisk = append(to.longestOnDisk, w.longestWrite(w.plain, func() {
				longest = w.longestWrite(dir, func() { took = w.save(p) })
			}))
		}))
		to.took, to.longestWrite = append(to.took, took), append(to.longestWrite, longest)
	}
	for i := range manyTrees {
		w.untar(filepath.Join(dir, fmt.Sprint(i)))
	}
	out.files = manyTrees * w.scale.large.files
	save(&out.fullSave)
	for range w.scale.rounds {
		w.appendLine(filepath.Join(dir, "0", firstFile))
		save(&out.lineSave)
	}

	w.save(p) // of the writer's last block
	m.SaveInterval = idleInterval
	w.mount(p, m)
	w.save(p)
	out.idleNode = -w.agent.written()
	out.idleClaim = w.storedBy(stored, func() {
		w.save(p)
		await.Expiry(idleIntervals * idleInterval)
	})
	out.idleNode += w.agent.written()
	must(w.b, p.clear())
}

// written is how many bytes the process has written to disks.
func (p *process) written() (bytes int64) {
	p.b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", p.cmd.Process.Pid))
	_, value, _ := strings.Cut(string(text), "\nwrite_bytes:")
	_, scanErr := fmt.Sscan(value, &bytes)
	must(p.b, errors.Join(err, scanErr))
	return bytes
}
