package objectstore

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

const (
	// The delay after a throttled request is random, below a limit that doubles from initialBackoff up
	// to maxBackoff.
	initialBackoff = 50 * time.Millisecond
	maxBackoff     = 4 * time.Second
	// briefRetryTime replaces Config.ThrottleTimeout for probes, and once the server has refused every
	// request for that long. The kernel serializes some operations, so full timeouts would add up.
	briefRetryTime = time.Second
	// maxRefusalGap is how far apart two refusals of one episode can be. The agent's health checks are closer.
	maxRefusalGap = time.Minute
)

// newRetryer returns the SDK's retryer. It handles everything but throttling, because it limits the number of attempts
// and not their time.
func newRetryer() aws.Retryer {
	return retry.NewStandard(func(o *retry.StandardOptions) {
		o.RateLimiter = ratelimit.None // its quota fails requests without a retry
		// The next attempt uses new credentials, no longer collides with another conditional request, or arrives intact.
		transientCodes := retry.RetryableErrorCode{Codes: map[string]struct{}{"ExpiredToken": {}, "ConditionalRequestConflict": {}, "BadDigest": {}}}
		// The first rule that has an opinion decides.
		rules := []retry.IsErrorRetryable{retry.IsErrorRetryableFunc(overrideRetry)}
		rules = append(rules, o.Retryables...)
		o.Retryables = append(rules, transientCodes)
	})
}

// overrideRetry decides about the errors for which the SDK's own rules are wrong.
func overrideRetry(err error) aws.Ternary {
	switch {
	case isThrottled(err):
		return aws.FalseTernary
	case IsStalled(err) && !IsInDoubt(err):
		return aws.TrueTernary
	}
	return aws.UnknownTernary
}

// isThrottled reports whether the server refused a request for now, without executing it.
func isThrottled(err error) bool {
	response, ok := errors.AsType[*smithyhttp.ResponseError](err)
	hasResponse := ok && response.Response != nil
	if !hasResponse || IsInDoubt(err) {
		return false
	}
	_, isThrottleCode := retry.DefaultThrottleErrorCodes[codeOf(err)]
	status := response.HTTPStatusCode()
	return isThrottleCode || status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests
}

// throttle retries throttled requests, and tracks for how long the server has refused all of them.
type throttle struct {
	timeout time.Duration

	mu          sync.Mutex // guards the times
	first, last time.Time  // of the current series of refusals; zero after any other response
}

// retry is middleware around the SDK's retries, so each attempt is signed with current credentials.
func (t *throttle) retry(ctx context.Context, in middleware.FinalizeInput, next middleware.FinalizeHandler) (middleware.FinalizeOutput, middleware.Metadata, error) {
	request := in.Request.(*smithyhttp.Request)
	start := time.Now()
	_, isProbe := ctx.Deadline() // only probes have a deadline
	for backoff := initialBackoff; ; backoff = min(2*backoff, maxBackoff) {
		out, metadata, err := next.HandleFinalize(ctx, middleware.FinalizeInput{Request: request.Clone()})
		if !isThrottled(err) {
			t.reset()
			return out, metadata, err
		}
		t.recordRefusal()
		timeout := t.timeout
		if isProbe || t.isLasting() {
			timeout = briefRetryTime
		}
		remaining := timeout - time.Since(start)
		if remaining < 0 {
			return out, metadata, err
		}
		if rewindErr := request.RewindStream(); rewindErr != nil {
			return out, metadata, err // the body cannot be sent again
		}
		delay := backoff/4 + rand.N(backoff*3/4)
		select {
		case <-time.After(min(delay, remaining)):
		case <-ctx.Done():
			return out, metadata, err
		}
	}
}

// reset ends the series of refusals.
func (t *throttle) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.first, t.last = time.Time{}, time.Time{}
}

// recordRefusal extends the series of refusals, or starts a new one after a long gap.
func (t *throttle) recordRefusal() {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if now.Sub(t.last) > maxRefusalGap {
		t.first = now
	}
	t.last = now
}

// isLasting reports whether the server has refused every request for longer than the timeout.
func (t *throttle) isLasting() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.last.Sub(t.first) > t.timeout
}
