package podmounts

import (
	"context"
	"errors"
	"strings"
	"testing"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

const denied = string(grant.CodePolicyDenied)

// allow replaces the rules of the default policy.
func (f *fixture) allow(rules ...v1alpha1.Rule) {
	f.Helper()
	f.must(f.policies.Add(&v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: v1alpha1.DefaultPolicy}, Spec: v1alpha1.MountPolicySpec{Allow: rules}}))
}

// expectSuspended reconciles a Pod's grant, and returns its only entry.
func (f *fixture) expectSuspended(pod *corev1.Pod, want bool) grant.Mount {
	f.Helper()
	f.expectGrant(pod, "app")
	m := f.grantOf(pod).Mounts[0]
	if m.Suspended != want || want && m.Secret != "" {
		f.Fatalf("the entry is %+v", m)
	}
	return m
}

// blockGrants restarts the reconcilers with an API server that accepts only revocations.
func (f *fixture) blockGrants() {
	f.restart(interceptor.Funcs{Patch: func(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, _ ...client.PatchOption) error {
		if p.Type() != types.JSONPatchType {
			return apierrors.NewConflict(corev1.Resource("pods"), o.GetName(), errors.New("the tenant was faster"))
		}
		return c.Patch(ctx, o, p)
	}})
}

func TestARefusedMountGetsNoCredentialsAndIsNoHome(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.allow(v1alpha1.Rule{Kind: "files", Source: "home/$(user)", Mode: "rw"}, v1alpha1.Rule{Kind: "local-bridge", Source: "*", Mode: "rw"})
	f.createMountable("keys", "value")
	o := f.createObject("o", byName(pod), home("bob"), bucket("data"), secretMount("keys", "keys"),
		v1alpha1.Mount{Kind: "files", Source: "home/$(user)", Target: "own", OnlyWithHome: true},
		v1alpha1.Mount{Kind: "local-bridge", Source: "b1", Target: "implied"},
		v1alpha1.Mount{Kind: "local-bridge", Source: "b2", Target: "named", Secret: "keys"},
		v1alpha1.Mount{Kind: "local-bridge", Source: "b3", Target: "copy", Secret: copyName(pod, "keys")})
	f.update(o, func() { o.Spec.User = "ada" })
	f.reconcile(f.credentials, pod)
	f.expectGrant(pod, "named")
	f.expectCopy(pod, "keys", "")
	if m := f.grantOf(pod).Mounts[0]; m.Secret != "keys" || len(f.grants.credentials.forPod(pod)) > 0 {
		t.Errorf("the entry is %+v, and the credentials are %v", m, f.grants.credentials.forPod(pod))
	}
	f.expectReady(o, metav1.ConditionFalse, denied, "implied: the MountPolicy default does not allow the Secret bridge-b1")
	if log := f.audit.String(); strings.Count(log, denied) != 4 || !strings.Contains(log, `"policy":"default","user":"ada"`) {
		t.Errorf("the audit log is %s", log)
	}
}

func TestARefusedMountLosesItsCopy(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createMountable("keys", "value")
	f.createObject("o", byName(pod), secretMount("keys", "keys"))
	f.expectCopy(pod, "keys", "value")
	f.expectGrant(pod, "keys")
	f.allow()
	f.expectGrant(pod)
	f.report(pod, nil)
	f.reconcile(f.copies, pod)
	f.clock.Step(secretRetention)
	f.expectCopy(pod, "keys", "")
}

func TestTheTokenOfAServiceAccountIsNotCopied(t *testing.T) {
	token := newSecret("token", "value")
	token.Type, token.Labels = corev1.SecretTypeServiceAccountToken, map[string]string{v1alpha1.MountableLabel: "true"}
	if problem := whyNotMountable(namespace, token.Name, token); !strings.Contains(problem, "never copied") {
		t.Errorf("the problem is %q", problem)
	}
}

func TestACopyOnWriteEntryIsSuspendedAndRestored(t *testing.T) {
	f := newFixture(t)
	pod, m := f.createPod("pod"), fork()
	m.Secret = "keys"
	f.createMountable("keys", "value")
	f.reportSnapshot(v1alpha1.SnapshotStored, commit)
	o := f.createObject("o", byName(pod), m)
	rule := v1alpha1.Rule{Kind: "git", Source: "**", MaxSize: "1Gi", Secrets: []v1alpha1.Pattern{"keys"}, Snapshots: []v1alpha1.Pattern{"warm"}}
	f.allow(rule)
	f.expectCopy(pod, "keys", "value")
	entry := f.expectSuspended(pod, false).Reset(f.clock.Now())
	text, err := grant.Encode([]grant.Mount{entry})
	f.must(err)
	f.update(pod, func() { pod.Annotations[names.Mounts] = text })

	f.update(o, func() { o.Spec.Mounts[0].Size = "2Gi" })
	f.expectSuspended(pod, false)
	f.expectReady(o, metav1.ConditionFalse, denied, "keeps the mount as it was")

	// The spec is allowed, but the tenant keeps it from replacing the entry, which is not.
	smaller := rule
	smaller.MaxSize = "512Mi"
	f.allow(smaller)
	f.update(o, func() { o.Spec.Mounts[0].Size = "512Mi" })
	f.blockGrants()
	f.expectCopy(pod, "keys", "value")
	f.expectSuspended(pod, true)

	f.restart(interceptor.Funcs{})
	f.must(f.snapshots.Replace(nil, ""))
	f.update(o, func() { o.Spec.Mounts[0].Size = "1Gi" })
	f.expectReady(o, metav1.ConditionFalse, denied, "its changes are kept")
	f.allow(rule)
	f.expectSuspended(pod, true) // until its Secret is in place
	f.expectCopy(pod, "keys", "value")
	if restored := f.expectSuspended(pod, false); restored != entry {
		t.Errorf("the entry is %+v, want %+v", restored, entry)
	}
}

func TestATerminatingPodIsSuspendedAfterTheGracePeriod(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), v1alpha1.Mount{Kind: "empty", Target: "app"})
	f.expectSuspended(pod, false)
	f.terminate(pod, 3600)
	f.allow()
	f.expectSuspended(pod, false)
	f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "waiting for the unmount")
	f.clock.Step(gracePeriod)
	f.expectSuspended(pod, true)
	f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "waiting for the unmount")
	f.report(pod, map[string]grant.Code{"app": grant.CodePolicyDenied})
	f.expectReady(o, metav1.ConditionFalse, reasonNoPods, "")
}

func TestOnlyAForkOfTheUsersOwnSnapshotNeedsNoRule(t *testing.T) {
	for _, owner := range []string{"ada", "bob"} {
		f := newFixture(t)
		pod, _ := f.createClaimedPod("pod")
		f.reconcile(f.claims, pod)
		o := f.createObject("o", v1alpha1.PodSelector{SandboxClaim: "pod"}, fork())
		f.update(o, func() { o.Spec.User = "ada" })
		f.reportSnapshot(v1alpha1.SnapshotStored, commit).Spec.User = owner
		f.expectSuspended(pod, false)

		f.reportSnapshot(v1alpha1.SnapshotStored, commit).Spec.User = map[string]string{"ada": "bob", "bob": "ada"}[owner]
		f.restart(interceptor.Funcs{})
		f.allow(v1alpha1.Rule{Kind: "git", Source: "**"})
		if m := f.expectSuspended(pod, owner != "ada"); v1alpha1.OriginName(m.UID) != o.Name {
			t.Errorf("the uid is %s", m.UID)
		}
		f.update(o, func() { o.Spec.User = "eve" })
		f.expectSuspended(pod, true)
	}
}

func TestARefusalDoesNotRevealWhetherASnapshotExists(t *testing.T) {
	f := newFixture(t)
	f.allow(v1alpha1.Rule{Kind: "git", Source: "**"})
	o := f.createObject("o", byName(f.createPod("pod")), fork())
	absent := f.expectReady(o, metav1.ConditionFalse, denied, "with the snapshot warm")
	f.reportSnapshot(v1alpha1.SnapshotStored, commit) // without a user, like the object
	f.expectReady(o, metav1.ConditionFalse, denied, absent.Message)
}

func TestNothingChangesWhileThePolicyOrTheNamespaceIsUnknown(t *testing.T) {
	for _, forget := range []func(*fixture){
		func(f *fixture) { f.grants.policies = informers.Set{} },
		func(f *fixture) { f.grants.namespaces = informers.Set{} },
		func(f *fixture) { f.must(f.namespaces.Replace(nil, "")) },
	} {
		f := newFixture(t)
		pod := f.createPod("pod")
		o := f.createObject("o", byName(pod), home("kept"), v1alpha1.Mount{Kind: "empty", Target: "app"}, home("removed"))
		f.expectGrant(pod, "app", "kept", "removed")
		forget(f)
		f.update(o, func() { o.Spec.Mounts[2] = home("added") })
		f.expectGrant(pod, "app", "kept")
		f.expectReady(o, metav1.ConditionFalse, reasonWaiting, "added: waiting for the controller")
		if f.audit.Len() > 0 || strings.Contains(pod.Annotations[names.Mounts], `"off"`) {
			t.Errorf("the audit log is %s, and the grant %s", &f.audit, pod.Annotations[names.Mounts])
		}
	}
}

func TestAnAuthorIsRecheckedAndAnErrorKeepsTheLastReview(t *testing.T) {
	f := newFixture(t)
	var outage error
	allowed, reviews := true, 0
	authorizer := interceptor.Funcs{Create: func(_ context.Context, _ client.WithWatch, o client.Object, _ ...client.CreateOption) error {
		reviews++
		o.(*authorizationv1.SubjectAccessReview).Status.Allowed = allowed
		return outage
	}}
	f.restart(authorizer)
	pod := f.createPod("pod")
	o := f.createObject("o", v1alpha1.PodSelector{Name: pod.Name, UID: pod.UID}, home("a"))
	f.update(o, func() { o.Spec.Author = &v1alpha1.Author{Name: "ada"} })
	f.expectGrant(pod)
	f.reconcile(f.authors, o)
	if next := f.reconcile(f.authors, o); reviews != 2 || next < recheckInterval/2 || next > recheckInterval {
		t.Errorf("after %d reviews, the next is due in %s", reviews, next)
	}
	f.expectGrant(pod, "a")
	f.update(o, func() { o.Spec.Mounts, o.Generation = append(o.Spec.Mounts, home("b")), o.Generation+1 })
	f.expectGrant(pod, "a")
	f.reconcile(f.authors, o)

	allowed, outage = false, errors.New("unavailable")
	f.clock.Step(recheckInterval)
	if _, err := f.authors.Reconcile(t.Context(), requestFor(o)); !errors.Is(err, outage) {
		t.Errorf("got %v", err)
	}
	f.expectGrant(pod, "a", "b")
	f.restart(authorizer)
	f.expectGrant(pod, "a", "b")
	outage = nil
	if next := f.reconcile(f.authors, o); next > recheckInterval/deniedRechecks {
		t.Errorf("a denied author is rechecked in %s", next)
	}
	f.expectGrant(pod)

	f.delete(pod)
	f.clock.Step(recheckInterval)
	reviews = 0
	if next := f.reconcile(f.authors, o); next != 0 || reviews != 0 {
		t.Errorf("without the Pod there are %d reviews, and the next is due in %s", reviews, next)
	}
}
