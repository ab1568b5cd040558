package cache

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// hungFetch ignores its context, like a system call on a dead NFS server, until resume is closed.
type hungFetch struct {
	started chan context.Context
	resume  chan struct{}
}

func newHungFetch() hungFetch {
	return hungFetch{make(chan context.Context, maxRunning), make(chan struct{})}
}

func (h hungFetch) fetch(ctx context.Context, dir string) (int64, error) {
	h.started <- ctx
	<-h.resume
	return writeFile("late")(ctx, dir)
}

// start calls Get for the key "k" in the background.
func (h hungFetch) start(f *fixture, consumer string) (cancel func(), result <-chan error) {
	ctx, cancel := context.WithCancel(f.t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := f.Get(ctx, "k", consumer, h.fetch)
		done <- err
	}()
	return cancel, done
}

func TestConcurrentCallersShareOneFetch(t *testing.T) {
	f, h := newFixture(t), newHungFetch()
	var results []<-chan error
	for i := range 5 {
		_, result := h.start(f, fmt.Sprint(i))
		results = append(results, result)
	}
	f.awaitWaiters("k", 5)
	close(h.resume)
	for _, result := range results {
		must(t, <-result)
	}
	expectContent(t, f.add("k"), "late")
	if len(h.started) != 1 {
		t.Errorf("%d fetches", len(h.started))
	}
	f.expectOnDisk("[k]")
}

func TestAFetchIsCancelledWithItsLastCallerWhichDoesNotWaitForIt(t *testing.T) {
	f, h := newFixture(t), newHungFetch()
	cancelFirst, first := h.start(f, "first")
	cancelSecond, second := h.start(f, "second")
	f.awaitWaiters("k", 2)
	fetching := <-h.started
	cancelFirst()
	if err := <-first; !errors.Is(err, context.Canceled) || fetching.Err() != nil {
		t.Errorf("the first caller got %v, and the fetch %v", err, fetching.Err())
	}
	cancelSecond()
	if err := <-second; !errors.Is(err, context.Canceled) || fetching.Err() == nil {
		t.Errorf("the last caller got %v, and the fetch %v", err, fetching.Err())
	}
	// The hung fetch neither blocks a retry nor replaces its result.
	dir := f.add("k")
	close(h.resume)
	f.awaitFlights()
	expectContent(t, dir, "k")
	f.expectOnDisk("[k]")
}

func TestHungFetchesDoNotAccumulate(t *testing.T) {
	f, h := newFixture(t), newHungFetch()
	for range maxRunning {
		cancel, result := h.start(f, "c")
		<-h.started
		cancel()
		<-result
	}
	if _, err := f.Get(t.Context(), "k", "c", writeFile("k")); !errors.Is(err, errStuck) {
		t.Errorf("one more attempt: %v", err)
	}
	f.add("other")
	close(h.resume)
	f.awaitFlights()
	expectContent(t, f.add("k"), "k")
}

func TestCloseDoesNotWaitForAHungFetchWhichThenCannotPublish(t *testing.T) {
	f, h := newFixture(t), newHungFetch()
	_, result := h.start(f, "c")
	fetching := <-h.started
	f.Close()
	if err := <-result; !errors.Is(err, ErrClosed) || fetching.Err() == nil {
		t.Errorf("the caller got %v, and the fetch %v", err, fetching.Err())
	}
	close(h.resume)
	f.awaitFlights()
	f.expectOnDisk("[]")
}

func TestAFailedFetchLeavesNothingAndIsRetried(t *testing.T) {
	f := newFixture(t)
	failure := errors.New("failure")
	_, err := f.Get(t.Context(), "k", "c", func(ctx context.Context, dir string) (int64, error) {
		_, err := writeFile("half")(ctx, dir)
		return 0, errors.Join(err, failure)
	})
	if !errors.Is(err, failure) {
		t.Errorf("Get returned %v", err)
	}
	if _, err := f.Get(t.Context(), "k", "c", func(context.Context, string) (int64, error) { panic("bug") }); err == nil {
		t.Error("a panic is not an error")
	}
	f.expectOnDisk("[]")
	expectContent(t, f.add("k"), "k")
}

func TestOnlyRootCanReachTheContent(t *testing.T) {
	f := newFixture(t)
	must(t, errors.Join(os.Chmod(filepath.Dir(f.root), 0o755), os.Chmod(filepath.Dir(filepath.Dir(f.root)), 0o755)))
	stat := func(path string) error {
		return thread.RunAsUser(1000, 1000, func() error { _, err := os.Stat(path); return err })
	}
	must(t, stat(f.path(jobsDir)))
	var whileFetching error
	dir, err := f.Get(t.Context(), "k", "c", func(_ context.Context, dir string) (int64, error) {
		whileFetching = stat(dir)
		return 0, nil
	})
	must(t, err)
	if published := stat(dir); !errors.Is(whileFetching, fs.ErrPermission) || !errors.Is(published, fs.ErrPermission) {
		t.Errorf("another user got %v during the fetch and %v afterwards", whileFetching, published)
	}
}

func TestAKeyMustBeAFileName(t *testing.T) {
	f := newFixture(t)
	for _, key := range []string{"", ".", "..", "../lock", "a/b", "a\x00"} {
		if _, err := f.Get(t.Context(), key, "c", writeFile(key)); err == nil {
			t.Errorf("%q is accepted", key)
		}
	}
	f.expectOnDisk("[]")
}

func TestAnEntryInUseIsNeverEvictedUnderConcurrentCalls(t *testing.T) {
	f := newFixture(t)
	var all sync.WaitGroup
	var fetches atomic.Int64
	for i := range 4 {
		all.Go(func() {
			consumer := fmt.Sprint(i)
			for round := range 50 {
				key := fmt.Sprint((i + round) % 3)
				dir, err := f.Get(t.Context(), key, consumer, func(ctx context.Context, dir string) (int64, error) {
					fetches.Add(1)
					return writeFile(key)(ctx, dir)
				})
				if err != nil {
					t.Error(err)
				}
				f.Evict(t.Context(), 0)
				expectContent(t, dir, key)
			}
			f.Release(consumer)
		})
	}
	all.Wait()
	f.Evict(t.Context(), 0)
	f.expectOnDisk("[]")
	if n := fetches.Load(); n <= 3 || n > 200 {
		t.Errorf("%d fetches for 200 calls with 3 keys", n)
	}
}
