// Package await is the only place where a test lets time pass. It depends on no other module.
//
// Choose the first of these that is possible:
//
//  1. Wait for the event itself: a channel, a watch, the exit of a process.
//  2. For a timer in the test's own process, use testing/synctest or an injected clock.
//  3. Poll for the condition: [Until], [NoError] or [Poll].
//  4. To show that something does not happen, send a second input and wait for its effect, which proves that the
//     first has been processed. Only where no such barrier exists, use [Throughout].
//  5. For a deadline in the kernel or in another process, use [Expiry].
//
// The default timeout of two minutes is longer under the race detector: see [race.TimeFactor].
//
// [SimulatedLatency] waits for nothing: it makes a fake or a workload slow.
package await

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/race"
)

const (
	// defaultTimeout is reached only by a test that fails, so it allows for a heavily loaded machine.
	defaultTimeout = 2 * time.Minute * race.TimeFactor

	minInterval = time.Millisecond
	maxInterval = 50 * time.Millisecond

	// A slow check, such as one that starts a process, would keep a core busy. Its interval grows further, to a multiple
	// of its own duration.
	slowCheckFactor      = 5
	maxSlowCheckInterval = 500 * time.Millisecond
)

var errFalse = errors.New("the condition is false")

// Until polls holds until it returns true, and fails the test after two minutes. what names the condition.
func Until(t testing.TB, what string, holds func() bool) {
	t.Helper()
	Within(defaultTimeout).Until(t, what, holds)
}

// NoError polls check until it returns nil, and fails the test with its last error after two minutes.
func NoError(t testing.TB, what string, check func() error) {
	t.Helper()
	Within(defaultTimeout).NoError(t, what, check)
}

// Poll polls check until it returns nil or ctx ends, and then returns its last error. It is for code that must not
// fail the test itself, such as a goroutine.
func Poll(ctx context.Context, what string, check func() error) error {
	return Poller{}.poll(ctx, what, check)
}

// A Poller polls with a timeout or an interval of its own.
type Poller struct {
	timeout  time.Duration
	interval time.Duration // If zero, the interval grows with the time that has passed.
}

// Within returns a Poller with another timeout: for a condition that takes longer than two minutes, or that must
// hold before a timer of the code under test could bring it about.
func Within(timeout time.Duration) Poller {
	return Poller{timeout: timeout}
}

// Every sets a fixed interval: a long one for a check that is expensive, a short one for a state that passes quickly.
func (p Poller) Every(interval time.Duration) Poller {
	p.interval = interval
	return p
}

// Until polls until holds returns true, and fails the test after the Poller's timeout.
func (p Poller) Until(t testing.TB, what string, holds func() bool) {
	t.Helper()
	p.NoError(t, what, func() error {
		if !holds() {
			return errFalse
		}
		return nil
	})
}

// NoError polls until check returns nil, and fails the test after the Poller's timeout.
func (p Poller) NoError(t testing.TB, what string, check func() error) {
	t.Helper()
	// The test's context has already ended when a cleanup function polls.
	ctx, cancel := context.WithTimeout(context.Background(), p.timeout)
	defer cancel()
	if err := p.poll(ctx, what, check); err != nil {
		t.Fatal(err)
	}
}

func (p Poller) poll(ctx context.Context, what string, check func() error) error {
	start := time.Now()
	var last error
	for {
		checkStart := time.Now()
		err := check()
		if err == nil {
			return nil
		}
		// A check that the end of ctx has interrupted says less than the one before it.
		if last == nil || ctx.Err() == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s: not within %s: %w", what, time.Since(start).Round(time.Millisecond), last)
		case <-time.After(p.intervalAfter(time.Since(start), time.Since(checkStart))):
		}
	}
}

func (p Poller) intervalAfter(elapsed, lastCheck time.Duration) time.Duration {
	if p.interval != 0 {
		return p.interval
	}
	limit := max(maxInterval, min(slowCheckFactor*lastCheck, maxSlowCheckInterval))
	return min(max(elapsed/4, minInterval), limit)
}

// Throughout calls check again and again for the whole period, and once more after it. It fails the test at the first
// error. what says what must stay true. A slow machine can hide a fault from it, so prefer a barrier.
func Throughout(t testing.TB, period time.Duration, what string, check func() error) {
	t.Helper()
	start := time.Now()
	for {
		elapsed := time.Since(start)
		if err := check(); err != nil {
			t.Fatalf("%s: not true after %s: %v", what, elapsed.Round(time.Millisecond), err)
		}
		if elapsed >= period {
			return
		}
		time.Sleep(Poller{}.intervalAfter(elapsed, 0))
	}
}

// Expiry returns once a lifetime that began before the call has ended. It is for a clock that the test cannot
// replace, and for an expiry that cannot be polled because looking would renew it: a TTL in the kernel or in another
// process, or the resolution of a timestamp. In a synctest bubble it advances the fake clock.
//
// The lifetime must be a constant or a setting of the system under test, never a guess at how long some work takes.
func Expiry(lifetime time.Duration) {
	time.Sleep(lifetime)
}

// SimulatedLatency makes its caller slow: a fake server, disk or link, or a program between two of its steps. The
// delay is an input of the test, which must also pass if the delay turns out longer.
func SimulatedLatency(delay time.Duration) {
	time.Sleep(delay)
}
