package credentials

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"sync"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

const (
	// cacheTTL is the maximum age of a cached Secret before a request rereads it.
	cacheTTL = 5 * time.Second
	// expiryWindow is the time before a session's expiry during which the Secret is reread every
	// minReadInterval.
	expiryWindow = time.Minute
	// minReadInterval is the minimum time between reads that requests trigger.
	minReadInterval = time.Second
	// readWaitTimeout is how long a request waits for a read of the Secret.
	readWaitTimeout = 2 * time.Second
	// readTimeout is the timeout of one read.
	readTimeout = 10 * time.Second
)

// readResult is the outcome of a read that the API server responded to.
type readResult struct {
	data       secret.Data
	credential Credential
	refused    *secret.RefusedError // if set, credential is invalid
}

// registration ties one token to its Secret and caches the credential. A single goroutine (watch)
// reads the Secret, so reads never overlap.
type registration struct {
	tokenHash [sha256.Size]byte
	group     *group
	ref       secret.Ref
	parse     Parse // nil if the token has no Secret; then only tokenHash and group are set
	secrets   secret.Getter
	clock     clock.WithTicker
	notify    func(error)
	log       *slog.Logger

	refresh chan struct{} // capacity 1; signaled by a request that wants a new read
	done    <-chan struct{}

	mu           sync.Mutex    // guards the fields below
	readDone     chan struct{} // closed when the next read finishes
	readStarted  time.Time     // zero if no read is in progress
	readFinished time.Time     // zero before the first read finishes
	readFailed   bool          // the last read returned no result
	cached       *readResult   // nil before the first result
	stopped      bool
}

// refreshDue reports whether a request should trigger a new read. The caller holds reg.mu.
func (reg *registration) refreshDue(now time.Time) bool {
	ttl := cacheTTL
	// While reads fail, a session that is about to expire causes no more of them than any other.
	expiresSoon := !reg.readFailed && !reg.usable(now.Add(expiryWindow))
	if expiresSoon || !reg.usable(now) {
		ttl = minReadInterval
	}
	age := now.Sub(reg.readFinished) // negative if the clock was set back
	return age < 0 || age >= ttl
}

// usable reports whether the cached credential can be served at the time now. The caller holds reg.mu.
func (reg *registration) usable(now time.Time) bool {
	return reg.cached != nil && reg.cachedError(now) == nil
}

// cachedError returns why the cached result is unusable, or nil. The caller holds reg.mu, and
// reg.cached is not nil.
func (reg *registration) cachedError(now time.Time) error {
	if reg.cached.refused != nil {
		return reg.cached.refused
	}
	expiry := reg.cached.credential.Expiry()
	if !expiry.IsZero() && !now.Before(expiry) {
		return &ExpiredError{Secret: reg.ref.Name, At: expiry}
	}
	return nil
}

// errClosed is returned after the registration has been closed.
var errClosed = errors.New("closed")

// current returns the credential, after rereading the Secret if the cache is stale. It returns the
// errors of cachedError, secret.ErrUnavailable, errClosed or the context's error.
func (reg *registration) current(ctx context.Context) (*readResult, error) {
	if readDone, wait := reg.requestRead(); wait {
		timer := reg.clock.NewTimer(readWaitTimeout)
		defer timer.Stop()
		select {
		case <-readDone:
		case <-timer.C():
		case <-reg.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	switch {
	case reg.stopped:
		return nil, errClosed
	case reg.cached == nil:
		return nil, secret.ErrUnavailable
	}
	if err := reg.cachedError(reg.clock.Now()); err != nil {
		return nil, err
	}
	return reg.cached, nil
}

// requestRead asks watch to reread the Secret if the cache is stale. If wait is true, the caller should
// wait for readDone before it uses the cache.
func (reg *registration) requestRead() (readDone <-chan struct{}, wait bool) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	now := reg.clock.Now()
	if reg.stopped || !reg.refreshDue(now) {
		return nil, false
	}
	// If the read in progress is already slow, serve a usable cached credential without waiting.
	readIsSlow := !reg.readStarted.IsZero() && now.Sub(reg.readStarted) >= readWaitTimeout
	if readIsSlow && reg.usable(now) {
		return nil, false
	}
	select {
	case reg.refresh <- struct{}{}:
	default: // another request has asked already
	}
	return reg.readDone, true
}

// watch reads the Secret until ctx is canceled: immediately, on demand, and periodically. It calls
// notify whenever the result changes.
func (reg *registration) watch(ctx context.Context) {
	var notified bool
	var lastText string // of the last notification; users see it, so any change is reported
	for {
		reg.readSecret(ctx)
		state := reg.inspect()
		if state.stopped {
			return
		}
		text := errorText(state.err)
		changed := !notified || text != lastText
		if state.hasResult && changed {
			notified, lastText = true, text
			reg.notify(state.err)
		}
		if !reg.wait(ctx, state.nextRead) {
			return
		}
	}
}

// cacheState is what watch needs to know about a registration after a read.
type cacheState struct {
	stopped   bool
	hasResult bool
	err       error // why the result is unusable, or nil
	nextRead  time.Duration
}

// inspect returns the registration's current state.
func (reg *registration) inspect() cacheState {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if reg.cached == nil {
		return cacheState{stopped: reg.stopped, nextRead: cacheTTL} // retry soon until the first result
	}
	now := reg.clock.Now()
	state := cacheState{stopped: reg.stopped, hasResult: true, err: reg.cachedError(now), nextRead: secret.PollInterval}
	if state.err != nil {
		return state
	}
	if untilExpiry := reg.cached.credential.Expiry().Sub(now); untilExpiry > 0 {
		state.nextRead = min(state.nextRead, untilExpiry)
	}
	return state
}

// wait blocks until the next read is due. It returns false if ctx is canceled.
func (reg *registration) wait(ctx context.Context, next time.Duration) bool {
	timer := reg.clock.NewTimer(next)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-timer.C():
			return true
		case <-reg.refresh:
			reg.mu.Lock()
			due := reg.refreshDue(reg.clock.Now())
			reg.mu.Unlock()
			if due {
				return true
			}
		}
	}
}

// readSecret reads the Secret once and updates the cache.
func (reg *registration) readSecret(ctx context.Context) {
	reg.mu.Lock()
	reg.readStarted = reg.clock.Now()
	reg.mu.Unlock()
	timed, cancel := context.WithTimeout(ctx, readTimeout)
	found := &readResult{}
	err := panics.CatchAndLog(reg.log, func() error {
		data, err := reg.secrets.Read(timed, reg.ref)
		if err != nil {
			return err
		}
		found.data = data
		found.credential, err = reg.parse(data, reg.ref.Name)
		return err
	}, "secret", reg.ref.Name)
	cancel()
	if refused, ok := errors.AsType[*secret.RefusedError](err); ok { // that is a result, and not a failed read
		found.refused = refused
		err = nil
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.readFailed = err != nil
	if !reg.readFailed {
		reg.cached = found
	}
	reg.readStarted = time.Time{}
	reg.readFinished = reg.clock.Now()
	close(reg.readDone)
	reg.readDone = make(chan struct{})
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
