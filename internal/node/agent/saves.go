package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// slowSaveAfter is how long changes may wait for their save before the agent reports them. A normal save then costs one
// write of the Pod, for its commit.
const slowSaveAfter = 2 * time.Second

// saveJob is the last requested save of a workspace. It is kept after its end, so that the save is not repeated while
// the watch cache lacks its result.
type saveJob struct {
	result atomic.Pointer[grant.SaveResult] // nil while the save runs
}

// reconcileWorkspaces starts the requested saves of the Pod's workspaces, and reports on each workspace. It returns
// when a report may change although nothing else has, or 0.
func (r *reconciler) reconcileWorkspaces(ctx context.Context) (requeueAfter time.Duration, err error) {
	workspaces := r.workspaces()
	maps.DeleteFunc(r.state.saves, func(id string, _ *saveJob) bool {
		return !slices.ContainsFunc(workspaces, func(c delivery.Copy) bool { return c.ID == id })
	})
	podExists := r.pod.UID != ""
	if !podExists {
		return 0, nil
	}
	requests := grant.DecodeSaveRequests(ptr.Deref(r.pod.SaveRequests, ""))
	previous := grant.DecodeWorkspaceReports(ptr.Deref(r.pod.WorkspaceReports, ""))
	reports := grant.WorkspaceReports{}
	for _, c := range workspaces {
		r.workspaceManager.NoticeRecord(r.pod.UID, c.ID, requests[c.ID].Record)
		requeueAfter = earliest(requeueAfter, r.followRewind(c))
		r.extendRestore(c)
		report, wait := r.describeWorkspace(c, previous[c.ID])
		report.Requested = r.ensureSave(c, requests[c.ID], previous[c.ID].Requested)
		requeueAfter = earliest(requeueAfter, wait)
		if r.isWorthReporting(c, report) {
			reports[c.ID] = report
		}
	}
	value := reports.Encode()
	if ptr.Equal(value, r.pod.WorkspaceReports) {
		return requeueAfter, nil
	}
	err = r.cfg.API.WriteWorkspaceReports(ctx, r.pod, value)
	if err != nil && !errors.Is(err, ErrPodNotFound) {
		return 0, fmt.Errorf("reporting on the workspaces: %w", err)
	}
	return requeueAfter, nil
}

// isWorthReporting is false while a quick mount opens the workspace. A write of the Pod at that time would make the
// write of the ready annotation conflict, and so delay every resume.
func (r *reconciler) isWorthReporting(c delivery.Copy, report grant.WorkspaceReport) bool {
	isOpening := !c.Mounted && r.state.mounts.get(c.Target).job != nil
	onlyRecord := report == grant.WorkspaceReport{Workspace: report.Workspace, Record: report.Record, Checkpoint: report.Checkpoint, Rewind: report.Rewind}
	return !isOpening || !onlyRecord
}

// extendRestore keeps the mount of a workspace from timing out while it is restored. A restore may take any time,
// because each of its reads has a timeout.
func (r *reconciler) extendRestore(c delivery.Copy) {
	if job := r.state.mounts.get(c.Target).job; job != nil && c.Progress.Restoring {
		job.started = r.cfg.Clock.Now()
	}
}

// describeWorkspace returns a workspace's report without the result of a request. previous may be from an earlier
// agent. wait is the time until a running save counts as slow, or 0.
func (r *reconciler) describeWorkspace(c delivery.Copy, previous grant.WorkspaceReport) (report grant.WorkspaceReport, wait time.Duration) {
	report = grant.WorkspaceReport{Workspace: c.Workspace, Record: c.Record, Checkpoint: c.Checkpoint, Progress: c.Progress, Failure: saveFailure(c.Err)}
	if c.Record == 0 { // a new agent has not read the store yet
		report.Record = previous.Record
		report.Checkpoint = previous.Checkpoint
	}
	report.Rewind = previous.Rewind
	if c.Mounted && c.EndedRewind != 0 {
		report.Rewind = c.EndedRewind
	}
	if c.UnsavedSince.IsZero() {
		return report, 0
	}
	// An agent that keeps crashing during a save must not hide the changes each time that it starts. A new record does not
	// show that they are stored, because the first commit of each agent changes nothing.
	wasUnsaved := !previous.UnsavedSince.IsZero()
	if wasUnsaved && previous.Record == report.Record {
		report.UnsavedSince = previous.UnsavedSince
		return report, 0
	}
	wait = slowSaveAfter - r.cfg.Clock.Since(c.UnsavedSince)
	if wait > 0 && c.Err == nil && !wasUnsaved {
		return report, wait
	}
	report.UnsavedSince = c.UnsavedSince
	return report, 0
}

// ensureSave starts a requested save once the one before has ended, and returns the latest result. reported is the
// result that the Pod has, so a new agent repeats only a save that has none.
func (r *reconciler) ensureSave(c delivery.Copy, request grant.SaveRequest, reported grant.SaveResult) grant.SaveResult {
	latest := reported
	if job := r.state.saves[c.ID]; job != nil {
		result := job.result.Load()
		if result == nil {
			return latest
		}
		latest = *result
	}
	if request.Number == 0 || latest.Completes(request) {
		return latest
	}
	switch {
	case c.Mounted:
		r.startSave(c, request)
	case r.problems.has(c.Target), r.problems.has(grant.WholeSet):
		delete(r.state.saves, c.ID)
		failure := grant.Failure{Code: grant.CodeSaveFailed, Message: "the workspace is not mounted at " + c.Target + ": see `node-mounts status`"}
		return grant.SaveResult{Number: request.Number, UID: request.UID, Failure: failure}
	}
	// If the mount is pending, the save follows it. If it was revoked, the final save is the result.
	return latest
}

// startSave saves a mounted workspace in the background.
func (r *reconciler) startSave(c delivery.Copy, request grant.SaveRequest) {
	job := &saveJob{}
	r.state.saves[c.ID] = job
	podUID := r.pod.UID
	ctx := r.jobs.lifetime
	log := r.log.With("target", c.Target, "request", request.Number)
	r.jobs.running.Go(func() {
		result := grant.SaveResult{Number: request.Number, UID: request.UID}
		err := panics.CatchAndLog(log, func() (err error) {
			result.Checkpoint, err = r.workspaceManager.Save(ctx, podUID, c.ID, request.Note)
			return err
		})
		if ctx.Err() != nil {
			return // the next agent repeats it
		}
		result.Failure = saveFailure(err)
		log.Info("a requested save has ended", "digest", result.Checkpoint.Digest, "code", result.Failure.Code)
		job.result.Store(&result)
		r.cfg.API.Enqueue(podUID)
	})
}

// saveFailure describes the error of a save, which may be nil.
func saveFailure(err error) grant.Failure {
	if err == nil {
		return grant.Failure{}
	}
	code, message := delivery.ExplainSave(err)
	return grant.Failure{Code: code, Message: message}
}
