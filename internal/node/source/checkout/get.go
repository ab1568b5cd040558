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
	job     *job
	turn    *turn
	began   time.Time
	waiting int // the store's lock guards it
	cancel  context.CancelCauseFunc
	done    chan struct{}
	// Set before done is closed. made is nil where it was removed at once.
	made *published
	err  error
}

var errNobodyWaits = errors.New("nobody waits for the checkout any more")

// Get returns the checkout of a commit, and makes it where there is none. Callers
// that ask for the same at the same time wait for the same clone; when the last of
// them gives up, it ends. The error is *Error, or that of ctx.
func (s *Store) Get(ctx context.Context, r Request) (*Checkout, error) {
	where, err := parseRemote(r.URL)
	if err != nil {
		return nil, err
	}
	if !fullSHA.MatchString(r.Revision) {
		return nil, fail(Invalid, "the revision is not a full commit id of 40 hex digits in lower case")
	}
	if r.Use == "" {
		return nil, fail(Invalid, "the request does not say who uses the checkout")
	}
	if err := r.Credential.usable(where.transport); err != nil {
		return nil, err
	}
	for {
		if found := s.find(where, r); found != nil {
			return found, nil
		}
		f, err := s.join(where, r)
		if err != nil {
			return nil, err
		}
		if found, err := s.await(ctx, f, r); found != nil || err != nil {
			return found, err
		}
	}
}

// find claims a checkout that is there and that this request may have without
// asking the server.
func (s *Store) find(where remote, r Request) *Checkout {
	s.mu.Lock()
	defer s.mu.Unlock()
	if found := s.claim(contentKey(where, r.Revision, false), r.Use); found != nil {
		return found
	}
	private := s.ready[contentKey(where, r.Revision, true)]
	if r.Credential == nil || private == nil || !s.config.Now().Before(private.proofs[r.Credential.digest(s.salt)]) {
		return nil
	}
	return s.claim(private.key, r.Use)
}

// proved notes that the server has accepted a credential for a checkout.
func (s *Store) proved(key string, c *Credential) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.config.Now()
	if p := s.ready[key]; p != nil {
		maps.DeleteFunc(p.proofs, func(_ string, until time.Time) bool { return !now.Before(until) })
		p.proofs[c.digest(s.salt)] = now.Add(proofLife)
	}
}

// join takes part in the flight for a request, or starts it.
func (s *Store) join(where remote, r Request) (*flight, error) {
	key := flightKey{where.url, r.Revision, r.Credential.digest(s.salt)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.flights[key]; f != nil && f.waiting > 0 {
		f.waiting++
		s.slots.join(f.turn, r.Pod)
		return f, nil
	}
	if s.ctx.Err() != nil {
		return nil, fail(Failed, "the agent is stopping")
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	f := &flight{
		job: &job{store: s, remote: where, revision: r.Revision, credential: r.Credential, order: s.begun},
		// Whether the content is private, only the work tells: requests with credentials
		// and without are one work.
		turn:  s.slots.enter(where.host, where.url+" "+r.Revision, r.Pod),
		began: s.config.Now(), waiting: 1, cancel: cancel, done: make(chan struct{}),
	}
	s.begun++
	f.job.enter(PhaseWaiting)
	s.flights[key] = f
	s.working.Go(func() {
		ctx, stop := context.WithTimeoutCause(ctx, s.config.Limits.Timeout,
			fail(Timeout, "the checkout was not complete within "+s.config.Limits.Timeout.String()))
		defer stop()
		var made string
		err := panics.Guard(s.config.Log, func() (err error) {
			made, err = s.fly(ctx, f)
			return err
		})
		cancel(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		if f.made, f.err = s.ready[made], err; f.made != nil {
			f.made.awaited += f.waiting
		}
		if s.flights[key] == f {
			delete(s.flights, key)
		}
		s.slots.leave(f.turn)
		close(f.done)
	})
	return f, nil
}

// await waits for a flight as long as its caller does, and claims what it has made;
// nil when that is not there any more.
func (s *Store) await(ctx context.Context, f *flight, r Request) (*Checkout, error) {
	select {
	case <-f.done:
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slots.part(f.turn, r.Pod)
	if f.waiting--; f.waiting == 0 {
		f.cancel(errNobodyWaits) // too late for a flight that has ended
	}
	select {
	case <-f.done:
	default:
		return nil, context.Cause(ctx)
	}
	if f.made == nil {
		return nil, f.err
	}
	f.made.awaited--
	return s.claim(f.made.key, r.Use), nil
}

// fly does the work of one flight when its turn has come. Work on one commit of one
// repository is done once at a time: who comes second finds it there, and has to prove
// no more than its credential.
func (s *Store) fly(ctx context.Context, f *flight) (key string, err error) {
	select {
	case <-f.turn.begun:
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
	key, err = s.attempt(ctx, f.job)
	if ClassOf(err) == DiskFull && s.dropIdle(ctx, 0) > 0 {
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
		err = j.prove(ctx)
	} else {
		key, err = j.make(ctx)
	}
	if err != nil {
		return "", err
	}
	if j.used.Load() {
		s.proved(key, j.credential)
	}
	return key, nil
}

// make clones the commit and publishes it.
func (j *job) make(ctx context.Context) (key string, err error) {
	if err := j.clone(ctx); err != nil {
		return "", err
	}
	// A server that never asked for the credential shows this to anybody.
	private := j.used.Load()
	key = contentKey(j.remote, j.revision, private)
	r, err := j.publish(key, private)
	if err != nil {
		return "", err
	}
	s := j.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready[key] = &published{key: key, record: *r, idle: s.config.Now(), proofs: map[string]time.Time{}}
	j.bytes.Store(0) // counted by its record from now on
	return key, nil
}

func (s *Store) isReady(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ready[key] != nil
}
