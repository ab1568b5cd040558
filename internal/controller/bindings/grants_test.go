package bindings

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

const tenYears = 10 * 365 * 24 * 3600

// failClaimLookups fails every request for a SandboxClaim.
func failClaimLookups() interceptor.Funcs {
	return interceptor.Funcs{Get: func(ctx context.Context, c client.WithWatch, key client.ObjectKey, o client.Object, options ...client.GetOption) error {
		if _, ok := o.(*metav1.PartialObjectMetadata); ok {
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
	o := f.createObject("bob", v1alpha1.PodSelector{SandboxClaim: "desk"}, home("bob"))
	f.expectGrant(pod) // although the watch still has the first claim
	f.update(o, func() {
		o.OwnerReferences = []metav1.OwnerReference{*metav1.NewControllerRef(claim, claim.GroupVersionKind())}
	})
	f.expectGrant(pod)
}

func TestABindingRecordsItsClaimBeforeItMountsAndServesNoOther(t *testing.T) {
	for name, pods := range map[string]v1alpha1.PodSelector{"claim": {SandboxClaim: "desk"}, "Pod": {Name: "desk"}} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			pod, claim := f.createClaimedPod("desk")
			o := f.createObject("ada", pods, home("ada"))
			f.reconcile(f.claims, pod)
			if f.reconcile(f.grants, pod); len(f.grantOf(pod).Mounts) > 0 {
				t.Error("it has mounted before its status has the claim")
			}
			f.expectGrant(pod, "ada")

			sandbox := claim.DeepCopy()
			sandbox.SetAPIVersion(agentsandbox.Sandboxes().APIVersion)
			sandbox.SetKind(agentsandbox.Sandboxes().Kind)
			for _, deleted := range []client.Object{claim, sandbox, pod} {
				f.delete(deleted)
			}
			f.reconcile(f.statuses, o)
			f.restart(interceptor.Funcs{})
			next, _ := f.createClaimedPod("desk")
			f.reconcile(f.claims, next)
			f.expectGrant(next)

			other, _ := f.createClaimedPod("other")
			f.reconcile(f.claims, other)
			f.update(o, func() { o.Spec.Pods = v1alpha1.PodSelector{SandboxClaim: "other"} })
			f.expectGrant(other, "ada")
		})
	}
}

func TestOnlyAClaimThatOwnsThePodAndLabelsItGetsItsMounts(t *testing.T) {
	f := newFixture(t)
	pod, claim := f.createClaimedPod("ada")
	_, other := f.createClaimedPod("bob")
	f.createObject("ada", v1alpha1.PodSelector{SandboxClaim: "ada"}, home("ada"))
	f.createObject("bob", v1alpha1.PodSelector{SandboxClaim: "bob"}, home("bob"))
	label := func(uid string, want ...string) {
		t.Helper()
		f.update(pod, func() { pod.Labels[agentsandbox.ClaimUIDLabel] = uid })
		f.reconcile(f.claims, pod)
		f.expectGrant(pod, want...)
	}
	label(string(other.GetUID()))
	label(string(claim.GetUID()), "ada")
	label(string(other.GetUID()), "ada")

	// The watches report that the Sandbox has another claim after all.
	other.Object["status"] = map[string]any{"sandbox": map[string]any{"name": "ada"}}
	sandbox := &metav1.ObjectMeta{
		Namespace: namespace, Name: "ada", UID: pod.OwnerReferences[0].UID,
		OwnerReferences: []metav1.OwnerReference{*metav1.NewControllerRef(other, other.GroupVersionKind())},
	}
	f.must(errors.Join(f.sandboxClaims.Add(agentsandbox.Strip(other)), f.sandboxes.Add(agentsandbox.Strip(sandbox))))
	label(string(claim.GetUID()))
}

func TestReplacingAnObjectDoesNotWriteThePod(t *testing.T) {
	f := newFixture(t)
	f.grants.ReplaceDelay = time.Second
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), home("home"))
	f.expectGrant(pod, "home")
	version := pod.ResourceVersion
	f.delete(o)
	f.expectGrant(pod, "home")
	o = f.createObject("o", byName(pod), home("home"))
	if f.expectGrant(pod, "home"); pod.ResourceVersion != version {
		t.Error("the Pod was written")
	}

	f.clock.Step(time.Hour)
	f.delete(o)
	if delay := f.expectGrant(pod, "home"); delay != time.Second {
		t.Errorf("the revocation is requeued after %s", delay)
	}
	f.clock.Step(time.Second)
	f.expectGrant(pod)
}

func TestADeletedObjectDelaysNoOtherChange(t *testing.T) {
	f := newFixture(t)
	f.grants.ReplaceDelay = time.Hour
	pod := f.createPod("pod")
	first, denied := f.createObject("first", byName(pod), home("first")), f.createObject("denied", byName(pod), home("denied"))
	f.expectGrant(pod, "denied", "first")
	f.delete(first)
	second := f.createObject("second", byName(pod), home("second"))
	f.expectGrant(pod, "denied", "second")
	f.delete(second)
	f.update(denied, func() { denied.Spec.Policy = "absent" })
	f.expectGrant(pod)
}

// expectMissing reconciles a Pod's grant, and checks its entries as "TARGET:MISSING".
func (f *fixture) expectMissing(pod *corev1.Pod, want ...string) {
	f.Helper()
	f.reconcile(f.grants, pod)
	var got []string
	for _, m := range f.grantOf(pod).Mounts {
		got = append(got, m.Target+":"+m.Missing)
	}
	if !slices.Equal(got, want) {
		f.Fatalf("the entries are %q, want %q", got, want)
	}
}

func TestEntriesNameWhatTheirRequestLacks(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createObject("other", byName(pod), home("other"))
	o := f.createObject("o", byName(pod), home("a"), bucket("b"))
	f.update(o, func() {
		o.Spec.Attachments = []v1alpha1.Attachment{
			{UID: "1", Kind: "files", Delivery: "mount", Source: "c", Target: "c"}, {UID: "2", Kind: "files", Delivery: "local-bridge", Target: "d"},
		}
	})
	f.expectMissing(pod, "a:b", "c:", "other:")
	f.reconcile(f.credentials, pod)
	f.expectMissing(pod, "a:", "b:", "c:", "other:")

	f.report(pod, nil)
	f.update(o, func() { o.Spec.Mounts = append(o.Spec.Mounts, home("other")) })
	if f.expectMissing(pod, "a:other", "b:other", "c:", "other:"); pod.Annotations[names.Ready] == "" {
		t.Error("the status was removed, although no mount has changed")
	}

	// Only the first half of a correction can be written.
	f.update(o, func() { o.Spec.Mounts = []v1alpha1.Mount{homeAt("corrected", "a"), bucket("b")} })
	f.blockGrants()
	f.expectMissing(pod, "b:a", "c:", "other:")
}

func TestARevocationNeedsNoRoomToMarkWhatIsMissing(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createObject("o", byName(pod), home("a"), home("b"))
	f.expectGrant(pod, "a", "b")
	f.allow(folders("home/a"))
	tooLong := apierrors.NewInvalid(schema.GroupKind{}, "", field.ErrorList{field.TooLong(field.NewPath("annotations"), "", 0)})
	f.restart(interceptor.Funcs{
		Patch: func(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, _ ...client.PatchOption) error {
			if body, _ := p.Data(o); strings.Contains(string(body), "missing") {
				return tooLong
			}
			return c.Patch(ctx, o, p)
		},
		Update: func(ctx context.Context, c client.WithWatch, o client.Object, _ ...client.UpdateOption) error {
			if strings.Contains(o.GetAnnotations()[names.Mounts], "missing") {
				return tooLong
			}
			return c.Update(ctx, o)
		},
	})
	f.expectMissing(pod, "a:")
}

// Creating the object and the agent's status are the other two of the five writes that a binding may cost.
func TestABindingWithASecretCostsTheControllerThreeWrites(t *testing.T) {
	f := newFixture(t)
	var writes []string
	count := func(what string, err error) error {
		if err == nil {
			writes = append(writes, what)
		}
		return err
	}
	f.restart(interceptor.Funcs{
		Create: func(ctx context.Context, c client.WithWatch, o client.Object, _ ...client.CreateOption) error {
			return count("copy", c.Create(ctx, o))
		},
		Patch: func(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, _ ...client.PatchOption) error {
			return count("grant", c.Patch(ctx, o, p))
		},
		SubResourceUpdate: func(ctx context.Context, c client.Client, _ string, o client.Object, _ ...client.SubResourceUpdateOption) error {
			return count("status", c.Status().Update(ctx, o))
		},
	})
	f.grants.WaitReportDelay = time.Second
	f.createMountable("keys", "value")
	f.reportSnapshot(v1alpha1.ReasonStored)
	o := f.createObject("o", v1alpha1.PodSelector{Name: "pod"}, home("home"), secretMount("keys", "keys"), snapshotCopy())
	f.update(o, func() {
		o.Spec.Attachments = []v1alpha1.Attachment{{UID: "a", Kind: "files", Delivery: "mount", Source: "a", Target: "a"}}
	})
	f.reconcile(f.statuses, o)
	pod := f.createPod("pod")
	f.reconcile(f.secretCopies, pod)
	f.reconcile(f.grants, pod)
	f.reconcile(f.statuses, o)
	f.report(pod, nil)
	f.reconcile(f.grants, pod)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")
	if want := []string{"copy", "grant", "status"}; !slices.Equal(writes, want) || len(f.events.Events) > 0 {
		t.Errorf("the writes are %q with %d Events, want %q", writes, len(f.events.Events), want)
	}
}

func TestAPodThatItsClaimNoLongerOwnsKeepsWhatItHasAndGetsNothingNew(t *testing.T) {
	for name, release := range map[string]func(*fixture) error{
		"the claim is deleted":   func(f *fixture) error { return f.sandboxClaims.Replace(nil, "") },
		"the Sandbox is deleted": func(f *fixture) error { return f.sandboxes.Replace(nil, "") },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			pod, _ := f.createClaimedPod("desk")
			f.reconcile(f.claims, pod)
			o := f.createObject("o", v1alpha1.PodSelector{SandboxClaim: "desk"}, home("team"))
			attach := func(uid string) {
				f.update(o, func() {
					o.Spec.Attachments = append(o.Spec.Attachments, v1alpha1.Attachment{UID: uid, Kind: "dataset", Delivery: "client"})
				})
			}
			attach("adas")
			f.expectGrant(pod, "team")
			f.must(release(f))
			f.reconcile(f.claims, pod)
			attach("bobs")
			f.createObject("later", o.Spec.Pods, home("bob"))
			f.expectGrant(pod, "team")
			if got := datalayer.PodAttachments(pod); len(got) != 1 || got[0].UID != "adas" {
				t.Errorf("the attachments are %+v", got)
			}
		})
	}
}
