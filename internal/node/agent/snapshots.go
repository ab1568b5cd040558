package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// snapshotProgressInterval is the minimum time between two writes of a snapshot's progress.
const snapshotProgressInterval = 500 * time.Millisecond

// snapshotJob is one call of Snapshotter.Snapshot. It is kept until its request is removed, so a snapshot
// is not taken again while the watch cache lacks its result.
type snapshotJob struct {
	status atomic.Pointer[grant.SnapshotStatus]
	cancel context.CancelFunc
}

// reconcileSnapshots starts and cancels jobs to match the Pod's snapshot requests, and reports on them. A
// new agent starts the unfinished ones again.
func (r *reconciler) reconcileSnapshots(ctx context.Context) error {
	requests := grant.DecodeSnapshotRequests(ptr.Deref(r.pod.SnapshotRequests, ""))
	for ref, job := range r.state.snapshots {
		if _, requested := requests[ref]; !requested {
			job.cancel()
			delete(r.state.snapshots, ref)
		}
	}
	reported := grant.DecodeSnapshotStatuses(ptr.Deref(r.pod.SnapshotStatus, ""))
	statuses := grant.SnapshotStatuses{}
	for ref, request := range requests {
		if reported[ref].Done() {
			statuses[ref] = reported[ref]
		} else {
			statuses[ref] = r.ensureSnapshot(ref, request)
		}
	}
	value := statuses.Encode()
	if ptr.Equal(value, r.pod.SnapshotStatus) {
		return nil
	}
	err := r.cfg.API.WriteSnapshotStatus(ctx, r.pod, value)
	if err != nil && !errors.Is(err, ErrPodNotFound) {
		return fmt.Errorf("reporting on the snapshots: %w", err)
	}
	return nil
}

// hasUnfinishedSnapshots reports whether the Pod has a snapshot request without a result.
func (r *reconciler) hasUnfinishedSnapshots() bool {
	reported := grant.DecodeSnapshotStatuses(ptr.Deref(r.pod.SnapshotStatus, ""))
	for ref := range grant.DecodeSnapshotRequests(ptr.Deref(r.pod.SnapshotRequests, "")) {
		if !reported[ref].Done() {
			return true
		}
	}
	return false
}

// ensureSnapshot starts a snapshot once its mount is attached, and returns its status.
func (r *reconciler) ensureSnapshot(ref string, request grant.SnapshotRequest) grant.SnapshotStatus {
	if job := r.state.snapshots[ref]; job != nil {
		return *job.status.Load()
	}
	m := r.state.mounts.get(request.Target)
	isPending := !m.isAttached() && r.isDesired(request.Target) && !r.hasFailed(request.Target)
	mounter, hasSnapshots := r.mounter(m.entry.Identity).(delivery.Snapshotter)
	switch {
	case isPending:
		return grant.SnapshotStatus{}
	case !m.isAttached() || !hasSnapshots:
		return grant.SnapshotStatus{Code: grant.CodeSnapshotFailed, Message: "the Pod has no copy-on-write mount at " + request.Target + ": see `node-mounts status`"}
	case m.entry.Copy != request.Copy:
		return grant.SnapshotStatus{Code: grant.CodeSnapshotFailed, Message: "the copy was reset or replaced before the snapshot was taken"}
	}
	r.startSnapshot(mounter, r.state.attachment(m.entry), ref, request)
	return grant.SnapshotStatus{}
}

// isDesired reports whether the Pod's grant has a valid entry for the target.
func (r *reconciler) isDesired(target string) bool {
	return slices.ContainsFunc(r.desired.Mounts, func(want plan.Mount) bool { return want.Target() == target })
}

// hasFailed reports whether this reconcile has found a problem with the target, or with the whole grant.
func (r *reconciler) hasFailed(target string) bool {
	return r.problems.has(target) || r.problems.has(grant.WholeSet)
}

// startSnapshot takes a snapshot in the background. key is the "NAME@ID" of its request.
func (r *reconciler) startSnapshot(mounter delivery.Snapshotter, a delivery.Attachment, key string, request grant.SnapshotRequest) {
	ctx, cancel := context.WithCancel(r.jobs.lifetime)
	job := &snapshotJob{cancel: cancel}
	job.status.Store(&grant.SnapshotStatus{})
	r.state.snapshots[key] = job
	ref, _ := grant.ParseObjectRef(key) // DecodeSnapshotRequests has validated it
	log := r.log.With("target", a.Target, "snapshot", key)
	report := func(status grant.SnapshotStatus) {
		job.status.Store(&status)
		r.cfg.API.Enqueue(a.Pod.UID)
	}
	reportedAt := r.cfg.Clock.Now()
	progress := func(written, total int64) {
		if now := r.cfg.Clock.Now(); now.Sub(reportedAt) >= snapshotProgressInterval {
			reportedAt = now
			report(grant.SnapshotStatus{Written: written, Total: total})
		}
	}
	r.jobs.running.Go(func() {
		defer cancel()
		var status grant.SnapshotStatus
		err := panics.CatchAndLog(log, func() (err error) {
			status, err = mounter.Snapshot(ctx, a, ref, request, progress)
			return err
		})
		switch {
		case ctx.Err() != nil: // the request was removed, or the next agent takes over
			return
		case err != nil:
			status.Code, status.Message = delivery.ExplainSnapshot(err, grant.CodeSnapshotFailed)
			log.Warn("snapshot failed", "code", status.Code, "error", err)
		default:
			log.Info("stored a snapshot", "bytes", status.Total, "digest", status.Digest, "paused_ms", status.PausedMillis)
		}
		report(status)
	})
}
