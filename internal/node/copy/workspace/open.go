package workspace

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// Request asks for the mount of a workspace, which Key.Workspace names.
type Request struct {
	overlay.Request
	// Takeover and MinRecord are those of grant.Mount.
	Takeover  string
	MinRecord int64
	// OpenLowerAt, unless it is nil, returns what replaces OpenLower for a new copy, which need not read that head again.
	OpenLowerAt func(*stored.Head) overlay.OpenLowerFunc
}

// errStartAgain means that an attempt to mount has released and removed the entry's earlier copy.
var errStartAgain = errors.New("the earlier copy has been released")

// Mount returns a mount of the workspace. If the entry still has a copy with unsaved changes, it takes that one back,
// and first carries out a rewind that it was unmounted for. Otherwise it opens the workspace. An error with a code
// of its own is a *grant.Refusal.
//
// The caller must cancel ctx before it calls Retain without the request's key.
func (m *Manager) Mount(ctx context.Context, r Request) (overlay.Mount, error) {
	ctx = timing.Start(ctx, timing.Mount)
	for {
		mount, err := m.tryMount(ctx, r)
		if err == nil {
			m.observe(ctx, r.Pod, r.Key.Workspace)
		}
		if !errors.Is(err, errStartAgain) {
			return mount, err
		}
	}
}

func (m *Manager) tryMount(ctx context.Context, r Request) (overlay.Mount, error) {
	// A final save holds the copy's lock, and may hang on the store. This interrupts it.
	w, err := m.takeBack(ctx, r)
	hasCheckedLock := false
	if err == nil && w != nil {
		hasCheckedLock, err = w.rewindIfDue(ctx)
	}
	if err != nil {
		return overlay.Mount{}, err
	}
	c, err := m.cfg.Disk.Acquire(ctx, r.Request)
	if err != nil {
		return overlay.Mount{}, err
	}
	defer c.Unlock()
	// Until ctx is canceled, workspaces are added, moved to Releasing and removed only with the copy's lock, so this result
	// lasts.
	w, err = m.takeBack(ctx, r)
	if err != nil {
		return overlay.Mount{}, err
	}
	switch {
	case w == nil:
		err = m.open(ctx, c, r)
	case w.currentState() == Releasing:
		err = w.releaseBeforeReopen(ctx)
	case w.currentState() == Rewinding: // another call has just begun that
		err = errRewindsFirst
	default:
		err = w.remount(ctx, r, hasCheckedLock)
	}
	if err != nil {
		return overlay.Mount{}, err
	}
	timing.Enter(ctx, timing.Attach)
	return c.Bind(ctx, r.Request)
}

// takeBack records that the Pod wants the entry's copy, and returns its workspace, or nil if it has none. It does
// nothing once ctx is canceled, so that it cannot undo the Retain that follows the cancellation.
func (m *Manager) takeBack(ctx context.Context, r Request) (*workspace, error) {
	name := r.Name()
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	w := m.byName[name]
	if w == nil || w.state == Releasing {
		return w, nil
	}
	w.key = r.Key
	// A superseded copy must make way for a new one, although the Pod wants the workspace.
	w.granted = !w.wasTakenOver
	w.followPodLocked()
	if w.wasTakenOver && w.hasFailed {
		return nil, refuse(grant.CodeWorkspaceInUse, failedMessage+": if this lasts, use another Pod")
	}
	if w.wasTakenOver {
		return nil, errStillRecovering
	}
	return w, nil
}

// releaseBeforeReopen completes the release of a copy, so that the workspace can be opened again. It requires the copy's lock.
func (w *workspace) releaseBeforeReopen(ctx context.Context) error {
	if err := w.release(ctx); err != nil {
		return explainOpen(w.workspaceName(), err)
	}
	return errStartAgain
}

// remount makes a copy with unsaved changes writable again. It requires the copy's lock.
func (w *workspace) remount(ctx context.Context, r Request, hasCheckedLock bool) error {
	// An edit of the entry must not depend on the store. But after a reboot, the workspace may have been taken over.
	if !w.copy.IsMounted() && !hasCheckedLock {
		_, headErr := w.readHead(ctx)
		if _, err := w.manager.takeBack(ctx, r); err != nil {
			return err
		}
		if headErr != nil {
			return explainOpen(w.workspaceName(), headErr)
		}
	}
	timing.Enter(ctx, timing.Attach)
	return w.copy.Remount(ctx, r.Request)
}

// open takes a new copy from Opening to Open. It requires the copy's lock.
func (m *Manager) open(ctx context.Context, c Copy, r Request) (err error) {
	rec := r.NewRecord()
	w := m.newWorkspace(c, rec)
	w.interval = r.SaveInterval
	if err := m.add(ctx, w); err != nil {
		return err
	}
	opened := false
	defer func() { // also after a panic
		if !opened {
			abortErr := w.abortOpen(ctx)
			err = errors.Join(err, abortErr)
		}
	}()
	w.scheduleRead(readInterval)
	head, err := w.lockAndRestore(ctx, r, rec)
	if err != nil {
		return err
	}
	w.imageVersion = ""
	if err := c.MarkUnsaved(); err != nil {
		return err
	}
	w.mayNeedPrune = head.NeedsPrune()
	if needsHealing := head.Parent() != w.currentParent(); needsHealing {
		w.scheduleRead(0)
	}
	w.move(restored)
	opened = true
	w.followPod() // the entry may have been revoked meanwhile
	w.startSaver(m.host.Clock.Now())
	w.noteRequests(head)
	w.noteBase(head)
	w.wakeSaver() // to heal and prune the store
	if w.currentState() == Unmounting {
		return errRewindsFirst
	}
	return nil
}

// add adds a workspace only while ctx is not canceled, so Retain either sees it or keeps it from being opened.
func (m *Manager) add(ctx context.Context, w *workspace) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	m.byName[w.name] = w
	w.granted = true
	w.tryLocked(requested)
	return nil
}

func (w *workspace) followPod() {
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	w.followPodLocked()
}

// lockAndRestore writes the copy's record before it commits the lock, so that no crash leaves a lock that the node does
// not know of. The lock precedes the restore, so that no other writer deletes the checkpoint meanwhile. It returns the record
// of the lock.
func (w *workspace) lockAndRestore(ctx context.Context, r Request, rec overlay.Record) (*stored.Head, error) {
	m, name := w.manager, rec.Workspace().Name
	options := stored.OpenOptions{Takeover: r.Takeover, MinRecord: r.MinRecord, Kept: m.keptCheckpoint(rec)}
	timing.Enter(ctx, timing.Head)
	offer, err := m.cfg.Store.Offer(ctx, w.writerOf(rec), options)
	if err != nil {
		return nil, explainOpen(name, err)
	}
	checkpoint := offer.Checkpoint()
	if base := offer.Base(); base != (grant.Base{}) {
		if !base.SameContent(rec.Base) {
			return nil, refuse(grant.CodeWorkspaceRefused, "the workspace %s has the base %s, not %s: give the mount that base", name, base, rec.Base)
		}
		rec.Base.Depth = base.Depth // the Git objects in the checkpoint rely on that history
	}
	rec.Loss = offer.Loss()
	parent := offer.Record().Object.Parent
	rec.Parent = grant.ObjectRef{Name: parent.Name, ID: parent.ID}
	if r.OpenLowerAt != nil {
		r.OpenLower = r.OpenLowerAt(&offer.Head)
	}
	timing.Enter(ctx, timing.Prepare)
	hadPacks := offer.UseCached()
	draft, err := w.copy.Prepare(ctx, r.Request, rec)
	if err != nil {
		return nil, err
	}
	defer draft.Close()
	w.imageVersion = draft.Version() // after a failure, the node keeps the image again

	timing.Enter(ctx, timing.Commit)
	head, err := offer.Lock(ctx, w.copy.Record())
	if err != nil {
		return nil, explainOpen(name, err)
	}
	w.move(locked)
	w.noteRecord(head, checkpoint.Digest)

	m.countOpen(offer, draft.Version(), hadPacks)
	if err := w.fill(ctx, draft, offer); err != nil {
		return nil, err
	}
	if marked, err := offer.MarkResumed(ctx); err == nil { // otherwise the next writer reports the loss too
		w.noteRecord(marked, checkpoint.Digest)
	}
	w.audit(audit.OpenWorkspace, checkpoint.Digest, "")
	return head, nil
}

// abortOpen ends a failed Opening or Restoring, so that another Pod can try. No Pod has mounted the copy, so it has nothing
// to save. It requires the copy's lock.
func (w *workspace) abortOpen(ctx context.Context) error {
	w.manager.mu.Lock()
	w.granted = false
	w.manager.mu.Unlock()
	if mayHaveLock := w.copy.Record().Exists(); mayHaveLock {
		w.move(failed)
		w.startSaver(time.Time{})
		return nil
	}
	w.move(refused)
	return w.copy.Remove(context.WithoutCancel(ctx))
}
