package podmounts

import (
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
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

func TestAnUnconfirmedClaimGrantsNothingAndIsPolled(t *testing.T) {
	f := newFixture(t)
	pod, claim := f.createClaimedPod("ada")
	f.createObject("ada", v1alpha1.PodSelector{SandboxClaim: "ada"}, home("ada"))
	f.update(pod, func() { pod.Labels[agentsandbox.ClaimUIDLabel] = "forged" })
	if got := f.reconcile(f.claims, pod); got != time.Second {
		t.Errorf("a new Pod is requeued after %s", got)
	}
	f.clock.Step(48 * time.Hour)
	if got := f.reconcile(f.claims, pod); got != 10*time.Second {
		t.Errorf("a Pod from a warm pool is requeued after %s", got)
	}
	f.expectGrant(pod)

	f.update(pod, func() { pod.Labels[agentsandbox.ClaimUIDLabel] = string(claim.GetUID()) })
	if got := f.reconcile(f.claims, pod); got != 0 {
		t.Errorf("a claimed Pod is requeued after %s", got)
	}
	f.expectGrant(pod, "ada")
}

// The installed CRD may be older than the controller, and lack the validation rule.
func TestTheControllerRefusesTemplatesItself(t *testing.T) {
	_, err := new(shared).expand("source", "home/users/{username}", &corev1.Pod{}, "")
	if err == nil || !strings.Contains(err.Error(), "$(metadata.labels['KEY'])") {
		t.Errorf("got %v", err)
	}
}
