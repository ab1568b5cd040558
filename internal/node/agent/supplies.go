package agent

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/panics"
)

// Some mounts need something for as long as they stand: processes, which outlive the agent
// that started them, and checkouts on the node's disk.

const (
	// processBound is how long a filesystem's process may take for its first answer:
	// it starts, and asks a server that may be far away.
	processBound = 15 * time.Second
	// supervisorPatience is how long the start of an agent waits for a supervisor.
	supervisorPatience = 2 * time.Second
	// supervisorPause is how long the agent waits before it asks a supervisor again.
	supervisorPause = 500 * time.Millisecond
)

// standingBy are the mounts that stand and were made by a delivery.
func (a *Agent) standingBy(d grant.Delivery) []delivery.Attachment {
	var out []delivery.Attachment
	for _, s := range a.states() {
		s.mu.Lock()
		for _, e := range s.j.Mounts {
			if e.Delivery() == d && e.State == journal.Mounted && e.Record != nil {
				out = append(out, standingOf(&s.j, e))
			}
		}
		s.mu.Unlock()
	}
	return out
}

// recoverProcesses takes over the processes that an earlier agent started. Where the
// supervisor does not answer, or one of them could not be taken over, it goes on trying: the
// Pods whose mounts are processes wait for it, and no others.
func (a *Agent) recoverProcesses(ctx context.Context) {
	if a.Supervisor == nil {
		return
	}
	standing := func() []delivery.Attachment { return a.standingBy(grant.DeliveryProcess) }
	first, cancel := context.WithTimeout(ctx, supervisorPatience)
	defer cancel()
	err := a.userspace.Recover(first, standing)
	if err == nil {
		return
	}
	a.Log.Warn("filesystem processes wait to be taken over", "error", err)
	go func() {
		for pause := supervisorPause; err != nil; pause = min(2*pause, lastRetry) {
			if errors.Is(err, delivery.ErrNoSupervisor) {
				pause = supervisorPause // one that is replaced is away for a second or two
			}
			select {
			case <-a.life.Done():
				return
			case <-a.Clock.After(pause):
			}
			err = panics.CatchAndLog(a.Log, func() error { return a.userspace.Recover(a.life, standing) })
		}
		for _, s := range standing() {
			a.API.Enqueue(s.Pod.UID)
		}
	}()
}

// openCheckouts opens the store of checkouts and tells it which of them are in use.
// Where that fails, grants that need it say why, and the next sweep tries again.
func (a *Agent) openCheckouts(ctx context.Context) {
	if a.Checkouts == nil || !a.opening.TryLock() {
		return
	}
	defer a.opening.Unlock()
	if a.contents.Serving() || ctx.Err() != nil {
		return
	}
	store, err := a.Checkouts(ctx)
	if err != nil {
		store = nil
		a.Log.Error("opening the checkouts", "error", err)
	}
	if missing := a.contents.Serve(store, err, a.standingBy(grant.DeliveryMaterialize)); len(missing) > 0 {
		a.Log.Warn("checkouts of standing mounts have gone from the disk", "uses", missing)
	}
}

// tendSupplies ends processes that serve nothing, and removes contents that nobody uses.
// That may take longer than a sweep.
func (a *Agent) tendSupplies() {
	for _, tend := range []func(context.Context){a.userspace.StopOrphans, a.openCheckouts, a.contents.Collect} {
		go func() { _ = panics.CatchAndLog(a.Log, func() error { tend(a.life); return nil }) }()
	}
}
