package checkout

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/datalayer/node-mounts/internal/panics"
)

// flightKey identifies requests that can share one flight.
type flightKey struct {
	url, revision string
	credential    string // digest of the credential, or "" for none
}

// flight is a job in progress that concurrent Get calls share, as in singleflight.
type flight struct {
	job       *job
	ticket    *ticket
	startedAt time.Time
	waiters   int // guarded by Store.mu
	cancel    context.CancelCauseFunc
	done      chan struct{}
	// result and err are set before done is closed. result is nil if the job failed or the checkout
	// was evicted immediately.
	result *published
	err    error
}

var errNoWaiters = errors.New("no caller is waiting for the checkout")

// Get returns the checkout of a commit, cloning it if necessary, and registers r.Consumer as using
// it until Release. Concurrent identical requests share one clone, which is cancelled when its last
// caller is. The error is an *Error or the cause of ctx.
func (s *Store) Get(ctx context.Context, r Request) (*Checkout, error) {
	repo, err := parseRemote(r.URL)
	if err != nil {
		return nil, err
	}
	if !fullSHA.MatchString(r.Revision) {
		return nil, newError(Invalid, "the revision is not a full commit id of 40 hex digits in lower case")
	}
	if r.Consumer == "" {
		return nil, newError(Invalid, "the request has no consumer")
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

// find acquires a cached checkout if the request may use it without contacting the server: the
// checkout is public, or the credential was verified within verificationTTL. Otherwise it returns
// nil.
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

// markVerified records that the server accepted the credential for the checkout.
func (s *Store) markVerified(key string, c *Credential) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.config.Now()
	if p := s.ready[key]; p != nil {
		maps.DeleteFunc(p.verifiedUntil, func(_ string, until time.Time) bool { return !now.Before(until) })
		p.verifiedUntil[c.digest(s.salt)] = now.Add(verificationTTL)
	}
}

// joinFlight adds the caller as a waiter to the flight for the request, starting one if necessary.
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
		// The content key omits the credential, because only the clone reveals whether the
		// repository is private. Requests with and without one are serialized together.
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

// awaitFlight waits until f finishes or ctx is done, and acquires the resulting checkout. It
// returns nil, nil if the checkout has been removed in the meantime.
func (s *Store) awaitFlight(ctx context.Context, f *flight, r Request) (*Checkout, error) {
	select {
	case <-f.done:
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slots.removeWaiter(f.ticket, r.Pod)
	if f.waiters--; f.waiters == 0 {
		f.cancel(errNoWaiters) // no effect if the flight has finished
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

// runFlight waits for a slot and runs the flight's job. Jobs for the same repository and commit
// never run concurrently, so a later one finds the checkout and at most has to verify its
// credential.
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

// attempt clones the job's commit, or verifies the job's credential if a private checkout already
// exists. It returns the checkout's key.
func (s *Store) attempt(ctx context.Context, j *job) (key string, err error) {
	if public := contentKey(j.remote, j.revision, false); s.isReady(public) {
		return public, nil
	}
	defer func() {
		if err := j.discard(); err != nil {
			s.config.Log.Error("failed to remove the job directory of a checkout", "dir", j.path, "error", err)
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

// cloneAndPublish clones the commit and adds it to the store.
func (j *job) cloneAndPublish(ctx context.Context) (key string, err error) {
	if err := j.clone(ctx); err != nil {
		return "", err
	}
	// If the server never requested the credential, the commit is public.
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
	j.bytes.Store(0) // counted through the record from now on
	return key, nil
}

func (s *Store) isReady(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ready[key] != nil
}
