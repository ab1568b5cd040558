package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/secret"
)

// outcome gathers what a pass found, by target or "*".
type outcome map[string]grant.Refusal

func (o outcome) add(key string, code grant.Code, message string) {
	if _, taken := o[key]; !taken {
		o[key] = grant.Refusal{Key: key, Code: code, Message: message}
	}
}

// status is the answer to a set: what stands and what failed. hidden are
// standing targets that the Pod does not see.
func status(hash string, j *journal.Pod, failed outcome, hidden map[string]bool) grant.Status {
	st := grant.Status{Hash: hash, Mounted: []string{}, Failed: map[string]grant.Code{}, Messages: map[string]string{}}
	for _, e := range j.Mounts {
		if e.State == journal.Mounted && !hidden[e.Target] {
			st.Mounted = append(st.Mounted, e.Target)
			if e.Record != nil && e.Record.Note != "" {
				st.Messages[e.Target] = e.Record.Note
			}
		}
	}
	slices.Sort(st.Mounted)
	made := len(st.Mounted) > 0
	for key, r := range failed {
		st.Failed[key] = r.Code
		st.Messages[key] = r.Message
		// A mount that was made and then revoked is no failure to mount.
		made = made || r.Code == grant.CodeHeld
	}
	_, whole := st.Failed[grant.WholeSet]
	switch {
	case len(st.Failed) == 0:
		st.State = grant.StateReady
	case whole || !made:
		st.State = grant.StateFailed
	default:
		st.State = grant.StateDegraded
	}
	return st
}

// reply writes the status where it differs from the one the Pod has.
func (p *pass) reply(ctx context.Context, st grant.Status) error {
	p.show(phaseServed, new(st))
	old, reported := statusFor(p.pod.Ready, st.Hash)
	if len(st.Mounted) > 0 {
		st.Containers = p.pod.Containers
		// While no container runs, an outlived status must stay so: the node may be shutting down.
		if reported && old.Containers != nil && (!old.IsStale(st.Containers) || slices.Contains(st.Containers, grant.NoContainer)) {
			st.Containers = old.Containers
		}
	}
	value := st.Encode()
	if p.pod.Ready != nil && *p.pod.Ready == value {
		return nil
	}
	err := p.API.WriteStatus(ctx, p.pod, &value)
	switch {
	case errors.Is(err, ErrPodNotFound):
		// The next event says so too; there is nobody left to answer.
		return nil
	case err != nil:
		return err
	}
	p.answeredIn = p.pod.ResourceVersion
	if old.Containers = st.Containers; reported && old.Encode() == value { // only a container has restarted
		return nil
	}
	p.tell(st)
	for _, code := range st.Failed {
		p.Metrics.Failed(code)
	}
	if st.State == grant.StateReady && !p.counted {
		p.Metrics.Ready(p.Clock.Since(p.since))
	}
	p.Log.Info("answered", "pod", p.j.Ref(), "hash", st.Hash, "state", st.State, "mounted", len(st.Mounted), "failed", st.Failed)
	return nil
}

// noteRequest notes since when the Pod asks for what it does. A set is asked for anew by
// whoever changes it, and by whoever removes the answer to it or puts that of another
// in its place. An answer that is not there yet is not asked for again by each of the
// Pod's versions that lack it, nor is one that the watch has not brought back.
// It reports whether the request is new to this agent.
func (s *podState) noteRequest(p plan.Pod, now time.Time) (isNew bool) {
	st, answered := statusFor(p.Ready, grant.Decode(*p.Grant).Hash)
	again := !answered && s.answeredIn != "" && s.answeredIn != p.ResourceVersion
	if isNew = s.since.IsZero() || s.asked != *p.Grant || again; isNew {
		// Nobody knows any more since when an answer was waited for that is there.
		s.asked, s.since, s.answeredIn, s.counted = *p.Grant, now, "", answered
	}
	if answered {
		s.answeredIn, s.counted = p.ResourceVersion, s.counted || st.State == grant.StateReady
	}
	return isNew
}

// statusFor decodes the ready annotation, and reports whether it is a status for this hash.
func statusFor(ready *string, hash string) (st grant.Status, ok bool) {
	if ready == nil {
		return st, false
	}
	st, err := grant.DecodeStatus(*ready)
	return st, err == nil && st.Hash == hash
}

// retract removes the Pod's status.
func (p *pass) retract(ctx context.Context) error {
	if p.pod.Ready == nil {
		return nil
	}
	if err := p.API.WriteStatus(ctx, p.pod, nil); err != nil && !errors.Is(err, ErrPodNotFound) {
		return err
	}
	return nil
}

// What /gateway calls the state of a Pod.
const (
	phaseServed      = "served"
	phaseWaiting     = "waiting"
	phaseTerminating = "terminating"
	phaseReleasing   = "releasing"
)

// failure is a grant that failed, and when it is tried again.
type failure struct {
	identity plan.Identity
	code     grant.Code
	message  string
	count    int
	since    time.Time // of the first failure in a row
	retryAt  time.Time
	// tried is the Secret that was refused, and rereadAt when it is read again to see
	// whether it is still that one; zero where a Secret was not the reason.
	tried    secret.Data
	rereadAt time.Time
}

// Backoff of one failing grant. Events do not shorten it: each answer that is
// written causes one.
const (
	firstRetry = 500 * time.Millisecond
	lastRetry  = 30 * time.Second
)

// fail remembers that a grant could not be mounted. A dead mount whose storage is still the
// same waits for that, and not for another try.
func (p *pass) fail(m result, err error) {
	if errors.Is(err, delivery.ErrSameStorage) {
		return
	}
	target, now := m.grant.Target(), p.Clock.Now()
	f := failure{identity: m.grant.Identity(), count: 1, since: now}
	if last, failed := p.failures[target]; failed {
		f.count, f.since = last.count+1, last.since
	}
	f.code, f.message = delivery.Explain(err)
	pause := delivery.Backoff(err, f.count)
	if pause == 0 {
		pause = min(firstRetry<<min(f.count-1, 10), lastRetry)
	}
	f.retryAt = now.Add(pause)
	if f.code == grant.CodeSecretRefused && f.identity.Secret != "" {
		f.tried, f.rereadAt = m.with, now // it may have been put right during the try
	}
	p.failures[target] = f
	p.Log.Warn("grant failed", "pod", p.j.Ref(), "target", target, "kind", m.grant.Kind(), "code", f.code, "try", f.count, "error", err)
}

// next is when there is something to do about a failed grant.
func (f failure) next() time.Time {
	if !f.rereadAt.IsZero() && f.rereadAt.Before(f.retryAt) {
		return f.rereadAt
	}
	return f.retryAt
}

// Secrets reads the Secrets that grants name. *secret.Reader is one.
type Secrets interface {
	Read(ctx context.Context, ref secret.Ref, keys ...string) (secret.Data, error)
}

// rereadSecrets makes grants due that failed for their Secret, when that is another one
// by now: whoever has put it right does not wait for the end of a pause.
func (p *pass) rereadSecrets(ctx context.Context) {
	now := p.Clock.Now()
	for target, f := range p.failures {
		if f.rereadAt.IsZero() || now.Before(f.rereadAt) || !now.Before(f.retryAt) {
			continue
		}
		f.rereadAt = now.Add(secret.PollInterval)
		data, err := p.Secrets.Read(ctx, secretOf(&p.j, f.identity))
		if !errors.Is(err, secret.ErrUnavailable) && (err != nil || !data.Equal(f.tried)) {
			f.retryAt = now
		}
		p.failures[target] = f
	}
}
