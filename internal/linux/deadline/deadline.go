// Package deadline puts a bound on calls that may never return.
//
// A stat, open or readdir on a filesystem whose server has gone blocks its
// thread in the kernel, and nothing can take it back. Such a call runs on a
// thread that may be lost; when the bound has passed, the caller goes on
// without it. Lost threads are budgeted, so that one dead filesystem costs a
// few threads and a few bounds, and not the node.
package deadline

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/thread"
	"github.com/datalayer/node-mounts/internal/panics"
)

// ErrHung says that the storage did not answer within the bound, or was not
// asked because too many earlier calls to it have not come back.
var ErrHung = errors.New("the storage does not answer")

// ErrQueueTimeout is ErrHung for a call that was not made: others that are still in time
// came before it. It says nothing of what was to be asked.
var ErrQueueTimeout = fmt.Errorf("%w: earlier calls take their time", ErrHung)

// Key is something that calls hang on: a folder, a filesystem, a server.
type Key struct {
	Name string
	// Limit is how many calls may be lost to it. Then nobody else is let through, until
	// one of them comes back: they are what notices that it answers again.
	Limit int
	// Shared says that many places hang on it. Calls wait for their turn then, so that
	// no more than Limit are under way or lost together.
	Shared bool
}

// Budget counts the calls to each key. The zero value is ready.
type Budget struct {
	mu        sync.Mutex
	calls     map[string]*callCounts
	abandoned int
	changed   chan struct{} // closed when a call has ended or is lost; nil: nobody waits
}

type callCounts struct{ running, abandoned int }

// Abandoned is how many calls have outlived their bound and not come back yet.
func (b *Budget) Abandoned() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.abandoned
}

// AbandonedFor is how many of them are charged to the key with this name.
func (b *Budget) AbandonedFor(name string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.calls[name]; c != nil {
		return c.abandoned
	}
	return 0
}

// acquire returns when the call may be made. It waits for its turn half as long again as
// the bound: the calls before it are answered or lost by then.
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

// tryAcquire lets the call through or refuses it, or returns what to wait for.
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
			return nil, fmt.Errorf("%w: %d earlier calls have not come back", ErrHung, c.abandoned)
		}
		wait = wait || k.Shared && c.running+c.abandoned >= k.Limit
	}
	if wait {
		if b.changed == nil {
			b.changed = make(chan struct{})
		}
		return b.changed, nil
	}
	b.addLocked(keys, 1, 0)
	return nil, nil
}

// update changes what is charged to the keys, and has those who wait look again.
func (b *Budget) update(keys []Key, running, abandoned int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.addLocked(keys, running, abandoned)
	b.abandoned += abandoned
	if b.changed != nil {
		close(b.changed)
		b.changed = nil
	}
}

// addLocked does it. b.mu is held.
func (b *Budget) addLocked(keys []Key, running, abandoned int) {
	if b.calls == nil {
		b.calls = make(map[string]*callCounts)
	}
	for _, k := range keys {
		c := b.calls[k.Name]
		if c == nil {
			c = &callCounts{}
			b.calls[k.Name] = c
		}
		c.running += running
		c.abandoned += abandoned
		if *c == (callCounts{}) {
			delete(b.calls, k.Name)
		}
	}
}

// Do runs call on a goroutine of its own and waits for it at most for bound, or
// until ctx ends. When call comes back too late its value goes to discard, which
// releases what it holds; discard may be nil.
func Do[T any](ctx context.Context, b *Budget, timeout time.Duration, call func() (T, error), discard func(T), keys ...Key) (T, error) {
	if err := b.acquire(ctx, timeout, keys); err != nil {
		var zero T
		return zero, err
	}
	return run(ctx, b, timeout, call, discard, keys)
}

// Duplicable is what calls are given a copy of: a descriptor.
type Duplicable[D any] interface {
	Dup() (D, error)
	Close()
}

// DoWithDup is Do for a call on something that the caller may close in the meantime.
// The call has a copy of its own, which is closed when it comes back, however
// late: a number that was closed and used again would lead it elsewhere.
func DoWithDup[D Duplicable[D]](ctx context.Context, b *Budget, timeout time.Duration, resource D, call func(D) error, keys ...Key) error {
	if err := b.acquire(ctx, timeout, keys); err != nil {
		return err
	}
	dup, err := resource.Dup()
	if err != nil {
		b.update(keys, -1, 0)
		return err
	}
	_, err = run(ctx, b, timeout, func() (struct{}, error) {
		defer dup.Close()
		return struct{}{}, call(dup)
	}, nil, keys)
	return err
}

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
		b.update(keys, -1, 0)
		return r.value, r.err
	case <-timer.C:
		waitErr = fmt.Errorf("%w within %s", ErrHung, timeout)
	case <-ctx.Done():
		waitErr = ctx.Err()
	}
	b.update(keys, -1, 1)
	go func() {
		r := <-done
		b.update(keys, 0, -1)
		if r.err == nil && discard != nil {
			discard(r.value)
		}
	}()
	return zero, waitErr
}
