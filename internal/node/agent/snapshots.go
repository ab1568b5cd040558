package agent

import (
	"context"
	"errors"
	"maps"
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
	s, statuses := r.state, r.workspaceStatuses()
	if r.pod.SnapshotRequests == nil && r.pod.SnapshotStatus == nil && len(s.snapshots)+len(statuses) == 0 {
		return nil
	}
	requests := grant.DecodeSnapshotRequests(ptr.Deref(r.pod.SnapshotRequests, ""))
	maps.DeleteFunc(s.snapshots, func(ref string, j *snapshotJob) bool {
		_, requested := requests[ref]
		if !requested {
			j.cancel()
		}
		return !requested
	})
	reported := grant.DecodeSnapshotStatuses(ptr.Deref(r.pod.SnapshotStatus, ""))
	for ref, request := range requests {
		if statuses[ref] = reported[ref]; !reported[ref].Done() {
			statuses[ref] = r.ensureSnapshot(ref, request)
		}
	}
	value := statuses.Encode()
	if ptr.Equal(value, r.pod.SnapshotStatus) {
		return nil
	}
	if err := r.cfg.API.WriteSnapshotStatus(ctx, r.pod, value); !errors.Is(err, ErrPodNotFound) {
		return err
	}
	return nil
}

// ensureSnapshot starts a snapshot once its mount is attached, and returns its status.
func (r *reconciler) ensureSnapshot(ref string, request grant.SnapshotRequest) grant.SnapshotStatus {
	s, target := r.state, request.Target
	if j := s.snapshots[ref]; j != nil {
		return *j.status.Load()
	}
	m := s.mounts.get(target)
	if mounter, ok := r.mounter(m.entry.Identity).(delivery.Snapshotter); ok && m.isAttached() {
		if m.entry.Copy != request.Copy {
			return grant.SnapshotStatus{Code: grant.CodeSnapshotFailed, Message: "the copy was reset or replaced before the snapshot was taken"}
		}
		r.startSnapshot(mounter, s.attachment(m.entry), ref, request)
		return grant.SnapshotStatus{}
	}
	desired := slices.ContainsFunc(r.desired.Mounts, func(want plan.Mount) bool { return want.Target() == target })
	if desired && !m.isAttached() && !r.problems.has(target) && !r.problems.has(grant.WholeSet) {
		return grant.SnapshotStatus{} // the mount is pending
	}
	return grant.SnapshotStatus{Code: grant.CodeSnapshotFailed, Message: "the Pod has no copy-on-write mount at " + target + ": see `node-mounts status`"}
}

func (r *reconciler) startSnapshot(mounter delivery.Snapshotter, a delivery.Attachment, key string, request grant.SnapshotRequest) {
	ctx, cancel := context.WithCancel(r.jobs.lifetime)
	j := &snapshotJob{cancel: cancel}
	j.status.Store(&grant.SnapshotStatus{})
	r.state.snapshots[key] = j
	ref, _ := grant.ParseObjectRef(key) // requests are validated
	cfg, log := r.cfg, r.log.With("target", a.Target, "snapshot", key)
	report := func(status grant.SnapshotStatus) {
		j.status.Store(&status)
		cfg.API.Enqueue(a.Pod.UID)
	}
	reportedAt := cfg.Clock.Now()
	progress := func(written, total int64) {
		if now := cfg.Clock.Now(); now.Sub(reportedAt) >= snapshotProgressInterval {
			reportedAt = now
			report(grant.SnapshotStatus{Written: written, Total: total})
		}
	}
	r.jobs.running.Go(func() {
		defer cancel()
		status, fallback := grant.SnapshotStatus{}, grant.CodeSnapshotFailed
		err := panics.CatchAndLog(log, func() (err error) {
			if request.Save {
				fallback = grant.CodeSaveFailed
				var saved grant.Checkpoint
				saved, err = mounter.Save(ctx, a)
				status = grant.SnapshotStatus{Written: saved.Bytes, Total: saved.Bytes, Digest: saved.Digest}
			} else {
				status, err = mounter.Snapshot(ctx, a, ref, request.MaxBytes, progress)
			}
			return err
		})
		switch {
		case ctx.Err() != nil: // the request was removed, or the next agent takes over
			return
		case err != nil:
			status.Code, status.Message = delivery.ExplainSnapshot(err, fallback)
			log.Warn("snapshot failed", "code", status.Code, "error", err)
		default:
			log.Info("stored a snapshot", "bytes", status.Total, "digest", status.Digest, "paused_ms", status.PausedMillis)
		}
		report(status)
	})
}
