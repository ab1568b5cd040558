package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const (
	// cutOffTimeout limits how long a tenant can delay its reconcile by writing. The next reconcile tries again.
	cutOffTimeout = 5 * time.Second
	// maxCutOffWait is how long the status is withheld for those attempts, because clients take HELD for the result.
	maxCutOffWait = time.Minute
)

// runsInGVisor reports whether the last search for the Pod's processes has found one of gVisor.
func (r *reconciler) runsInGVisor() bool {
	processes := r.cfg.Processes.ListCached(r.state.ref.UID)
	return slices.ContainsFunc(processes, func(p procs.Process) bool { return p.Gofer })
}

// canCutOff reports whether the agent ends the use of this mount by force, instead of waiting for that. gVisor keeps files
// open that no process uses, and the node cannot tell those from the others. See
// docs/design/mounts.md#cutting-off-a-copy-under-gvisor.
//
// An open directory of a copy's base stays readable. So a base that others can change, such as a shared folder, is excluded.
func (r *reconciler) canCutOff(e journal.Entry) bool {
	kind, _ := e.Identity.Kind.Info()
	hasFixedBase := kind.Snapshots
	return e.Copy != "" && hasFixedBase && r.runsInGVisor()
}

// needsCutOffToRecover reports whether m is a dead copy whose replacement waits for files that gVisor may never close.
func (r *reconciler) needsCutOffToRecover(m *mountState) bool {
	waitsForFiles := m.isDead() && m.failure != nil && m.failure.copyIsWritable
	return waitsForFiles && r.canCutOff(m.entry)
}

// cutOffRevoked cuts off the held copies that the Pod will not get back as they were. A failure goes into the held mounts'
// reasons.
func (r *reconciler) cutOffRevoked(ctx context.Context, retention delivery.Retention, copies []delivery.Copy) {
	if retention.Desired == nil && !retention.PodEnded {
		return // it does not say what the Pod gets back
	}
	ctx, cancel := context.WithTimeout(ctx, cutOffTimeout)
	defer cancel()
	var failingSince time.Time
	for _, c := range copies {
		mustEnd := func(h journal.Held) bool {
			return h.Entry.Copy == c.ID && r.mustNotContinue(h, c, retention) && r.canCutOff(h.Entry)
		}
		if c.Mounted || !slices.ContainsFunc(accessible(r.state.held.mounts), mustEnd) {
			continue
		}
		err := r.cutOff(ctx, c.ID)
		if err == nil {
			continue
		}
		failingSince = cmp.Or(r.state.held.cutOffFailingSince, r.cfg.Clock.Now())
		if errors.Is(err, delivery.ErrCutOffDelayed) && r.cfg.Clock.Since(failingSince) < maxCutOffWait {
			r.awaitsCutOff = true
		} else {
			r.emitWarning(ReasonHeld, fmt.Sprintf("%s was revoked, but %v", c.Target, err))
		}
	}
	r.state.held.cutOffFailingSince = failingSince
}

// mustNotContinue reports whether the held mount h of the copy c has been withdrawn, or is in the way of its successor.
// Otherwise its entry has only been edited, as for a larger size, and the Pod's processes keep their files.
func (r *reconciler) mustNotContinue(h journal.Held, c delivery.Copy, retention delivery.Retention) bool {
	if retention.PodEnded || retention.Revokes(c.Key) || slices.Contains(retention.Discards, c.Discard()) {
		return true
	}
	refusal, _ := errors.AsType[*grant.Refusal](c.Err)
	isSuperseded := refusal != nil && refusal.Code == grant.CodeSuperseded
	hasLostBase := r.mounter(h.Entry.Identity).Status(r.state.attachment(h.Entry)).NeedsRemount()
	hasOtherPermissions := func(want plan.Mount) bool { return want.CopyKey() == c.Key && permissionsDiffer(h, want) }
	return isSuperseded || hasLostBase || slices.ContainsFunc(retention.Desired.Mounts, hasOtherPermissions)
}

// cutOff makes the held mounts of a copy fail, and reports them as revoked. The Pod must have no other mount of the copy, nor
// a job that creates one. The error is fit for the Pod's status.
func (r *reconciler) cutOff(ctx context.Context, copyID string) error {
	var mounts []*journal.Held
	for i, h := range r.state.held.mounts {
		if h.Entry.Copy == copyID && !h.CutOff {
			mounts = append(mounts, &r.state.held.mounts[i])
		}
	}
	if len(mounts) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cutOffTimeout)
	defer cancel()
	if err := r.cfg.Mounters.CutOff(ctx, r.state.ref.UID, copyID); err != nil {
		err = fmt.Errorf("gVisor still uses it, and %w", err)
		for _, h := range mounts {
			h.Reason = err.Error()
		}
		return err
	}
	for _, h := range mounts {
		h.CutOff = true
		r.reportRevoked(h.Target)
		r.audit(audit.Unmount, h.Entry, "")
	}
	r.tryWriteJournal()
	return nil
}
