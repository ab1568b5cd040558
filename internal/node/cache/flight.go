package cache

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// Get returns the directory of an entry, fetching it if necessary, and registers consumer as using
// it until Release. key must be a valid file name.
//
// fetch fills dir and returns its size on disk. dir is new, empty, has mode 0755, and only root can
// reach it. Concurrent calls for one key share one fetch, which is cancelled when its last caller
// is. A cancelled caller does not wait for the fetch to return.
func (c *Cache) Get(ctx context.Context, key, consumer string, fetch func(ctx context.Context, dir string) (bytes int64, err error)) (dir string, err error) {
	if err := validateKey(key); err != nil {
		return "", err
	}
	work := func(ctx context.Context, f *Flight) (string, error) { return key, f.fetch(ctx, key, fetch) }
	for {
		if dir, ok := c.Acquire(key, consumer); ok {
			return dir, nil
		}
		f, err := c.Join(key, func() Work { return work })
		if err != nil {
			return "", err
		}
		_, dir, err := f.Wait(ctx, consumer)
		if dir != "" || err != nil {
			return dir, err
		}
		// The entry was removed before this caller could acquire it, so start over.
	}
}

func (f *Flight) fetch(ctx context.Context, key string, fetch func(context.Context, string) (int64, error)) error {
	if f.cache.Has(key) {
		return nil // another flight finished between Acquire and Join
	}
	temp, err := f.cache.TempDir()
	if err != nil {
		return err
	}
	defer f.cache.Discard(temp)
	dir := filepath.Join(temp, treeDir)
	if err := makeDir(dir, 0o755); err != nil {
		return err
	}
	bytes, err := fetch(ctx, dir)
	if err != nil {
		return err
	}
	// A cancelled fetch may have stopped early without saying so.
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return f.Publish(key, dir, bytes)
}

// Work finds an entry, or creates it with f.Publish, and returns its key.
type Work func(ctx context.Context, f *Flight) (key string, err error)

// Flight is Work in progress that concurrent callers share, as in singleflight. Get is built on it;
// use it directly if only the fetch reveals the key.
type Flight struct {
	cache  *Cache
	cancel context.CancelCauseFunc

	// These are guarded by Cache.mu.
	waiters  int
	finished bool
	key      string
	err      error

	done chan struct{} // closed when finished is set
}

// maxRunning limits the flights of one ID. All but one have been cancelled and have not returned,
// and each of those may occupy a thread for ever.
const maxRunning = 8

var (
	errNoWaiters = errors.New("no caller is waiting for the fetch")
	errStuck     = errors.New("earlier attempts to fetch this content are still blocked: check that its storage responds")
)

// Join adds the caller to the flight with this ID. If there is none, it calls start, which must not
// block or use the cache, and runs the returned Work in a new goroutine. The caller must call Wait
// exactly once.
func (c *Cache) Join(id string, start func() Work) (*Flight, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return nil, ErrClosed
	}
	if f := c.flights[id]; f != nil && f.waiters > 0 {
		f.waiters++
		return f, nil
	}
	if c.running[id] >= maxRunning {
		return nil, errStuck
	}
	work := start()
	ctx, cancel := context.WithCancelCause(c.ctx)
	f := &Flight{cache: c, cancel: cancel, waiters: 1, done: make(chan struct{})}
	c.flights[id] = f
	c.running[id]++
	go f.run(ctx, id, work)
	return f, nil
}

func (f *Flight) run(ctx context.Context, id string, work Work) {
	c := f.cache
	var key string
	err := panics.CatchAndLog(c.config.Log, func() (err error) {
		key, err = work(ctx, f)
		return err
	})
	f.cancel(nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	f.finished = true
	f.key, f.err = key, err
	if err == nil && f.waiters > 0 {
		c.registerLocked(f, key)
	} else {
		c.unregisterLocked(f)
	}
	if c.flights[id] == f {
		delete(c.flights, id)
	}
	c.running[id]--
	if c.running[id] == 0 {
		delete(c.running, id)
	}
	close(f.done)
}

// Wait waits until the flight finishes, ctx is done or the cache is closed, and acquires the
// resulting entry for consumer. dir is empty and err is nil if the Work found an entry that has been
// removed since; the caller then starts over.
func (f *Flight) Wait(ctx context.Context, consumer string) (key, dir string, err error) {
	c := f.cache
	select {
	case <-f.done:
	case <-ctx.Done():
	case <-c.ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f.waiters--
	if f.waiters == 0 {
		f.cancel(errNoWaiters)
		c.unregisterLocked(f)
	}
	switch {
	case c.ctx.Err() != nil:
		return "", "", ErrClosed
	case !f.finished:
		return "", "", context.Cause(ctx)
	case f.err != nil:
		return "", "", f.err
	case c.lookupLocked(f.key) == nil:
		return "", "", nil
	}
	c.registerLocked(consumer, f.key)
	return f.key, c.path(readyDir, f.key, treeDir), nil
}
