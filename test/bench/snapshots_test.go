package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	largeFileBytes = 10_000_000
	// From this size, the changes are measured in one round only.
	singleRoundBytes = 1e9
	snapshotRounds   = 3
	// forkSize is small, so that many forks fit on any disk.
	forkSize = 64 << 20
	// writeInterval is the time between two writes of the writer that a snapshot pauses.
	writeInterval = time.Millisecond
)

// snapshotResult is what snapshots of one set of changes cost.
type snapshotResult struct {
	files, bytes int
	// These are measured while the changes are both on the disk and in the page cache.
	tar, tarAndSync, snapshot samples
	// These are measured just after the changes were written.
	longestWrite, reportedPause samples
}

// emptyCopy has no base, so that its files are exactly its changes.
func emptyCopy() grant.Mount {
	return grant.Mount{Kind: grant.KindEmpty, Target: target, Mode: grant.CopyOnWrite, AllowExec: true}
}

func (w *copiesWorld) measureSnapshots(out *copiesResult) {
	w.b.Helper()
	small := w.scale.large
	out.snapshots = append(out.snapshots, w.measureChanges(small.files, small.bytes, func(dir string) { w.untar(dir) }))
	for _, bytes := range w.scale.largeBytes {
		files := bytes / largeFileBytes
		out.snapshots = append(out.snapshots, w.measureChanges(files, bytes, func(dir string) { w.writeLargeFiles(dir, files) }))
	}
	w.measureForks(out)
}

func (w *copiesWorld) writeLargeFiles(dir string, n int) {
	w.b.Helper()
	content := make([]byte, largeFileBytes)
	random := rand.NewChaCha8([32]byte{})
	for i := range n {
		_, _ = random.Read(content) // never fails
		must(w.b, os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), content, 0o644))
	}
}

// measureChanges lets change write to a new copy in each round, and takes snapshots of that.
func (w *copiesWorld) measureChanges(files, bytes int, change func(dir string)) snapshotResult {
	w.b.Helper()
	out, p := snapshotResult{files: files, bytes: bytes}, w.pods[0]
	rounds := min(w.scale.rounds, snapshotRounds)
	if bytes >= singleRoundBytes {
		rounds = 1
	}
	for range rounds {
		w.mount(p, emptyCopy())
		dir := w.mountPath(p)
		change(dir)
		var busy takenSnapshot
		out.longestWrite = append(out.longestWrite, w.longestWrite(dir, func() { busy = w.snapshot(p) }))
		out.reportedPause = append(out.reportedPause, busy.paused)
		w.removeAndSync(busy.dir)

		archive := filepath.Join(w.node.SharedVolume, "changes.tar")
		took := w.command("tar", "-cf", archive, "-C", dir, ".")
		out.tar, out.tarAndSync = append(out.tar, took), append(out.tarAndSync, took+w.command("sync", archive))
		w.removeAndSync(archive)

		idle := w.snapshot(p)
		out.snapshot = append(out.snapshot, idle.took)
		must(w.b, p.clear())
		w.removeAndSync(idle.dir)
	}
	return out
}

// removeAndSync leaves nothing that the next measurement would have to write.
func (w *copiesWorld) removeAndSync(path string) {
	w.b.Helper()
	must(w.b, os.RemoveAll(path))
	unix.Sync()
}

// longestWrite keeps rewriting a block of a file in dir while during runs.
func (w *copiesWorld) longestWrite(dir string, during func()) (longest time.Duration) {
	w.b.Helper()
	file, err := os.Create(filepath.Join(dir, "log"))
	must(w.b, err)
	ctx, stop := context.WithCancel(w.b.Context())
	defer stop()
	done := make(chan error, 1)
	go func() {
		var err error
		for block := make([]byte, 4096); err == nil && ctx.Err() == nil; await.SimulatedLatency(writeInterval) {
			began := time.Now()
			_, err = file.WriteAt(block, 0)
			longest = max(longest, time.Since(began))
		}
		done <- errors.Join(err, file.Close())
	}()
	during()
	stop()
	must(w.b, <-done)
	return longest
}

// takenSnapshot is a snapshot that is stored in dir.
type takenSnapshot struct {
	ref, dir     string
	took, paused time.Duration
}

// snapshot does what the controller does. It measures from the request until a watcher has the result.
func (w *copiesWorld) snapshot(p *remotePod) takenSnapshot {
	w.b.Helper()
	var s takenSnapshot
	s.ref, s.dir = w.createInStore(records.KindSnapshot)
	var status grant.SnapshotStatus
	status, s.took = w.request(p, s.ref)
	s.paused = time.Duration(status.PausedMillis) * time.Millisecond
	return s
}

// save asks for a save of the Pod's workspace, and returns how long it took until its result.
func (w *copiesWorld) save(p *remotePod) time.Duration {
	w.b.Helper()
	id, began := p.copies[0].ID, time.Now()
	number := began.UnixMicro()
	must(w.b, p.annotate(map[string]any{w.names.SaveRequests: grant.SaveRequests{id: {Number: number}}.Encode()}))
	for { // each report of progress restarts the timeout
		e, err := p.until(func(e event) bool { return len(e.workspaces) > 0 })
		must(w.b, err)
		if result := e.workspaces[id].Requested; result.Number == number {
			if result.Checkpoint.Digest == "" {
				w.b.Fatalf("the result of the save is %+v", result)
			}
			return e.at.Sub(began)
		}
	}
}

// request asks for a snapshot, and withdraws the request once that is stored.
func (w *copiesWorld) request(p *remotePod, ref string) (status grant.SnapshotStatus, took time.Duration) {
	w.b.Helper()
	began := time.Now()
	must(w.b, p.annotate(map[string]any{w.names.SnapshotRequests: grant.SnapshotRequests{ref: {Target: target, Copy: p.copies[0].ID}}.Encode()}))
	for !status.Done() { // each report of progress restarts the timeout
		e, err := p.until(func(e event) bool { return e.snapshots != nil })
		must(w.b, err)
		status, took = e.snapshots[ref], e.at.Sub(began)
	}
	if status.Digest == "" {
		w.b.Fatalf("the status of %s is %+v", ref, status)
	}
	must(w.b, p.annotate(map[string]any{w.names.SnapshotRequests: nil}))
	_, err := p.until(func(e event) bool { return e.snapshots == nil })
	must(w.b, err)
	return status, took
}

// measureForks forks one snapshot into many Pods in turn, which all keep their forks.
func (w *copiesWorld) measureForks(out *copiesResult) {
	w.b.Helper()
	origin, fork := w.pods[0], emptyCopy()
	w.mount(origin, emptyCopy())
	w.untar(w.mountPath(origin))
	fork.Snapshot, fork.Size = w.snapshot(origin).ref, forkSize
	must(w.b, origin.clear())
	pods := w.addPods(w.scale.forks)
	unix.Sync()
	for _, p := range pods {
		out.forks = append(out.forks, w.mount(p, fork))
		_, err := os.Stat(filepath.Join(w.mountPath(p), "unpacked/folder00/file0000.txt"))
		must(w.b, err)
	}
	for _, p := range pods {
		must(w.b, p.clear())
	}
	out.unpacks = w.agent.unpacks.Load()
}
