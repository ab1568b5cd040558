package bindings

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

func TestTheRetryBackoffIsCappedAtAMinute(t *testing.T) {
	limiter, backoff := controllerOptions(1).RateLimiter, time.Duration(0)
	for range 30 {
		backoff = limiter.When(reconcile.Request{})
	}
	if backoff > time.Minute {
		t.Errorf("the backoff after 30 failures is %s", backoff)
	}
}

func TestARevocationDoesNotWaitForAllPodsOfAnotherUser(t *testing.T) {
	f := newFixture(t)
	options := f.grants.podOptions()
	queue := options.NewQueue("", options.RateLimiter)
	defer queue.ShutDown()
	for i := range 10 {
		pod := f.createPod(fmt.Sprint("mallory-", i))
		o := f.createObject(pod.Name, byName(pod), home("a"))
		f.update(o, func() { o.Spec.User = "mallory" })
		queue.Add(requestFor(pod))
	}
	for i := range 10 {
		pod := f.createPod(fmt.Sprint("warm-", i))
		f.createObject(pod.Name, byName(pod), home("a"))
		f.expectGrant(pod, "a")
		queue.Add(requestFor(pod))
	}
	adas := f.createPod("ada")
	f.createObject("a-dataset-without-a-user", byName(adas), home("a"))
	revoked := f.createForAda(adas, home("b"))
	f.expectGrant(adas, "a", "b")
	f.delete(revoked)
	queue.Add(requestFor(adas))

	var order []string
	for range 3 {
		req, _ := queue.Get()
		order = append(order, req.Name)
	}
	if want := []string{"mallory-0", "warm-0", "ada"}; !slices.Equal(order, want) {
		t.Errorf("the first Pods in the queue are %v, want %v", order, want)
	}
}
