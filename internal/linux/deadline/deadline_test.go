package deadline_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/test/await"
)

func TestACallWithinTheTimeoutReturnsItsResult(t *testing.T) {
	var b deadline.Budget
	v, err := deadline.Do(t.Context(), &b, time.Minute, func() (int, error) { return 7, nil }, nil)
	if v != 7 || err != nil {
		t.Fatalf("got %d, %v", v, err)
	}
	want := errors.New("no")
	if _, err := deadline.Do(t.Context(), &b, time.Minute, func() (int, error) { return 0, want }, nil); !errors.Is(err, want) {
		t.Fatalf("got %v", err)
	}
	if b.Abandoned() != 0 {
		t.Errorf("%d calls are counted as lost", b.Abandoned())
	}
}

func TestALateResultIsDiscardedAndItsBudgetReleased(t *testing.T) {
	var b deadline.Budget
	key := deadline.Key{Name: "fs", Limit: 1}
	release, discarded := make(chan struct{}), make(chan int)
	_, err := deadline.Do(t.Context(), &b, time.Millisecond,
		func() (int, error) { <-release; return 7, nil }, func(v int) { discarded <- v }, key)
	if !errors.Is(err, deadline.ErrHung) {
		t.Fatalf("got %v", err)
	}
	if b.Abandoned() != 1 || b.AbandonedFor("fs") != 1 || b.AbandonedFor("other") != 0 {
		t.Errorf("lost = %d, to the key %d, to another %d, want 1, 1, 0", b.Abandoned(), b.AbandonedFor("fs"), b.AbandonedFor("other"))
	}
	_, err = deadline.Do(t.Context(), &b, time.Minute, func() (int, error) {
		t.Error("asked although the budget is used up")
		return 0, nil
	}, nil, key)
	if !errors.Is(err, deadline.ErrHung) {
		t.Fatalf("beyond the budget: got %v", err)
	}
	close(release)
	if v := <-discarded; v != 7 {
		t.Errorf("discarded %d", v)
	}
	if b.Abandoned() != 0 {
		t.Error("the call is still counted as lost")
	}
	if _, err := deadline.Do(t.Context(), &b, time.Minute, func() (int, error) { return 1, nil }, nil, key); err != nil {
		t.Errorf("after the call came back: %v", err)
	}
}

func TestAKeyAtItsLimitDoesNotAffectOthers(t *testing.T) {
	var b deadline.Budget
	release := make(chan struct{})
	defer close(release)
	hung := func() (int, error) { <-release; return 0, nil }
	dead, alive := deadline.Key{Name: "dead", Limit: 2}, deadline.Key{Name: "alive", Limit: 2}
	for range 3 {
		if _, err := deadline.Do(t.Context(), &b, time.Millisecond, hung, nil, dead); !errors.Is(err, deadline.ErrHung) {
			t.Fatalf("got %v", err)
		}
	}
	if b.Abandoned() != 2 {
		t.Errorf("lost = %d, want the budget of 2", b.Abandoned())
	}
	if _, err := deadline.Do(t.Context(), &b, time.Minute, func() (int, error) { return 1, nil }, nil, alive); err != nil {
		t.Errorf("the other key: %v", err)
	}
}

func TestRunningCallsDoNotCountAgainstTheLimit(t *testing.T) {
	var b deadline.Budget
	key := deadline.Key{Name: "dataset", Limit: 1}
	const pods = 10
	var started, wg sync.WaitGroup
	started.Add(pods)
	for range pods {
		wg.Go(func() {
			_, err := deadline.Do(t.Context(), &b, time.Minute, func() (int, error) {
				started.Done()
				started.Wait() // all of them are under way at once
				return 1, nil
			}, nil, key)
			if err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

func TestCancellingTheContextStopsTheWait(t *testing.T) {
	var b deadline.Budget
	ctx, cancel := context.WithCancel(t.Context())
	release := make(chan struct{})
	defer close(release)
	_, err := deadline.Do(ctx, &b, time.Minute, func() (int, error) { cancel(); <-release; return 0, nil }, nil)
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v", err)
	}
}

// The kernel delivers a signal for the process to the main thread, even while that hangs in a call. The
// signal would then never be handled.
func TestNoCallRunsOnTheMainThread(t *testing.T) {
	var b deadline.Budget
	var calls sync.WaitGroup
	for range 64 {
		calls.Go(func() {
			for range 200 {
				isFirst, err := deadline.Do(t.Context(), &b, time.Minute, func() (bool, error) {
					runtime.Gosched()
					return unix.Gettid() == unix.Getpid(), nil
				}, nil)
				if isFirst || err != nil {
					t.Errorf("on the first thread: %t, error: %v", isFirst, err)
					return
				}
			}
		})
	}
	calls.Wait()
}

func TestManyPathsOnHungStorageCostAtMostItsLimitAndTwoTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b deadline.Budget
		const places, limit, bound = 100, 4, time.Second
		hangs := make(chan struct{})
		var asked atomic.Int32
		ask := func(place int) error {
			_, err := deadline.Do(t.Context(), &b, bound, func() (int, error) {
				asked.Add(1)
				<-hangs
				return 0, nil
			}, nil, deadline.Key{Name: "storage", Limit: limit, Shared: true}, deadline.Key{Name: strconv.Itoa(place), Limit: 1})
			return err
		}
		began := time.Now()
		var all sync.WaitGroup
		for place := range places {
			all.Go(func() {
				if err := ask(place); !errors.Is(err, deadline.ErrHung) {
					t.Errorf("place %d: %v", place, err)
				}
			})
		}
		all.Wait()
		if took := time.Since(began); asked.Load() != limit || b.Abandoned() != limit || took > 2*bound {
			t.Errorf("%d calls were made, %d are lost, and it took %s", asked.Load(), b.Abandoned(), took)
		}
		began = time.Now()
		if err := ask(places); !errors.Is(err, deadline.ErrHung) || time.Since(began) != 0 {
			t.Errorf("the next one returns %v after %s", err, time.Since(began))
		}
		close(hangs)
		synctest.Wait()
		if err := ask(0); err != nil || b.Abandoned() != 0 {
			t.Errorf("when the storage responds again: %v, and %d are lost", err, b.Abandoned())
		}
	})
}

func TestCallsToSlowStorageQueueForALimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b deadline.Budget
		key := deadline.Key{Name: "storage", Limit: 1, Shared: true}
		const bound = time.Second
		call := func(ctx context.Context, takes time.Duration) error {
			_, err := deadline.Do(ctx, &b, bound, func() (int, error) { await.SimulatedLatency(takes); return 0, nil }, nil, key)
			return err
		}
		var all sync.WaitGroup
		var served, timedOut int
		var mu sync.Mutex
		for range 4 {
			all.Go(func() {
				err := call(t.Context(), bound/2+1)
				mu.Lock()
				defer mu.Unlock()
				switch {
				case err == nil:
					served++
				case errors.Is(err, deadline.ErrQueueTimeout):
					timedOut++
				default:
					t.Error(err)
				}
			})
		}
		all.Wait()
		if served != 3 || timedOut != 1 || b.Abandoned() != 0 {
			t.Errorf("%d had a turn and %d had none, %d are lost", served, timedOut, b.Abandoned())
		}
		all.Go(func() { must(t, call(t.Context(), bound/2)) })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), bound/4)
		defer cancel()
		if err := call(ctx, 0); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a cancelled call returns %v", err)
		}
		all.Wait()
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}
