package credentials

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"sync"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/internal/panics"
	"github.com/datalayer/node-mounts/internal/secret"
)

// How old a copy of a Secret may be when it is served, and how soon it is read again.
const (
	cacheTTL = 5 * time.Second
	// expiryWindow is how long before its end a session is looked for in the Secret as
	// often as is allowed.
	expiryWindow = time.Minute
	// minReadInterval is the shortest time from one reading to the next, however many ask.
	minReadInterval = time.Second
	// readWaitTimeout is how long a request waits for a reading.
	readWaitTimeout = 2 * time.Second
	// readTimeout bounds one reading.
	readTimeout = 10 * time.Second
)

// readResult is what a Secret was found to hold.
type readResult struct {
	credential Credential
	refused    *secret.RefusedError // instead of a credential
}

// registration is one token and its Secret. A goroutine of its own reads the Secret, so
// that there is one reading at a time.
type registration struct {
	tokenHash [sha256.Size]byte // its hash
	ref       secret.Ref
	parse     Parse
	secrets   Secrets
	clock     clock.WithTicker
	notify    func(error)
	log       *slog.Logger

	refresh chan struct{} // with room for one: somebody waits
	done    <-chan struct{}

	mu           sync.Mutex
	readDone     chan struct{} // closed at the end of the next reading
	readStarted  time.Time     // of the reading that is under way, else zero
	readFinished time.Time     // of the last one, zero where there was none
	readFailed   bool          // the last one found nothing out
	cached       *readResult   // nil: nothing is known yet
	stopped      bool
}

// refreshDue tells whether the Secret is to be read again for somebody who asks.
func (o *registration) refreshDue(now time.Time) bool {
	if o.readFinished.IsZero() {
		return true
	}
	age := now.Sub(o.readFinished)
	if age < 0 { // the clock was set back
		return true
	}
	usable := o.usable(now)
	switch {
	case !usable:
		return age >= minReadInterval
	case o.readFailed:
		return age >= cacheTTL
	case !o.cached.credential.Expiry().IsZero() && o.cached.credential.Expiry().Sub(now) < expiryWindow:
		return age >= minReadInterval
	}
	return age >= cacheTTL
}

func (o *registration) usable(now time.Time) bool {
	return o.cached != nil && o.cachedError(now) == nil
}

// cachedError is what tell is told of what is known.
func (o *registration) cachedError(now time.Time) error {
	switch {
	case o.cached.refused != nil:
		return o.cached.refused
	case !o.cached.credential.Expiry().IsZero() && !now.Before(o.cached.credential.Expiry()):
		return &ExpiredError{Secret: o.ref.Name, At: o.cached.credential.Expiry()}
	}
	return nil
}

// errClosed: nobody may have the credential any more.
var errClosed = errors.New("closed")

// current is the credential, as new as is promised. Errors: what tell is told,
// secret.ErrUnavailable, errClosed, ctx's.
func (o *registration) current(ctx context.Context) (Credential, error) {
	o.mu.Lock()
	now := o.clock.Now()
	if o.refreshDue(now) && !o.stopped {
		// Where the API has kept others waiting already, what is there must do.
		if slow := !o.readStarted.IsZero() && now.Sub(o.readStarted) >= readWaitTimeout; !slow || !o.usable(now) {
			read := o.readDone
			select {
			case o.refresh <- struct{}{}:
			default:
			}
			o.mu.Unlock()
			timer := o.clock.NewTimer(readWaitTimeout)
			defer timer.Stop()
			select {
			case <-read:
			case <-timer.C():
			case <-o.done:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
			o.mu.Lock()
		}
	}
	defer o.mu.Unlock()
	switch {
	case o.stopped:
		return nil, errClosed
	case o.cached == nil:
		return nil, secret.ErrUnavailable
	}
	if err := o.cachedError(o.clock.Now()); err != nil {
		return nil, err
	}
	return o.cached.credential, nil
}

// watch reads the Secret until ctx ends: at once, where somebody asks and it is due,
// and often enough to tell of a change that nobody asked about.
func (o *registration) watch(ctx context.Context) {
	var notified bool
	var last string
	for {
		o.readSecret(ctx)
		o.mu.Lock()
		now := o.clock.Now()
		next, has := cacheTTL, o.cached != nil // fresh: while nothing is known
		var cachedErr error
		if has {
			cachedErr = o.cachedError(now)
			next = secret.PollInterval
			if cachedErr == nil {
				if left := o.cached.credential.Expiry().Sub(now); left > 0 && left < next {
					next = left
				}
			}
		}
		stopped := o.stopped
		o.mu.Unlock()
		if stopped {
			return
		}
		if has && (!notified || errorText(cachedErr) != last) {
			notified, last = true, errorText(cachedErr)
			o.notify(cachedErr)
		}
		if !o.wait(ctx, next) {
			return
		}
	}
}

// wait returns when the Secret is to be read again, and tells whether it is.
func (o *registration) wait(ctx context.Context, next time.Duration) bool {
	timer := o.clock.NewTimer(next)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-timer.C():
			return true
		case <-o.refresh:
			o.mu.Lock()
			due := o.refreshDue(o.clock.Now())
			o.mu.Unlock()
			if due {
				return true
			}
		}
	}
}

// readSecret reads the Secret once.
func (o *registration) readSecret(ctx context.Context) {
	o.mu.Lock()
	o.readStarted = o.clock.Now()
	o.mu.Unlock()
	timed, cancel := context.WithTimeout(ctx, readTimeout)
	found := &readResult{}
	err := panics.CatchAndLog(o.log, func() error {
		data, err := o.secrets.Read(timed, o.ref)
		if err == nil {
			found.credential, err = o.parse(data, o.ref.Name)
		}
		return err
	}, "secret", o.ref.Name)
	cancel()
	refused := (*secret.RefusedError)(nil)
	if errors.As(err, &refused) {
		found.refused, err = refused, nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.readFailed = err != nil; !o.readFailed {
		o.cached = found
	}
	o.readStarted, o.readFinished = time.Time{}, o.clock.Now()
	close(o.readDone)
	o.readDone = make(chan struct{})
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
