package bench

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
)

// writeInterval is the time between two writes of the writer that a save pauses.
const writeInterval = time.Millisecond

// emptyCopy has no base, so that its files are exactly its changes.
func emptyCopy() grant.Mount {
	return grant.Mount{Kind: grant.KindEmpty, Target: target, Mode: grant.CopyOnWrite, AllowExec: true}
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
