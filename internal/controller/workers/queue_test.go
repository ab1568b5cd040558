package workers

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/test/await"
)

func TestBacklogYieldsToARequestButDoesNotStarve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue("", func(req ctrl.Request) string { return req.Name })
		defer q.requests.ShutDown()
		go q.feed(t.Context(), q.soon, soonInterval)
		go q.feed(t.Context(), q.eventually, eventuallyInterval)
		const background = 200
		for i := range background / 2 {
			q.AddSoon(Request("default", fmt.Sprint("mounted-", i)), 0)
			q.AddEventually(Request("default", fmt.Sprint("idle-", i)))
		}
		await.Expiry(maxYield - soonInterval) // all workers are busy meanwhile
		q.Add(Request("default", "urgent"))
		if await.Expiry(eventuallyInterval); q.requests.Len() != 4 {
			t.Errorf("%d requests are queued, want one more from each backlog", q.requests.Len())
		}

		var order []string
		for range background + 1 {
			req, _ := q.requests.Get()
			q.requests.Done(req)
			order = append(order, req.Name)
		}
		if slices.Index(order, "urgent") != 1 || len(slices.Compact(slices.Sorted(slices.Values(order)))) != background+1 {
			t.Errorf("the order is %v", order)
		}
	})
}

func TestSlowRequestsOfOneUserLeaveWorkersToOthersAndAllRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var areDeleted atomic.Bool
		q := NewQueue("", func(req ctrl.Request) string {
			if areDeleted.Load() {
				return ""
			}
			return path.Dir(req.Name)
		})
		defer q.requests.ShutDown()
		defer q.soon.ShutDown()
		defer q.eventually.ShutDown()
		q.Builder(nil, Count)
		var finished atomic.Int32
		resume := make(chan struct{})
		r := reconcile.Func(func(_ context.Context, req ctrl.Request) (ctrl.Result, error) {
			if path.Dir(req.Name) == "slow" {
				<-resume
			}
			finished.Add(1)
			return ctrl.Result{}, nil
		})
		for range Count {
			go func() {
				for req, isShutDown := q.requests.Get(); !isShutDown; req, isShutDown = q.requests.Get() {
					_, _ = q.reconcileWithinShare(t.Context(), r, req) // r never fails
					q.requests.Done(req)
				}
			}()
		}
		const slow = 3 * Count
		for i := range slow {
			q.Add(Request("default", fmt.Sprint("slow/", i)))
		}
		synctest.Wait()
		q.Add(Request("default", "ada/work"))
		if synctest.Wait(); finished.Load() != 1 {
			t.Error("another user's request waits")
		}
		areDeleted.Store(true)
		close(resume)
		if synctest.Wait(); finished.Load() != slow+1 {
			t.Errorf("%d requests have run, want %d", finished.Load(), slow+1)
		}
	})
}

func TestFailingRequestsThatExceedTheirUsersShareBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue("", func(ctrl.Request) string { return "ada" })
		defer q.soon.ShutDown()
		defer q.eventually.ShutDown()
		q.Builder(nil, Count)
		var attempts atomic.Int32
		var hasRecovered atomic.Bool
		r := reconcile.Func(func(context.Context, ctrl.Request) (ctrl.Result, error) {
			attempts.Add(1)
			await.Expiry(100 * time.Millisecond)
			if hasRecovered.Load() {
				return ctrl.Result{}, nil
			}
			return ctrl.Result{}, errors.New("the store is unreachable")
		})
		options := q.options(Count)
		options.SkipNameValidation = new(true)
		options.Reconciler = reconcile.Func(func(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
			return q.reconcileWithinShare(ctx, r, req)
		})
		c, err := controller.NewUnmanaged("test", options)
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go func() { _ = c.Start(ctx) }() // it has no source that could fail

		const failing = 3 * Count
		for i := range failing {
			q.Add(Request("default", fmt.Sprint(i)))
		}
		const mostAttempts = 15 // a backoff that doubles from 5 ms allows 14 in a minute
		if await.Expiry(time.Minute); attempts.Load() > failing*mostAttempts {
			t.Errorf("each request was attempted %d times in a minute", attempts.Load()/failing)
		}

		hasRecovered.Store(true)
		await.Expiry(time.Minute)
		for i := range failing {
			if failures := q.requests.NumRequeues(Request("default", fmt.Sprint(i))); failures != 0 {
				t.Errorf("request %d still counts %d failures after the outage", i, failures)
			}
		}
	})
}
