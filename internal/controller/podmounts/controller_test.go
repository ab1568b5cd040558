package podmounts

import (
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

func TestAPodWaitsAMinuteAtMostAfterAnOutage(t *testing.T) {
	retries, pause := options(1).RateLimiter, time.Duration(0)
	for range 30 {
		pause = retries.When(reconcile.Request{})
	}
	if pause > time.Minute {
		t.Errorf("after 30 failures it is tried again in %s", pause)
	}
}

func TestAWarmPodThatHasWaitedForDaysGetsItsClaimsFoldersSoon(t *testing.T) {
	if again := untilClaimed(48 * time.Hour); again > 10*time.Second {
		t.Errorf("it is looked at again after %s", again)
	}
}

// The installed CRD may be older than the controller, and lack the validation rule.
func TestTheControllerRefusesTemplatesItself(t *testing.T) {
	_, err := new(Controller).expand("home/users/{username}", &corev1.Pod{})
	if err == nil || !strings.Contains(err.Error(), "$(metadata.labels['KEY'])") {
		t.Errorf("got %v", err)
	}
}
