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

// ErrNoTurn is ErrHung for a call that was not made: others that are still in time
// came before it. It says nothing of what was to be asked.
var ErrNoTurn = fmt.Errorf("%w: earlier calls take their time", ErrHung)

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
	mu    sync.Mutex
	calls map[string]*calls
	lost  int
	moved chan struct{} // closed when a call has ended or is lost; nil: nobody waits
}

type calls struct{ running, lost int }

// Lost is how many calls have outlived their bound and not come back yet.
func (b *Budget) Lost() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.lost
}

// LostTo is how many of them are charged to the key with this name.
func (b *Budget) LostTo(name string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.calls[name]; c != nil {
		return c.lost
	}
	return 0
}

// enter returns when the call may be made. It waits for its turn half as long again as
// the bound: the calls before it are answered or lost by then.
func (b *Budget) enter(ctx context.Context, bound time.Duration, keys []Key) error {
	timer := time.NewTimer(bound + bound/2)
	defer timer.Stop()
	for {
		moved, err := b.tryEnter(keys)
		if moved == nil {
			return err
		}
		select {
		case <-moved:
		case <-timer.C:
			return ErrNoTurn
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// tryEnter lets the call through or refuses it, or returns what to wait for.
func (b *Budget) tryEnter(keys []Key) (moved <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	wait := false
	for _, k := range keys {
		c := b.calls[k.Name]
		if c == nil {
			continue
		}
		if c.lost >= k.Limit {
			return nil, fmt.Errorf("%w: %d earlier calls have not come back", ErrHung, c.lost)
		}
		wait = wait || k.Shared && c.running+c.lost >= k.Limit
	}
	if wait {
		if b.moved == nil {
			b.moved = make(chan struct{})
		}
		return b.moved, nil
	}
	b.charge(keys, 1, 0)
	return nil, nil
}

// count changes what is charged to the keys, and has those who wait look again.
func (b *Budget) count(keys []Key, running, lost int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.charge(keys, running, lost)
	b.lost += lost
	if b.moved != nil {
		close(b.moved)
		b.moved = nil
	}
}

// charge does it. b.mu is held.
func (b *Budget) charge(keys []Key, running, lost int) {
	if b.calls == nil {
		b.calls = make(map[string]*calls)
	}
	for _, k := range keys {
		c := b.calls[k.Name]
		if c == nil {
			c = &calls{}
			b.calls[k.Name] = c
		}
		c.running += running
		c.lost += lost
		if *c == (calls{}) {
			delete(b.calls, k.Name)
		}
	}
}

// Do runs call on a goroutine of its own and waits for it at most for bound, or
// until ctx ends. When call comes back too late its value goes to discard, which
// releases what it holds; discard may be nil.
func Do[T any](ctx context.Context, b *Budget, bound time.Duration, call func() (T, error), discard func(T), keys ...Key) (T, error) {
	if err := b.enter(ctx, bound, keys); err != nil {
		var none T
		return none, err
	}
	return run(ctx, b, bound, call, discard, keys)
}

// Lent is what calls are given a copy of: a descriptor.
type Lent[D any] interface {
	Dup() (D, error)
	Close()
}

// On is Do for a call on something that the caller may close in the meantime.
// The call has a copy of its own, which is closed when it comes back, however
// late: a number that was closed and used again would lead it elsewhere.
func On[D Lent[D]](ctx context.Context, b *Budget, bound time.Duration, on D, call func(D) error, keys ...Key) error {
	if err := b.enter(ctx, bound, keys); err != nil {
		return err
	}
	own, err := on.Dup()
	if err != nil {
		b.count(keys, -1, 0)
		return err
	}
	_, err = run(ctx, b, bound, func() (struct{}, error) {
		defer own.Close()
		return struct{}{}, call(own)
	}, nil, keys)
	return err
}

func run[T any](ctx context.Context, b *Budget, bound time.Duration, call func() (T, error), discard func(T), keys []Key) (T, error) {
	var none T
	type result struct {
		value T
		err   error
	}
	done := make(chan result, 1)
	go func() {
		var r result
		thread.NotFirst(func() {
			r.err = panics.Catch(func() (err error) {
				r.value, err = call()
				return err
			})
		})
		done <- r
	}()
	timer := time.NewTimer(bound)
	defer timer.Stop()
	var late error
	select {
	case r := <-done:
		b.count(keys, -1, 0)
		return r.value, r.err
	case <-timer.C:
		late = fmt.Errorf("%w within %s", ErrHung, bound)
	case <-ctx.Done():
		late = ctx.Err()
	}
	b.count(keys, -1, 1)
	go func() {
		r := <-done
		b.count(keys, 0, -1)
		if r.err == nil && discard != nil {
			discard(r.value)
		}
	}()
	return none, late
}
