package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

const (
	// checkInterval is how often a saver looks for a takeover, and the longest backoff after a failure.
	checkInterval = 30 * time.Second
	// progressInterval is the minimum time before and between the reports of a restore or save.
	progressInterval = 2 * time.Second
)

// saver saves the view of a workspace, from when its record exists until it is discarded. See docs/adr/0046.
//
// Lock order: turn, then view.mu, then Store.mu, then stateMu.
type saver struct {
	*view
	rec  record          // as it was at first: only its identity and its base are used
	ctx  context.Context //nolint:containedctx // the view's lifetime when the saver was created
	turn *semaphore.Weighted
	wake chan struct{}

	stateMu sync.Mutex // guards state
	state   saverState
}

// WorkspaceState is what only the node knows about an open workspace. The agent reports it on the Pod. It does not
// change while the workspace is idle.
type WorkspaceState struct {
	// Record is the number of the last record that the copy has committed or read, or 0 if that is not known yet.
	Record int64
	// UnsavedSince is when the node found the changes that are not stored yet, or zero if there are none. After a
	// restart, the agent assumes that there are some until it has looked.
	UnsavedSince time.Time
	Progress     grant.Progress
	// Err is why the last save failed, or else that the copy is superseded.
	Err error
}

type saverState struct {
	WorkspaceState
	interval time.Duration
	// ended is true if the Pod no longer wants the view, and inUse while one of its processes may write to it.
	ended, inUse bool
	interrupt    context.CancelFunc // ends the final save
	superseded   error
	parent       string // the digest of the last save that is known to be committed
}

func (s saverState) isFinal() bool { return s.ended && !s.inUse }

// describe returns a text that changes whenever the agent has something new to report.
func (s saverState) describe() string {
	return fmt.Sprint(s.Record, s.UnsavedSince, s.Progress, s.Err, s.superseded)
}

// newSaver requires the view's record.
func (v *view) newSaver() *saver {
	w := &saver{view: v, rec: v.current(), ctx: v.lifetime, turn: semaphore.NewWeighted(1), wake: make(chan struct{}, 1)}
	w.state = saverState{interval: w.rec.SaveInterval, interrupt: func() {}}
	v.saver.Store(w)
	return w
}

// update changes the state and returns it. change may be nil.
func (w *saver) update(change func(*saverState)) saverState {
	w.stateMu.Lock()
	defer w.stateMu.Unlock()
	old := w.state
	if change != nil {
		change(&w.state)
	}
	if w.state.isFinal() && !old.isFinal() {
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
	if w.state.describe() != old.describe() {
		w.store.host.Enqueue(w.rec.Pod.UID)
	}
	return w.state
}

// retain applies r, after which the view has ended unless it is mounted again.
func (w *saver) retain(r Retention, ended bool) {
	if ended {
		_ = os.Remove(w.join(grantedFile)) // the next agent then needs no API server for the final save
	}
	w.update(func(s *saverState) {
		s.ended, s.inUse = s.ended || ended, slices.Contains(r.InUse, w.rec.Key.Workspace)
		if r.Desired != nil {
			s.interval = cmp.Or(r.Desired.SaveInterval(w.rec.Key.Workspace), s.interval)
		}
	})
}

// resume is called before the view is mounted again. A superseded view is never: it ends, and a new one replaces it.
func (w *saver) resume() error {
	s := w.update(func(s *saverState) {
		s.ended = s.superseded != nil
		if !s.ended {
			s.interrupt()
		}
	})
	if s.ended {
		return refuse(grant.CodeWorkspaceInUse, "%s", supersededMessage)
	}
	return nil
}

// progress returns a function that reports the progress of a long restore or save.
func (w *saver) progress(restoring bool) func(done, total int64) {
	clock := w.store.host.Clock
	reportedAt := clock.Now()
	return func(done, total int64) {
		if clock.Since(reportedAt) >= progressInterval {
			reportedAt = clock.Now()
			w.update(func(s *saverState) {
				s.Progress = grant.Progress{Restoring: restoring, Written: done, Total: total}
			})
		}
	}
}

// markUnsaved records that the copy has changes which are not stored.
func (w *saver) markUnsaved() {
	w.update(func(s *saverState) { s.UnsavedSince = cmp.Or(s.UnsavedSince, w.store.host.Clock.Now().UTC()) })
}

func (w *saver) audit(action audit.Action, digest string, code grant.Code) {
	host, pod := w.store.host, w.rec.Pod
	audit.Log(host.AuditLog, audit.Record{
		Action: action, Node: host.Node, Namespace: pod.Namespace, Pod: pod.Name, PodUID: pod.UID, Mount: w.rec.Key.Grant(), Copy: w.rec.ID, Digest: digest, Code: code,
	})
}

// start runs the saver until its view is discarded or the agent stops. An adopted view is saved at once: its Pod may
// have ended, which the agent does not learn without the API server.
func (w *saver) start() {
	host := w.store.host
	ctx, cancel := context.WithCancel(w.ctx)
	stop := context.AfterFunc(w.store.lifetime, cancel)
	last := host.Clock.Now()
	if w.isUnsaved() {
		last = time.Time{}
		w.markUnsaved()
	}
	w.store.savers.Go(func() {
		defer stop()
		defer cancel()
		for backoff := time.Duration(0); ; {
			if wait := cmp.Or(backoff, min(checkInterval, last.Add(w.update(nil).interval).Sub(host.Clock.Now()))); wait > 0 {
				select {
				case <-ctx.Done():
				case <-w.wake:
				case <-host.Clock.After(wait):
				}
			}
			due := host.Clock.Since(last) >= w.update(nil).interval
			err := panics.CatchAndLog(w.store.cfg.Log, func() error { return w.step(ctx, due || backoff > 0) })
			if ctx.Err() != nil {
				host.Enqueue(w.rec.Pod.UID)
				return
			}
			switch {
			case err != nil:
				backoff = min(max(time.Second, 2*backoff), checkInterval)
			case due:
				last = host.Clock.Now()
				fallthrough
			default:
				backoff = 0
			}
		}
	})
}

// step makes the final save if it can, and otherwise a periodic one if that is due.
func (w *saver) step(ctx context.Context, due bool) error {
	if err := w.turn.Acquire(ctx, 1); err != nil {
		return err
	}
	defer w.turn.Release(1)
	finalCtx, interrupt := context.WithCancel(ctx)
	defer interrupt()
	if w.update(func(s *saverState) { s.interrupt = interrupt }).isFinal() {
		return w.report(finalCtx, w.finish(finalCtx))
	}
	if !w.isUnsaved() {
		return nil
	}
	if !due {
		known := w.update(nil).superseded != nil
		_, _, _ = w.readHead(ctx) // the next save reports an error
		if known || w.update(nil).superseded == nil {
			return nil
		}
	}
	_, err := w.saveMounted(ctx, periodicSave)
	return w.report(ctx, err)
}

// report records the result of a save, unless that was canceled.
func (w *saver) report(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil {
		w.store.cfg.Log.Warn("saving a workspace", "pod", w.rec.Pod, "workspace", w.rec.Key.Workspace, "error", err)
		err = w.store.count(&w.store.counts.Saves, w.store.explainSave(explainClaim(grant.CodeSaveFailed, err)))
		w.update(func(s *saverState) { s.Progress, s.Err = grant.Progress{}, err })
		return err
	}
	w.update(func(s *saverState) { s.Progress, s.Err = grant.Progress{}, nil })
	return err
}

// finish makes the final save, releases the workspace and discards the view. Each step can be repeated.
func (w *saver) finish(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := cmp.Or(ctx.Err(), w.ctx.Err()); err != nil {
		return err
	}
	if w.isUnsaved() {
		// The search for processes can miss one. Once the overlay is read-only, the kernel acknowledges no more writes.
		writers := w.retireOverlay(ctx)
		stack, err := w.openLayers(ctx)
		if err != nil {
			return err
		}
		saved, err := w.saveChanges(ctx, stack, writers != nil, finalSave)
		stack.close()
		switch {
		case errors.Is(err, fs.ErrNotExist) && w.isDeleted(ctx):
			w.audit(audit.Discard, "", "")
			return w.forget(context.WithoutCancel(ctx))
		case err == nil && errors.Is(writers, errOverlayBusy):
			return refuse(grant.CodeSaveFailed, "a process still has a file of the revoked workspace open for writing: close it")
		case err != nil, writers != nil:
			return cmp.Or(err, writers)
		}
		if err := errors.Join(os.Remove(w.join(unsavedFile)), syncPaths(w.path)); err != nil {
			return err
		}
		if w.update(nil).superseded == nil {
			w.store.images.add(ctx, w.view, saved)
		}
	}
	if err := w.release(ctx); err != nil {
		return err
	}
	return w.forget(context.WithoutCancel(ctx))
}

// release releases what the view has open on the claim. The view must have no unsaved changes.
func (w *saver) release(ctx context.Context) error {
	store := w.store.generations(ctx, w.rec)
	err := store.Release(w.rec.ID)
	if err == nil {
		store.Recovered = w.rec.ID
		err = store.Release(w.rec.ID)
	}
	if err == nil {
		w.audit(audit.ReleaseWorkspace, w.update(nil).parent, "")
	}
	return ignoreMissing(err)
}

// isDeleted reports whether the claim has proof that the workspace was deleted.
func (w *saver) isDeleted(ctx context.Context) bool {
	_, closeFile, err := w.store.claimDir(ctx, w.rec.Pod, "").Open(path.Base(snapshotdir.Tombstone(w.rec.Pod.Namespace, w.rec.workspace().UID)))
	if err == nil {
		closeFile()
	}
	return err == nil
}

// reopen prepares an existing view for a mount. One without unsaved changes is discarded, so that it is opened again.
func (w *saver) reopen(ctx context.Context) error {
	if !w.isUnsaved() {
		if err := w.release(ctx); err != nil {
			return explainClaim(grant.CodeWorkspaceRefused, err)
		}
		return w.discard(ctx)
	}
	if w.isMounted(mergedDir) { // an edit of the entry must not depend on the claim
		return nil
	}
	_, _, err := w.readHead(ctx)
	if w.update(nil).superseded != nil {
		return w.resume()
	}
	return explainClaim(grant.CodeWorkspaceRefused, err)
}
