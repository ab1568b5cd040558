// Package deadline applies a timeout to system calls that may never return.
//
// A stat, open or readdir on a filesystem whose server is down blocks its thread in the kernel and
// cannot be cancelled. This package runs such a call on another thread and abandons it when the
// timeout expires. Abandoned calls are limited per Key, so that one dead filesystem costs a few
// threads and a few timeouts instead of exhausting the node.
package deadline

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/thread"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// ErrHung is returned if a call timed out, or was not started because too many earlier calls to the
// same storage are still blocked.
var ErrHung = errors.New("the storage does not respond")

// ErrQueueTimeout is an ErrHung for a call that never started because it waited too long behind
// calls that had not timed out. It implies nothing about the call's own target.
var ErrQueueTimeout = fmt.Errorf("%w: timed out waiting behind earlier calls", ErrHung)

// Key identifies a resource on which calls can block: a directory, a filesystem or a server.
type Key struct {
	Name string
	// Limit is the maximum number of abandoned calls. Once it is reached, new calls fail
	// immediately until an abandoned call returns, which is how recovery is detected.
	Limit int
	// Shared marks a resource that many paths depend on. Calls then queue, so that running and
	// abandoned calls together never exceed Limit.
	Shared bool
}

// Budget counts the running and abandoned calls per Key. The zero value is ready to use.
type Budget struct {
	// mu guards all fields. It is never held while a call runs.
	mu        sync.Mutex
	calls     map[string]*callCounts
	abandoned int
	changed   chan struct{} // closed when a call returns or is abandoned; nil without waiters
}

type callCounts struct{ running, abandoned int }

// Abandoned returns the number of abandoned calls that have not returned yet.
func (b *Budget) Abandoned() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.abandoned
}

// AbandonedFor returns the number of abandoned calls that are still blocked under the Key with the given name.
func (b *Budget) AbandonedFor(name string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.calls[name]; c != nil {
		return c.abandoned
	}
	return 0
}

// acquire blocks until a call may start. It waits at most 1.5 times the timeout, by which time the
// calls that were running have returned or been abandoned.
func (b *Budget) acquire(ctx context.Context, timeout time.Duration, keys []Key) error {
	timer := time.NewTimer(timeout + timeout/2)
	defer timer.Stop()
	for {
		changed, err := b.tryAcquire(keys)
		if changed == nil {
			return err
		}
		select {
		case <-changed:
		case <-timer.C:
			return ErrQueueTimeout
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// tryAcquire admits the call (nil, nil), rejects it with an error, or returns a channel to wait on
// before trying again.
func (b *Budget) tryAcquire(keys []Key) (changed <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	wait := false
	for _, k := range keys {
		c := b.calls[k.Name]
		if c == nil {
			continue
		}
		if c.abandoned >= k.Limit {
			return nil, fmt.Errorf("%w: %d earlier calls have not returned", ErrHung, c.abandoned)
		}
		atLimit := c.running+c.abandoned >= k.Limit
		if k.Shared && atLimit {
			wait = true
		}
	}
	if wait {
		if b.changed == nil {
			b.changed = make(chan struct{})
		}
		return b.changed, nil
	}
	b.addLocked(keys, callCounts{running: 1})
	return nil, nil
}

// update adds delta to the counts of keys and wakes all waiters.
func (b *Budget) update(keys []Key, delta callCounts) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.addLocked(keys, delta)
	b.abandoned += delta.abandoned
	if b.changed != nil {
		close(b.changed)
		b.changed = nil
	}
}

// addLocked adds delta to the counts of keys. The caller must hold b.mu.
func (b *Budget) addLocked(keys []Key, delta callCounts) {
	if b.calls == nil {
		b.calls = make(map[string]*callCounts)
	}
	for _, k := range keys {
		c := b.calls[k.Name]
		if c == nil {
			c = &callCounts{}
			b.calls[k.Name] = c
		}
		c.running += delta.running
		c.abandoned += delta.abandoned
		if *c == (callCounts{}) {
			delete(b.calls, k.Name)
		}
	}
}

// Do runs call in a new goroutine and waits until it returns, the timeout expires or ctx is done.
// If an abandoned call later succeeds, its result is passed to discard to be released; discard may
// be nil. A panic in call is returned as an error.
//
// Errors: ErrHung, ErrQueueTimeout, and those of ctx and call.
func Do[T any](ctx context.Context, b *Budget, timeout time.Duration, call func() (T, error), discard func(T), keys ...Key) (T, error) {
	if err := b.acquire(ctx, timeout, keys); err != nil {
		var zero T
		return zero, err
	}
	return run(ctx, b, timeout, call, discard, keys)
}

// Call runs call with a timeout, for callers that often cancel, such as a read-ahead. If ctx is done, it returns at
// once, but the call counts as abandoned only after its timeout. So other calls wait for it, and do not fail.
func Call(ctx context.Context, b *Budget, timeout time.Duration, call func() error, keys ...Key) error {
	if err := b.acquire(ctx, timeout, keys); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() {
		withResult := func() (struct{}, error) { return struct{}{}, call() }
		_, err := run(context.WithoutCancel(ctx), b, timeout, withResult, nil, keys)
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Duplicable is a resource, typically a file descriptor, that DoWithDup can duplicate.
type Duplicable[D any] interface {
	Dup() (D, error)
	Close()
}

// DoWithDup runs call with a timeout, on a resource that the caller may close while the call is still blocked. The call
// receives a duplicate, which is closed when it returns. Otherwise an abandoned call could operate on a reused
// descriptor number.
func DoWithDup[D Duplicable[D]](ctx context.Context, b *Budget, timeout time.Duration, resource D, call func(D) error, keys ...Key) error {
	withResult := func(dup D) (struct{}, error) { return struct{}{}, call(dup) }
	_, err := GetWithDup(ctx, b, timeout, resource, withResult, nil, keys...)
	return err
}

// GetWithDup runs a call that has a result with a timeout, on a duplicate of resource that is closed when the call returns.
// If an abandoned call later succeeds, its result is passed to discard to be released; discard may be nil.
func GetWithDup[D Duplicable[D], T any](
	ctx context.Context, b *Budget, timeout time.Duration, resource D, call func(D) (T, error), discard func(T), keys ...Key,
) (T, error) {
	var zero T
	if err := b.acquire(ctx, timeout, keys); err != nil {
		return zero, err
	}
	dup, err := resource.Dup()
	if err != nil {
		b.update(keys, callCounts{running: -1})
		return zero, err
	}
	return run(ctx, b, timeout, func() (T, error) {
		defer dup.Close()
		return call(dup)
	}, discard, keys)
}

// run starts a call that the budget has admitted, and waits until it returns, the timeout expires or ctx is done.
func run[T any](ctx context.Context, b *Budget, timeout time.Duration, call func() (T, error), discard func(T), keys []Key) (T, error) {
	var zero T
	type result struct {
		value T
		err   error
	}
	done := make(chan result, 1)
	go func() {
		var r result
		thread.RunOffMainThread(func() {
			r.err = panics.Catch(func() (err error) {
				r.value, err = call()
				return err
			})
		})
		done <- r
	}()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	var waitErr error
	select {
	case r := <-done:
		b.update(keys, callCounts{running: -1})
		return r.value, r.err
	case <-timer.C:
		waitErr = fmt.Errorf("%w within %s", ErrHung, timeout)
	case <-ctx.Done():
		waitErr = ctx.Err()
	}
	b.update(keys, callCounts{running: -1, abandoned: 1})
	go func() {
		r := <-done
		b.update(keys, callCounts{abandoned: -1})
		if r.err == nil && discard != nil {
			discard(r.value)
		}
	}()
	return zero, waitErr
}
