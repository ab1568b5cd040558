package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

const (
	// releaseGrace is how long after its grace period a terminating Pod keeps its mounts if it still
	// has processes.
	releaseGrace = 30 * time.Second
	// missingPodInterval is how often the API server is polled for a Pod that the cache lacks.
	missingPodInterval = time.Second
)

// releaseReason is the state of a Pod that makes the agent release it.
type releaseReason int

const (
	podUngranted  releaseReason = iota // it is running, and has no grant annotation
	podFinished                        // it has succeeded or failed, and is not being deleted
	podDeleted                         // it is being deleted, or is gone
	podUnreadable                      // it has no processes, but the agent may not read whether it still exists
)

// keepsStatus reports whether the Pod remains in the API, with a status that the agent can write.
func (reason releaseReason) keepsStatus() bool {
	return reason == podUngranted || reason == podFinished
}

// hasEnded reports whether the Pod will never run again, so that its copies are no longer needed.
func (reason releaseReason) hasEnded() bool { return reason == podFinished || reason == podDeleted }

// reconcileMissing handles a Pod that the watch cache lacks. It releases the Pod only after the API
// server has confirmed that it does not exist on this node.
func (r *reconciler) reconcileMissing(ctx context.Context) (time.Duration, error) {
	uid := r.state.ref.UID
	pod, found, err := r.cfg.API.LivePod(ctx, r.state.ref)
	// If the namespace is being deleted or is no longer served, the API server will never confirm
	// anything. Once the Pod has no processes, its mounts only keep it in Terminating.
	if errors.Is(err, ErrForbidden) && r.hasNoProcesses() {
		// A Pod has no processes after a reboot either, so its copies stay until kubelet has removed its directory.
		_, err := os.Lstat(filepath.Join(r.cfg.Kubelet, "pods", uid))
		if errors.Is(err, fs.ErrNotExist) {
			return r.release(ctx, podDeleted)
		}
		return r.release(ctx, podUnreadable)
	}
	if err != nil {
		return 0, fmt.Errorf("confirming that the Pod is gone: %w", err)
	}
	r.pod = pod
	if !found || pod.Node != r.cfg.Policy.Node {
		return r.release(ctx, podDeleted)
	}
	// Either the watch is behind, or it no longer covers the namespace and no event will come. In
	// both cases a stopping Pod must be handled: kubelet cannot remove it while it has mounts.
	if !pod.Finished && !pod.Terminating {
		return missingPodInterval, nil
	}
	requeueAfter, err := r.reconcileStopping(ctx)
	if err == nil && r.pods.get(uid) != nil {
		requeueAfter = earliest(requeueAfter, missingPodInterval)
	}
	return requeueAfter, err
}

// hasNoProcesses reports whether the Pod is known to have no processes.
func (r *reconciler) hasNoProcesses() bool {
	alive, err := r.cfg.Processes.HasProcesses(r.state.ref.UID)
	return err == nil && !alive
}

// reconcileStopping handles a Pod that has finished or is terminating.
func (r *reconciler) reconcileStopping(ctx context.Context) (time.Duration, error) {
	// kubelet must not remove the Pod before its workspaces are saved. A mount in the tree prevents that,
	// but a workspace that was revoked earlier no longer has one.
	if r.hasWorkspaces() {
		r.state.tree.KeepBusy(ctx)
	} else {
		r.state.tree.StopKeepingBusy()
	}
	if r.pod.Finished {
		return r.releaseEnded(ctx)
	}
	return r.reconcileTerminating(ctx)
}

// releaseEnded releases a Pod that still exists, but will never run again.
func (r *reconciler) releaseEnded(ctx context.Context) (time.Duration, error) {
	wait, err := r.awaitStorage(ctx)
	if wait > 0 {
		return wait, err
	}
	if r.pod.Terminating {
		return r.release(ctx, podDeleted)
	}
	return r.release(ctx, podFinished)
}

// reconcileTerminating mounts nothing new, and keeps the granted mounts until the Pod's processes
// have exited: a notebook saves to its home folder on SIGTERM.
func (r *reconciler) reconcileTerminating(ctx context.Context) (time.Duration, error) {
	s := r.state
	r.cancelUndesiredJobs(nil)
	r.updateView(viewTerminating)
	var desired plan.Plan // empty without the annotation
	if r.pod.Grant != nil {
		set := grant.Decode(*r.pod.Grant)
		r.recordRequests(set)
		desired = plan.Build(set, r.cfg.Policy.ForPod(r.pod))
	}
	steps := r.diff(desired)
	r.reportRefusedMounts(desired.Refused)
	revokeErr := r.revoke(ctx, steps.Revoke)
	if revokeErr != nil {
		r.log.Error("revoking while the Pod terminates", "error", revokeErr)
	}
	// Measure on this node's clock. The deletion timestamp comes from the API server's, and clock
	// skew must not unmount a home folder while a container is saving to it.
	if s.termination.since.IsZero() {
		s.termination.since = r.cfg.Clock.Now()
	}
	remaining := r.pod.GracePeriod + releaseGrace - r.cfg.Clock.Since(s.termination.since)
	alive, err := r.cfg.Processes.HasProcesses(s.ref.UID)
	if err != nil {
		r.log.Warn("listing the Pod's processes", "error", err)
	}
	exited := err == nil && !alive
	if exited || remaining <= 0 {
		return r.releaseEnded(ctx)
	}
	retainErr := r.retain(ctx, delivery.Retention{Desired: &desired})
	r.watchProcessExit()
	statusErr := r.reportTerminating(ctx, desired, steps)
	if statusErr != nil && !errors.Is(statusErr, ErrConflict) {
		r.log.Warn("writing the status while the Pod terminates", "error", statusErr)
	}
	if errors.Join(revokeErr, retainErr, statusErr) != nil {
		// Retry soon. The tenant chooses the grace period, and could otherwise delay a revocation.
		return min(remaining, minHeldRecheck), nil
	}
	return remaining, nil
}

// reportTerminating writes the status of a terminating Pod whose grants have changed, that holds or held a revoked
// mount, or that has a dead or missing one. Any other status stays as it is.
func (r *reconciler) reportTerminating(ctx context.Context, desired plan.Plan, steps plan.Steps) error {
	defer r.updateView(viewTerminating)
	s := r.state
	found := problems{}
	found.addHeld(s)
	for _, m := range s.mounts.attached() {
		if status := r.mountStatus(m); status.Monitored && !status.Unknown {
			setHealth(m, status.Err)
		}
		if m.isDead() {
			found.add(m.target, grant.CodeMountDead, m.deadReason)
		}
	}
	if len(found) == 0 {
		if r.pod.Grant == nil {
			return r.removeStatus(ctx)
		}
		if s.tree.Mount == nil || r.statusStillApplies(desired.Hash) {
			return nil
		}
	}
	found.addRefusals(desired.SetRefusal, desired.Refused)
	for _, m := range steps.Grant {
		found.add(m.Target(), grant.CodeMountFailed, "the Pod is terminating and gets no new mounts")
	}
	s.request.measured = true // a revocation is not a sample of the time to ready
	return r.writeStatus(ctx, s.buildStatus(desired.Hash, found))
}

// statusStillApplies reports whether the status of a Pod without held or dead mounts can stay: it is
// for the set with this hash, lists only mounts that exist, and reports none as held.
func (r *reconciler) statusStillApplies(hash string) bool {
	var last grant.Status
	if r.pod.Ready != nil {
		last, _ = grant.DecodeStatus(*r.pod.Ready) // an unreadable one is replaced
	}
	if last.Hash != hash || r.listsMissingMount(last) {
		return false
	}
	codes := slices.Collect(maps.Values(last.Failed))
	return !slices.Contains(codes, grant.CodeHeld)
}

// watchProcessExit enqueues the Pod when its last process exits. kubelet tries to unmount the volume
// immediately afterwards, and its backoff after a failure costs seconds.
func (r *reconciler) watchProcessExit() {
	s := r.state
	uid := s.ref.UID
	lifetime := r.jobs.lifetime
	if s.termination.watching {
		return
	}
	s.termination.watching = true
	go func() {
		err := panics.CatchAndLog(r.log, func() error { return r.cfg.Processes.WaitPodExit(lifetime, uid) })
		s.mu.Lock()
		s.termination.watching = false
		s.mu.Unlock()
		switch {
		case lifetime.Err() != nil:
		case err != nil:
			r.log.Warn("waiting for the Pod's processes to exit", "error", err)
		default:
			r.cfg.API.Enqueue(uid)
		}
	}()
}

// release unmounts everything of the Pod, including its tree, and then forgets the Pod unless it still
// has copies. The status of a Pod that keeps one then reports only what is left.
func (r *reconciler) release(ctx context.Context, reason releaseReason) (time.Duration, error) {
	s := r.state
	r.cancelUndesiredJobs(nil)
	r.updateView(viewReleasing)
	unmountErr := r.unmountEverything(ctx, reason)
	// The disk space is freed only now, because kubelet is waiting for the unmounts.
	freeErr := r.freeDiskSpace(ctx, reason)
	r.reserve(s.mounts.count())
	if freeErr != nil {
		return 0, errors.Join(unmountErr, freeErr)
	}
	if unmountErr != nil || len(s.held.mounts) > 0 {
		volumeIsAtMostBusy := unmountErr == nil || errors.Is(unmountErr, mnt.ErrBusy)
		hasNoAccess := s.mounts.count() == 0 && len(accessible(s.held.mounts)) == 0
		if volumeIsAtMostBusy && hasNoAccess && reason.keepsStatus() {
			// A process has its working directory in the empty volume, or in a copy that is cut off, which is harmless.
			return maxBackoff, r.reportUngranted(ctx)
		}
		if !reason.keepsStatus() {
			r.updateView(viewReleasing) // only the node view and the gauges can report what is left
			return 0, unmountErr
		}
		statusErr := r.reportUnreleased(ctx)
		return 0, errors.Join(unmountErr, statusErr)
	}
	if reason.keepsStatus() {
		if err := r.reportUngranted(ctx); err != nil {
			return 0, err
		}
	}
	if err := r.cfg.Journal.Remove(s.ref.UID); err != nil {
		_ = r.node.journalFailed(err) // the leftover record itself is harmless
		return maxBackoff, nil
	}
	if r.canForget(reason) {
		r.pods.remove(s.ref.UID)
	}
	return 0, nil
}

// unmountEverything revokes all mounts of the Pod, and then removes its tree.
func (r *reconciler) unmountEverything(ctx context.Context, reason releaseReason) error {
	s := r.state
	s.tree.StopKeepingBusy()
	hadTree := s.tree.Mount != nil
	if err := r.revoke(ctx, s.mounts.targets()); err != nil {
		return err
	}
	err := r.removeTree(ctx)
	failed := err != nil && ctx.Err() == nil
	if failed && !reason.keepsStatus() {
		r.recordStuckPublication()
	} else {
		s.treeStuck = false
	}
	if hadTree && s.tree.Mount == nil {
		// Held mounts do not block kubelet, so the Pod counts as released.
		r.cfg.Metrics.Released()
		r.log.Info("released", "held", len(s.held.mounts))
	}
	return err
}

// freeDiskSpace ends the Pod's reservation, and deletes the copies that it no longer needs.
func (r *reconciler) freeDiskSpace(ctx context.Context, reason releaseReason) error {
	copies := r.beginDiscards()
	copies.PodEnded = reason.hasEnded()
	if reason == podUnreadable {
		copies.Desired = nil // the grant is unknown
	}
	reserveErr := r.cfg.Mounters.Reserve(r.state.ref.UID, 0)
	retainErr := r.retain(ctx, copies)
	return errors.Join(reserveErr, retainErr)
}

// canForget reports whether the agent has nothing left to do for a Pod that it has released.
func (r *reconciler) canForget(reason releaseReason) bool {
	if reason.hasEnded() {
		return !r.hasWorkspaces() // they stay until their final saves are stored
	}
	return !r.needsStatus()
}

// reportUnreleased writes a status that lists the mounts that remain after an incomplete release.
func (r *reconciler) reportUnreleased(ctx context.Context) error {
	found := problems{}
	found.addHeld(r.state)
	if len(found) == 0 {
		found.add(grant.WholeSet, grant.CodeHeld, "the Pod's volume is in use and cannot be released yet: the agent keeps retrying")
	}
	hash := ""
	if r.pod.Grant != nil {
		hash = grant.Decode(*r.pod.Grant).Hash
	}
	return r.writeStatus(ctx, r.state.buildStatus(hash, found))
}
