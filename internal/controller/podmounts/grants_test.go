package podmounts

import (
	"context"
	"errors"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

const tenYears = 10 * 365 * 24 * 3600

// failClaimLookups fails every request for a Sandbox or a SandboxClaim.
func failClaimLookups() interceptor.Funcs {
	return interceptor.Funcs{Get: func(ctx context.Context, c client.WithWatch, key client.ObjectKey, o client.Object, options ...client.GetOption) error {
		if _, ok := o.(*unstructured.Unstructured); ok {
			return errors.New("the lookup fails")
		}
		return c.Get(ctx, key, o, options...)
	}}
}

func TestAnObjectDeletedWhileTheControllerIsDownLosesOnlyItsOwnEntries(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	manual, err := grant.Encode([]grant.Mount{{Source: "manual", Target: "manual"}})
	f.must(err)
	f.update(pod, func() { pod.Annotations = map[string]string{names.Mounts: manual} })
	f.createObject("kept", byName(pod), home("kept"))
	deleted := f.createObject("deleted", byName(pod), home("deleted"))
	f.expectGrant(pod, "deleted", "kept", "manual")
	f.report(pod, nil)

	f.delete(deleted)
	f.restart(interceptor.Funcs{})
	f.expectGrant(pod, "kept", "manual")
	if status, ok := pod.Annotations[names.Ready]; ok {
		t.Errorf("the old status is still there: %s", status)
	}
}

func TestATerminatingPodGetsNoNewMounts(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createObject("old", byName(pod), home("old"))
	f.expectGrant(pod, "old")
	f.terminate(pod, 30)
	f.createObject("new", byName(pod), home("new"))
	f.clock.Step(time.Hour)
	f.expectGrant(pod, "old")
}

func TestTheGracePeriodStartsAtThePodsDeletionAndSurvivesARestart(t *testing.T) {
	for _, seconds := range []int64{1, 30, tenYears} {
		f := newFixture(t)
		pod := f.createPod("pod")
		o := f.createObject("o", byName(pod), home("home"))
		f.expectGrant(pod, "home")
		f.terminate(pod, seconds)
		f.clock.Step(10 * time.Second)
		f.delete(o)
		if got := f.expectGrant(pod, "home"); got != gracePeriod-10*time.Second {
			t.Errorf("with a Pod grace period of %d s, the revocation is requeued after %s", seconds, got)
		}
		f.restart(interceptor.Funcs{})
		f.clock.Step(gracePeriod - 11*time.Second)
		f.expectGrant(pod, "home")
		f.clock.Step(time.Second)
		f.expectGrant(pod)
	}
}

func TestADeletionTimeInTheFutureDoesNotExtendTheGracePeriod(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), home("home"))
	f.expectGrant(pod, "home")
	f.clock.Step(time.Hour) // the API server's clock is ahead
	f.terminate(pod, 30)
	f.clock.Step(-time.Hour)
	f.delete(o)
	f.expectGrant(pod, "home")
	f.clock.Step(gracePeriod)
	f.expectGrant(pod)
}

func TestADeletedClaimGivesOneGracePeriod(t *testing.T) {
	for name, finalizers := range map[string][]string{"deleted": nil, "held by a finalizer": {metav1.FinalizerDeleteDependents}} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			pod, claim := f.createClaimedPod("ada")
			o := f.createObject("o", v1alpha1.PodSelector{SandboxClaim: "ada"}, home("home"))
			f.reconcile(f.claims, pod)
			f.expectGrant(pod, "home")
			f.update(claim, func() { claim.SetFinalizers(finalizers) })
			f.delete(claim)
			f.delete(o)
			if got := f.expectGrant(pod, "home"); got != gracePeriod {
				t.Errorf("the revocation is requeued after %s", got)
			}
			f.clock.Step(gracePeriod - time.Second)
			f.terminate(pod, 30) // does not start a second grace period
			f.expectGrant(pod, "home")
			f.clock.Step(time.Second)
			f.expectGrant(pod)
		})
	}
}

func TestThereIsNoGracePeriodUnlessTheClaimIsKnownToBeDeleted(t *testing.T) {
	for name, funcs := range map[string]interceptor.Funcs{"the claim exists": {}, "the lookup fails": failClaimLookups()} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			pod, _ := f.createClaimedPod("ada")
			o := f.createObject("o", v1alpha1.PodSelector{SandboxClaim: "ada"}, home("home"))
			f.reconcile(f.claims, pod)
			f.expectGrant(pod, "home")
			f.grants.apiReader = interceptor.NewClient(f.api, funcs)
			f.delete(o)
			f.expectGrant(pod)
		})
	}
}

func TestThePodOfADeletedClaimGetsNothingMeantForTheNextClaim(t *testing.T) {
	f := newFixture(t)
	pod, claim := f.createClaimedPod("desk")
	f.reconcile(f.claims, pod)
	f.delete(claim)
	claim.SetResourceVersion("")
	f.must(f.api.Create(t.Context(), claim)) // another user's, with a new UID
	f.createObject("bob", v1alpha1.PodSelector{SandboxClaim: "desk"}, home("bob"))
	f.expectGrant(pod)
}
