package bindings

import (
	"context"
	"errors"
	"strings"
	"testing"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

const denied = v1alpha1.ReasonPolicyDenied

func folders(pattern v1alpha1.Pattern) v1alpha1.Rule {
	return v1alpha1.Rule{Home: &v1alpha1.PathRule{Path: pattern}, ReadOnly: new(false)}
}

// allow replaces the rules of the default policy.
func (f *fixture) allow(rules ...v1alpha1.Rule) {
	f.Helper()
	f.must(f.policies.Add(&v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: v1alpha1.DefaultPolicy}, Spec: v1alpha1.MountPolicySpec{Allow: rules}}))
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
	f.allow(folders("home/$(user)"), v1alpha1.Rule{Bridge: &v1alpha1.BridgeRule{UID: "*"}, ReadOnly: new(false)})
	f.createMountable("keys", "value")
	o := f.createObject("o", byName(pod), home("bob"), bucket("data"), secretMount("keys", "keys"),
		v1alpha1.Mount{Target: "own", Home: &v1alpha1.HomeSource{Path: "home/$(user)", OnlyWithOtherHome: true}},
		v1alpha1.Mount{Target: "implied", Bridge: &v1alpha1.BridgeSource{UID: "b1"}},
		v1alpha1.Mount{Target: "named", Bridge: &v1alpha1.BridgeSource{UID: "b2", SecretName: "keys"}},
		v1alpha1.Mount{Target: "copy", Bridge: &v1alpha1.BridgeSource{UID: "b3", SecretName: secretCopyName(pod, "keys")}})
	f.update(o, func() { o.Spec.User = "ada" })
	f.reconcile(f.credentials, pod)
	f.expectGrant(pod, "named")
	f.expectCopy(pod, "keys", "")
	if m := f.grantOf(pod).Mounts[0]; m.Secret != "keys" || len(f.grants.credentials.forPod(pod)) > 0 {
		t.Errorf("the entry is %+v, and the credentials are %v", m, f.grants.credentials.forPod(pod))
	}
	f.expectReady(o, metav1.ConditionFalse, denied, "implied: the MountPolicy default does not allow the Secret bridge-b1")
	if log := f.audit.String(); strings.Count(log, string(grant.CodePolicyDenied)) != 4 || !strings.Contains(log, `"policy":"default","user":"ada"`) {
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
	f.reconcile(f.secretCopies, pod)
	f.clock.Step(secretRetention)
	f.expectCopy(pod, "keys", "")
}

func TestAnEntryThatOutlivesItsBindingGetsNoSecretOfAnotherOwner(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.allow(v1alpha1.Rule{Secret: &v1alpha1.SecretRule{Name: "$(user)-keys"}})
	o := f.createObject("o", byName(pod), secretMount("openai-keys", "keys"))
	f.update(o, func() { o.Spec.User = "openai" })
	f.reconcile(f.secretCopies, pod)
	f.expectGrant(pod, "keys")

	f.delete(o)
	f.createMountable("openai-keys", "the company's")
	f.reconcile(f.secretCopies, pod)
	var secrets corev1.SecretList
	f.must(f.api.List(f.Context(), &secrets))
	if len(secrets.Items) != 1 {
		t.Errorf("the Secrets are %+v, want only the original", secrets.Items)
	}
}

func TestTheTokenOfAServiceAccountIsNotCopied(t *testing.T) {
	token := newSecret("token", "value")
	token.Type, token.Labels = corev1.SecretTypeServiceAccountToken, map[string]string{v1alpha1.MountableLabel: "true"}
	if problem := whyNotMountable(namespace, secret.Copy{Original: token.Name}, token); !strings.Contains(problem, "never copied") {
		t.Errorf("the problem is %q", problem)
	}
}

func TestADeniedCopyIsRevokedAfterTheGracePeriod(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), scratch())
	f.expectGrant(pod, "app")
	f.terminate(pod, 3600)
	f.allow()
	f.expectGrant(pod, "app")
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonUnmounting, "waiting for the unmount")
	f.clock.Step(gracePeriod)
	f.expectGrant(pod)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonUnmounting, "waiting for the unmount")
	f.report(pod, nil)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonNoPods, "")
}

func TestNothingChangesWhileThePolicyOrTheNamespaceIsUnknown(t *testing.T) {
	for _, forget := range []func(*fixture){
		func(f *fixture) { f.grants.policies = informers.Set{} },
		func(f *fixture) { f.grants.namespaces = informers.Set{} },
		func(f *fixture) { f.must(f.namespaces.Replace(nil, "")) },
	} {
		f := newFixture(t)
		pod := f.createPod("pod")
		small := &v1alpha1.CopyOnWriteRule{MaxSize: new(resource.MustParse("1Gi"))}
		f.allow(folders("**"), v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: small})
		o := f.createObject("o", byName(pod), home("kept"), scratch(), home("removed"))
		f.expectGrant(pod, "app", "kept", "removed")
		forget(f)
		f.update(o, func() { o.Spec.Mounts[2] = home("added") })
		f.expectGrant(pod, "app", "kept")
		f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "added: waiting for the controller")
		if f.audit.Len() > 0 || f.grantOf(pod).Mounts[0].Size != 1<<30 {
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
