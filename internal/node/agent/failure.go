package agent

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// failure describes the last failed attempt at a mount, and when to retry.
type failure struct {
	identity plan.Identity
	code     grant.Code
	message  string
	count    int       // consecutive failures
	since    time.Time // time of the first of them
	retryAt  time.Time
	// copyIsWritable is true if a dead copy could not be replaced, because its old mount has files open for writing.
	copyIsWritable bool
	// refusedSecret is the Secret that caused the failure, and pollSecretAt is when to check whether
	// it has changed. Both are zero if the failure had another cause.
	refusedSecret secret.Data
	pollSecretAt  time.Time
}

// nextAction returns when the failure next needs a reconcile.
func (f *failure) nextAction() time.Time {
	if !f.pollSecretAt.IsZero() && f.pollSecretAt.Before(f.retryAt) {
		return f.pollSecretAt
	}
	return f.retryAt
}

// waitsForStore reports whether the mount waits for the store itself, or for a workspace's lock in it.
func (f *failure) waitsForStore() bool {
	return f.code == grant.CodeWorkspaceInUse || f.code == grant.CodeStoreUnavailable
}

// recordFailure records that an attempt to mount m failed with err, and schedules the retry. Watch events do
// not shorten the backoff, because every status write causes one.
func (r *reconciler) recordFailure(m *mountState, res jobResult, err error) {
	now := r.cfg.Clock.Now()
	f := failure{identity: res.job.mount.Identity(), count: 1, since: now}
	last := m.failure
	if last != nil {
		f.count, f.since = last.count+1, last.since
	}
	f.code, f.message = delivery.Explain(err)
	f.copyIsWritable = errors.Is(err, delivery.ErrCopyWritable)
	f.retryAt = now.Add(delivery.Backoff(err, f.count))
	if f.code == grant.CodeSecretRefused && f.identity.Secret != "" {
		f.refusedSecret = res.secret
		f.pollSecretAt = now // it may have been fixed during the attempt
	}
	// A workspace that is in use is retried at short intervals, which would flood the log.
	repeatsWait := f.code == grant.CodeWorkspaceInUse && last != nil && last.message == f.message
	if !repeatsWait {
		r.log.Warn("grant failed", "target", m.target, "kind", f.identity.Kind, "code", f.code, "attempt", f.count, "error", err)
	}
	m.fail(f)
}

// clearUndesiredFailures forgets the failures of mounts that are no longer desired.
func (r *reconciler) clearUndesiredFailures() {
	for _, m := range r.state.mounts.withFailure() {
		if !containsMount(r.desired.Mounts, m.target, m.failure.identity) {
			m.clearFailure()
		}
	}
}

// pollRefusedSecrets ends the backoff of each mount whose refused Secret has changed, so that a
// user who has fixed the Secret does not have to wait.
func (r *reconciler) pollRefusedSecrets(ctx context.Context) {
	now := r.cfg.Clock.Now()
	for _, m := range r.state.mounts.withFailure() {
		f := m.failure
		pollIsDue := !f.pollSecretAt.IsZero() && !now.Before(f.pollSecretAt)
		if !pollIsDue || !m.inBackoff(now) {
			continue
		}
		f.pollSecretAt = now.Add(secret.PollInterval)
		data, err := r.cfg.Secrets.Read(ctx, r.state.secretRef(f.identity))
		if errors.Is(err, secret.ErrUnavailable) {
			continue // whether it has changed is unknown
		}
		if err != nil || !data.Equal(f.refusedSecret) {
			f.retryAt = now
		}
	}
}

// resetBackoffs makes every failed mount due for a retry.
func (s *podState) resetBackoffs() {
	for _, m := range s.mounts.withFailure() {
		m.failure.retryAt = time.Time{}
	}
}
