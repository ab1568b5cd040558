package checkout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/node/cache"
)

// Get returns the checkout of a commit, cloning it if necessary, and registers r.Consumer as using
// it until Release. Concurrent identical requests share one clone, which is cancelled when its last
// caller is. The error is an *Error or the cause of ctx.
func (s *Store) Get(ctx context.Context, r Request) (*Checkout, error) {
	want, err := s.parseRequest(r)
	if err != nil {
		return nil, err
	}
	for {
		if found := s.find(want, r); found != nil {
			return found, nil
		}
		flight, leave, err := s.join(want, r)
		if err != nil {
			return nil, &Error{Class: Failed, Message: err.Error(), Err: err}
		}
		key, dir, err := flight.Wait(ctx, r.Consumer)
		leave()
		switch {
		case isLimitOfOtherPod(err, r.Pod): // that has ended the shared clone, so start over
		case errors.Is(err, cache.ErrClosed):
			return nil, &Error{Class: Failed, Message: err.Error(), Err: err}
		case err != nil:
			return nil, err
		case dir != "":
			return &Checkout{Path: dir, Key: key}, nil
		}
	}
}

// isLimitOfOtherPod reports whether err means that a Pod other than pod has reached its limit.
func isLimitOfOtherPod(err error, pod string) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.pod != "" && e.pod != pod
}

// parseRequest validates a request, and returns the content that it asks for.
func (s *Store) parseRequest(r Request) (content, error) {
	repo, err := parseRemote(r.URL)
	switch {
	case err != nil:
		return content{}, err
	case !fullSHA.MatchString(r.Revision):
		return content{}, newError(Invalid, "the revision is not a full commit id of 40 hex digits in lower case")
	case r.Consumer == "":
		return content{}, newError(Invalid, "the request has no consumer")
	}
	owner := *cmp.Or(r.Owner, &s.config.Owner)
	depth := 1
	if r.Writable {
		depth = cmp.Or(r.Depth, fullDepth)
	}
	if err := validateOwner(owner, s.config.User); err != nil {
		return content{}, err
	}
	if err := r.Credential.validate(repo.transport); err != nil {
		return content{}, err
	}
	return content{remote: repo, revision: r.Revision, owner: owner, writable: r.Writable, depth: depth, fetchesLFS: !r.Writable && !r.LFSPointers}, nil
}

// find acquires a cached checkout if the request may use it without contacting the server: the
// checkout is public, or the credential was verified within verificationTTL. Otherwise it returns
// nil.
func (s *Store) find(want content, r Request) *Checkout {
	if r.AskHost {
		return nil
	}
	if found := s.Acquire(want.keyIfPublic(), r.Consumer); found != nil {
		return found
	}
	if private := want.keyIfPrivate(); r.Credential != nil && s.isVerified(private, r.Credential) {
		return s.Acquire(private, r.Consumer)
	}
	return nil
}

func (s *Store) isVerified(key string, c *Credential) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.config.Now().Before(s.verifiedUntil[verification{key, c.digest(s.salt)}])
}

// markVerified records that the server accepted the credential for the checkout.
func (s *Store) markVerified(key string, c *Credential) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.config.Now()
	maps.DeleteFunc(s.verifiedUntil, func(_ verification, until time.Time) bool { return !now.Before(until) })
	s.verifiedUntil[verification{key, c.digest(s.salt)}] = now.Add(verificationTTL)
}

// join adds the caller to the flight for the request, starting a job if there is none, and tells the
// scheduler that the Pod waits for that job until leave is called.
func (s *Store) join(want content, r Request) (flight *cache.Flight, leave func(), err error) {
	// Only requests with the same credential may share a result.
	id := fmt.Sprint(want.keyIfPublic(), r.Credential.digest(s.salt), r.AskHost)
	s.mu.Lock()
	defer s.mu.Unlock()
	started := false
	flight, err = s.cache.Join(id, func() cache.Work {
		started = true
		return s.newJobLocked(id, want, r)
	})
	j := s.jobs[id]
	if err != nil || j == nil { // without a job, the flight is about to finish
		return flight, func() {}, err
	}
	if !started {
		s.slots.addWaiter(j.ticket, r.Pod)
	}
	return flight, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.slots.removeWaiter(j.ticket, r.Pod)
	}, nil
}

// newJobLocked queues a job and returns the function that runs it. The caller must hold s.mu.
func (s *Store) newJobLocked(id string, want content, r Request) cache.Work {
	j := &job{
		store: s, content: want, credential: r.Credential, asksHost: r.AskHost, pod: r.Pod, space: s.config.Disk.NewAllocation(r.Pod),
		// Only the clone reveals whether the repository is private, so requests with and without a
		// credential are serialized together.
		ticket: s.slots.enqueue(want.remote.host, want.keyIfPublic(), r.Pod),
	}
	j.setPhase(PhaseWaiting)
	s.jobs[id] = j
	s.workers.Add(1)
	return func(ctx context.Context, flight *cache.Flight) (string, error) {
		defer s.workers.Done()
		defer s.finishJob(id, j)
		key, err := s.runJob(ctx, j, flight)
		return key, j.suggestDepth(err)
	}
}

// suggestDepth adds advice to an error that the commit's history may have caused.
func (j *job) suggestDepth(err error) error {
	e, ok := errors.AsType[*Error](err)
	if !ok || j.depth == 1 {
		return err
	}
	mayBeDueToHistory := e.Class == TooLarge || e.Class == Timeout || strings.Contains(e.Detail, "fsck error")
	if !mayBeDueToHistory {
		return err
	}
	advised := *e
	advised.Message += "; a copy includes the commit's history, unless the grant limits it with depth"
	return &advised
}

func (s *Store) finishJob(id string, j *job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.jobs[id] == j { // a cancelled job may have been replaced
		delete(s.jobs, id)
	}
	s.slots.release(j.ticket)
}

// runJob waits for a slot and runs the job. Jobs for the same content never run concurrently, so a
// later one finds the checkout and at most has to verify its credential.
func (s *Store) runJob(ctx context.Context, j *job, flight *cache.Flight) (key string, err error) {
	ctx, stop := context.WithTimeoutCause(ctx, s.config.Limits.Timeout,
		newError(Timeout, "the checkout was not complete within "+s.config.Limits.Timeout.String()))
	defer stop()
	select {
	case <-j.ticket.started:
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
	for _, backoff := range []time.Duration{0, 100 * time.Millisecond, time.Second} {
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
		key, err = s.attempt(ctx, j, flight)
		// Writers take the first failure as final, so a dropped connection must not cause one.
		if ClassOf(err) != Unreachable || timedOut(err) {
			break
		}
	}
	if ClassOf(err) != DiskFull {
		return key, err
	}
	freed := s.cache.Evict(ctx, 0)
	if freed == 0 {
		return key, err
	}
	return s.attempt(ctx, j, flight)
}

// timedOut reports whether git gave up on a server that did not respond, which a retry would only wait for again.
// git exits with the same status for all failures, so only its output shows that.
func timedOut(err error) bool {
	text := strings.ToLower(err.Error())
	return slices.ContainsFunc([]string{"timed out", "timeout", "too slow"}, func(phrase string) bool { return strings.Contains(text, phrase) })
}

// attempt clones the job's commit, or verifies the job's credential if a checkout already exists.
// It returns the checkout's key.
func (s *Store) attempt(ctx context.Context, j *job, flight *cache.Flight) (key string, err error) {
	isPublic := s.cache.Has(j.keyIfPublic())
	if isPublic && !j.asksHost {
		return j.keyIfPublic(), nil
	}
	defer j.discard()
	if err := j.prepare(ctx); err != nil {
		return "", err
	}
	switch {
	case isPublic:
		key = j.keyIfPublic()
		err = j.verifyCredential(ctx)
	case j.credential != nil && s.cache.Has(j.keyIfPrivate()):
		key = j.keyIfPrivate()
		if err = j.verifyCredential(ctx); err == nil {
			err = j.verifyLFS(ctx, key)
		}
	default:
		key, err = j.cloneAndPublish(ctx, flight)
	}
	if err != nil {
		return "", err
	}
	if j.credentialUsed.Load() {
		s.markVerified(key, j.credential)
	}
	return key, nil
}

// cloneAndPublish clones the commit into the cache, and returns its key there.
func (j *job) cloneAndPublish(ctx context.Context, flight *cache.Flight) (key string, err error) {
	if err := j.clone(ctx); err != nil {
		return "", err
	}
	// If the server never requested the credential, the commit is public.
	key = j.keyIfPublic()
	if j.credentialUsed.Load() {
		key = j.keyIfPrivate()
	}
	return key, j.publish(flight, key)
}

// Progress returns the phase of a clone of this commit, and its bytes on disk so far. It prefers one that is running.
func (s *Store) Progress(revision string) (phase string, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.jobs {
		foundRunning := phase != "" && phase != PhaseWaiting
		if j.revision == revision && !foundRunning {
			phase = *j.phase.Load()
			bytes = j.bytes.Load()
		}
	}
	return phase, bytes
}
