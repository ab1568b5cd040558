package bindings

import (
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
