package workspace

import (
	"cmp"
	"context"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

const (
	// checkInterval is how often the saver takes a step, if no save or read is due sooner.
	checkInterval = 30 * time.Second
	// The delay before the retry of a failed step doubles from minBackoff to maxBackoff.
	minBackoff, maxBackoff = time.Second, 30 * time.Second
	// With the default interval, a workspace spends at most a twentieth of the time saving, unless it would then wait for
	// longer than maxDefaultInterval.
	intervalPerSaveTime, maxDefaultInterval = 20, 5 * time.Minute
)

// startSaver starts the goroutine that takes the workspace from Open to Released. It ends there, or when the agent stops.
// The first periodic save is due one interval after lastSave.
func (w *workspace) startSaver(lastSave time.Time) {
	m := w.manager
	m.savers.Go(func() { w.runSaver(m.lifetime, lastSave) })
}

func (w *workspace) runSaver(ctx context.Context, lastSave time.Time) {
	clock := w.manager.host.Clock
	untilSave := func() time.Duration {
		return max(lastSave.Add(w.currentInterval()).Sub(clock.Now()), w.untilNextPause())
	}
	var backoff time.Duration  // 0 unless the last step has failed
	var urgent []chan struct{} // the requests that the next successful save fulfills
	for {
		retrying := backoff > 0
		if retrying {
			w.sleep(ctx, backoff)
		} else {
			w.sleep(ctx, min(w.untilCheck(), untilSave()))
		}
		if ctx.Err() != nil {
			return
		}
		if w.currentState() == Released {
			closeAll(append(urgent, w.takeUrgentSaves()...))
			return
		}
		due := untilSave() <= 0
		if requests := w.takeUrgentSaves(); len(requests) > 0 {
			urgent = append(urgent, requests...)
			due = true
			backoff = 0
			lastSave = time.Time{} // the save stays due until it has succeeded
		}
		task := followStore
		mayRetry := retrying && w.untilNextPause() == 0
		switch {
		case due && len(urgent) > 0:
			task = saveUrgently
		case due, mayRetry:
			task = savePeriodically
		}
		err := panics.CatchAndLog(w.manager.cfg.Log, func() error { return w.step(ctx, task) })
		if err != nil {
			backoff = min(max(minBackoff, 2*backoff), maxBackoff)
			continue
		}
		backoff = 0
		if due {
			lastSave = clock.Now()
			closeAll(urgent)
			urgent = nil
		}
	}
}

// currentInterval returns the time from the end of the last periodic save to the start of the next.
func (w *workspace) currentInterval() time.Duration {
	byDefault := min(max(grant.DefaultSaveInterval, intervalPerSaveTime*w.saveTime), maxDefaultInterval)
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return cmp.Or(w.interval, byDefault)
}

// sleep returns after d, or earlier if the saver is woken or ctx is canceled.
func (w *workspace) sleep(ctx context.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	select {
	case <-ctx.Done():
	case <-w.wake:
	case <-w.manager.host.Clock.After(d):
	}
}

func (w *workspace) wakeSaver() {
	select {
	case w.wake <- struct{}{}:
	default: // it has been woken already
	}
}

// task is what the saver's next step does if the Pod still uses the copy.
type task int

const (
	followStore task = iota
	savePeriodically
	// saveUrgently leaves the prune to the next step, because the agent may be waiting to stop.
	saveUrgently
)

// step does what the state calls for.
func (w *workspace) step(ctx context.Context, whileOpen task) error {
	endTurn, err := w.waitForOtherSaves(ctx)
	if err != nil {
		return err
	}
	defer endTurn()
	if !w.currentState().servesPod() {
		return w.finish(ctx)
	}
	if w.currentState() == Superseded {
		_ = w.copy.MakeReadOnly(ctx) // it fails while a file is open for writing, and the next step tries again
	}
	w.commitFailedRewind(ctx)
	if whileOpen != followStore || w.mustSaveAtOnce(ctx) {
		err = w.saveAutomatically(ctx)
	}
	w.dropHistoryIfIdle(ctx) // also after a failed save, which may need the space
	if err != nil || whileOpen == saveUrgently {
		return err
	}
	w.pruneIfIdle(ctx)
	return nil
}

// mustSaveAtOnce reads the newest record if that is due, and reports whether the copy's last checkpoint is no longer in
// the workspace.
func (w *workspace) mustSaveAtOnce(ctx context.Context) bool {
	if !w.isReadDue() {
		return false
	}
	before := w.currentState()
	parent := w.currentParent()
	_, _ = w.readHead(ctx) // the next save reports an error
	justSuperseded := before != Superseded && w.currentState() == Superseded
	storeLostCheckpoint := w.currentParent() != parent // through damage, or the restore of a backup
	return justSuperseded || storeLostCheckpoint
}

// report puts the result of a save or a release into the status, and returns the error in words. A canceled one has not
// failed.
func (w *workspace) report(ctx context.Context, err error) error {
	m := w.manager
	w.notePause(err)
	var failure error
	if err != nil && ctx.Err() == nil {
		m.cfg.Log.Warn("saving a workspace", "pod", w.pod, "workspace", w.currentKey().Workspace, "error", err)
		err = m.explainSave(w.workspaceName(), err)
		failure = err
		w.scheduleRead(0) // the cause may be a takeover
		m.count(&m.counts.Saves, failure)
	}
	w.changeStatus(func(s *Status) {
		s.Progress = grant.Progress{}
		s.Err = failure
	})
	return err
}
