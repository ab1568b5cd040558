package checkout

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/datalayer/node-mounts/internal/panics"
)

// flightKey is what two requests share when they can share the work.
type flightKey struct {
	url, revision string
	credential    string // its digest; empty: none
}

// flight is work that callers wait for.
type flight struct {
	job       *job
	ticket    *ticket
	startedAt time.Time
	waiters   int // the store's lock guards it
	cancel    context.CancelCauseFunc
	done      chan struct{}
	// Set before done is closed. made is nil where it was removed at once.
	result *published
	err    error
}

var errNoWaiters = errors.New("nobody waits for the checkout any more")

// Get returns the checkout of a commit, and makes it where there is none. Callers
// that ask for the same at the same time wait for the same clone; when the last of
// them gives up, it ends. The error is *Error, or that of ctx.
func (s *Store) Get(ctx context.Context, r Request) (*Checkout, error) {
	repo, err := parseRemote(r.URL)
	if err != nil {
		return nil, err
	}
	if !fullSHA.MatchString(r.Revision) {
		return nil, newError(Invalid, "the revision is not a full commit id of 40 hex digits in lower case")
	}
	if r.Consumer == "" {
		return nil, newError(Invalid, "the request does not say who uses the checkout")
	}
	if err := r.Credential.validate(repo.transport); err != nil {
		return nil, err
	}
	for {
		if found := s.find(repo, r); found != nil {
			return found, nil
		}
		f, err := s.joinFlight(repo, r)
		if err != nil {
			return nil, err
		}
		if found, err := s.awaitFlight(ctx, f, r); found != nil || err != nil {
			return found, err
		}
	}
}

// find claims a checkout that is there and that this request may have without
// asking the server.
func (s *Store) find(repo remote, r Request) *Checkout {
	s.mu.Lock()
	defer s.mu.Unlock()
	if found := s.acquireLocked(contentKey(repo, r.Revision, false), r.Consumer); found != nil {
		return found
	}
	private := s.ready[contentKey(repo, r.Revision, true)]
	if r.Credential == nil || private == nil || !s.config.Now().Before(private.verifiedUntil[r.Credential.digest(s.salt)]) {
		return nil
	}
	return s.acquireLocked(private.key, r.Consumer)
}

// markVerified notes that the server has accepted a credential for a checkout.
func (s *Store) markVerified(key string, c *Credential) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.config.Now()
	if p := s.ready[key]; p != nil {
		maps.DeleteFunc(p.verifiedUntil, func(_ string, until time.Time) bool { return !now.Before(until) })
		p.verifiedUntil[c.digest(s.salt)] = now.Add(verificationTTL)
	}
}

// joinFlight takes part in the flight for a request, or starts it.
func (s *Store) joinFlight(repo remote, r Request) (*flight, error) {
	key := flightKey{repo.url, r.Revision, r.Credential.digest(s.salt)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.flights[key]; f != nil && f.waiters > 0 {
		f.waiters++
		s.slots.addWaiter(f.ticket, r.Pod)
		return f, nil
	}
	if s.ctx.Err() != nil {
		return nil, newError(Failed, "the agent is stopping")
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	f := &flight{
		job: &job{store: s, remote: repo, revision: r.Revision, credential: r.Credential, order: s.flightCount},
		// Whether the content is private, only the work tells: requests with credentials
		// and without are one work.
		ticket:    s.slots.enqueue(repo.host, repo.url+" "+r.Revision, r.Pod),
		startedAt: s.config.Now(), waiters: 1, cancel: cancel, done: make(chan struct{}),
	}
	s.flightCount++
	f.job.setPhase(PhaseWaiting)
	s.flights[key] = f
	s.workers.Go(func() {
		ctx, stop := context.WithTimeoutCause(ctx, s.config.Limits.Timeout,
			newError(Timeout, "the checkout was not complete within "+s.config.Limits.Timeout.String()))
		defer stop()
		var resultKey string
		err := panics.CatchAndLog(s.config.Log, func() (err error) {
			resultKey, err = s.runFlight(ctx, f)
			return err
		})
		cancel(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		if f.result, f.err = s.ready[resultKey], err; f.result != nil {
			f.result.waiters += f.waiters
		}
		if s.flights[key] == f {
			delete(s.flights, key)
		}
		s.slots.release(f.ticket)
		close(f.done)
	})
	return f, nil
}

// awaitFlight waits for a flight as long as its caller does, and claims what it has made;
// nil when that is not there any more.
func (s *Store) awaitFlight(ctx context.Context, f *flight, r Request) (*Checkout, error) {
	select {
	case <-f.done:
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slots.removeWaiter(f.ticket, r.Pod)
	if f.waiters--; f.waiters == 0 {
		f.cancel(errNoWaiters) // too late for a flight that has ended
	}
	select {
	case <-f.done:
	default:
		return nil, context.Cause(ctx)
	}
	if f.result == nil {
		return nil, f.err
	}
	f.result.waiters--
	return s.acquireLocked(f.result.key, r.Consumer), nil
}

// runFlight does the work of one flight when its turn has come. Work on one commit of one
// repository is done once at a time: who comes second finds it there, and has to prove
// no more than its credential.
func (s *Store) runFlight(ctx context.Context, f *flight) (key string, err error) {
	select {
	case <-f.ticket.started:
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
	key, err = s.attempt(ctx, f.job)
	if ClassOf(err) == DiskFull && s.evictIdle(ctx, 0) > 0 {
		return s.attempt(ctx, f.job)
	}
	return key, err
}

// attempt brings about the checkout that a job is for, and returns its key.
func (s *Store) attempt(ctx context.Context, j *job) (key string, err error) {
	if public := contentKey(j.remote, j.revision, false); s.isReady(public) {
		return public, nil
	}
	defer func() {
		if err := j.discard(); err != nil {
			s.config.Log.Error("the folder of a checkout cannot be removed", "folder", j.path, "error", err)
		}
	}()
	if err := j.prepare(ctx); err != nil {
		return "", err
	}
	key = contentKey(j.remote, j.revision, true)
	if j.credential != nil && s.isReady(key) {
		err = j.verifyCredential(ctx)
	} else {
		key, err = j.cloneAndPublish(ctx)
	}
	if err != nil {
		return "", err
	}
	if j.credentialUsed.Load() {
		s.markVerified(key, j.credential)
	}
	return key, nil
}

// cloneAndPublish clones the commit and publishes it.
func (j *job) cloneAndPublish(ctx context.Context) (key string, err error) {
	if err := j.clone(ctx); err != nil {
		return "", err
	}
	// A server that never asked for the credential shows this to anybody.
	private := j.credentialUsed.Load()
	key = contentKey(j.remote, j.revision, private)
	r, err := j.publish(key, private)
	if err != nil {
		return "", err
	}
	s := j.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready[key] = &published{key: key, record: *r, idleSince: s.config.Now(), verifiedUntil: map[string]time.Time{}}
	j.bytes.Store(0) // counted by its record from now on
	return key, nil
}

func (s *Store) isReady(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ready[key] != nil
}
