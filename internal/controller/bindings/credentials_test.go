package bindings

import (
	"context"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
)

// mountWithSecret creates a Pod and an object with one mount, and reconciles until that is mounted.
func (f *fixture) mountWithSecret(m v1alpha1.Mount) (*corev1.Pod, *v1alpha1.MountBinding, *corev1.Secret) {
	f.Helper()
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), m)
	f.expectGrant(pod) // not before its Secret exists
	f.reconcile(f.credentials, pod)
	f.expectGrant(pod, m.Target)
	f.report(pod, nil)
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: f.grantOf(pod).Mounts[0].Secret}}
	f.reload(secret)
	return pod, o, secret
}

// expectValue reconciles a Pod's credentials, checks a value of its Secret and returns the RequeueAfter.
func (f *fixture) expectValue(pod *corev1.Pod, secret *corev1.Secret, key, want string) time.Duration {
	f.Helper()
	requeue, uid := f.reconcile(f.credentials, pod), secret.UID
	f.reload(secret)
	if got := string(secret.Data[key]); got != want || secret.UID != uid {
		f.Fatalf("the Secret has %s=%q and the UID %s, want %q and %s", key, got, secret.UID, want, uid)
	}
	return requeue
}

func TestASessionIsRefreshedInPlaceBeforeItExpires(t *testing.T) {
	f := newFixture(t)
	pod, _, secret := f.mountWithSecret(bucket("taxi"))
	if owners := secret.OwnerReferences; len(owners) != 1 || owners[0].UID != pod.UID {
		t.Errorf("the Secret is owned by %v", owners)
	}
	due := f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-1")
	if due < sessionLifetime*3/8 || due > sessionLifetime*3/4 {
		t.Fatalf("the refresh is due after %s", due)
	}
	f.clock.Step(due - time.Second)
	f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-1")
	f.clock.Step(time.Second)
	due = f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-2")

	f.terminate(pod, tenYears) // it may still be saving files
	f.clock.Step(due)
	f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-3")
}

func TestAnOutageOfTheAPIServerDelaysASessionButDoesNotFailIt(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	o := f.createObject("o", byName(pod), bucket("taxi"))
	f.restart(failSecretCreation(context.DeadlineExceeded))
	f.reconcile(f.credentials, pod)
	f.expectGrant(pod)
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonInProgress, "waiting for the API server")
}

func TestARestartedControllerKeepsASessionUntilItIsDue(t *testing.T) {
	f := newFixture(t)
	pod, _, secret := f.mountWithSecret(bucket("taxi"))
	f.clock.Step(sessionLifetime - 8*time.Second)
	f.restart(interceptor.Funcs{})
	f.expectGrant(pod, "taxi") // before the Secrets have been listed
	due := f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-1")
	if due > 6*time.Second {
		t.Fatalf("the refresh is due after %s", due)
	}
	f.clock.Step(due)
	f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-2")

	f.clock.Step(2 * sessionLifetime)
	f.restart(interceptor.Funcs{})
	f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-3")
}

func TestAFailedRefreshBacksOffAndIsReportedOnceTheSessionHasExpired(t *testing.T) {
	f := newFixture(t)
	pod, o, secret := f.mountWithSecret(bucket("taxi"))
	expires := f.clock.Now().Add(sessionLifetime)
	f.issuer.err = &grant.Refusal{Code: grant.CodeSecretRefused, Message: "access denied"}
	f.clock.Step(sessionLifetime * 3 / 4)
	for backoff := time.Second; !f.clock.Now().After(expires); backoff = min(2*backoff, maxSessionBackoff) {
		retry := f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-1")
		if retry < backoff/2 || retry > backoff {
			t.Fatalf("the retry is after %s, want %s to %s", retry, backoff/2, backoff)
		}
		f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")
		f.clock.Step(retry)
	}
	f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonSecretRefused, "taxi: access denied")
	f.expectGrant(pod, "taxi")

	f.issuer.err = nil
	f.reconcile(f.credentials, pod)
	f.expectReady(o, metav1.ConditionTrue, v1alpha1.ReasonMounted, "")
}

func TestARejectedBridgeTokenIsCopiedAgainSoon(t *testing.T) {
	f := newFixture(t)
	bridge := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "bridge-b9"}, Data: map[string][]byte{
		admin.KeyMountToken: []byte("wrong"), admin.KeyRelayURL: []byte("wss://relay.example.org/bridges/b9"),
	}}
	f.must(f.api.Create(t.Context(), bridge))
	pod, _, secret := f.mountWithSecret(v1alpha1.Mount{Target: "thesis", Bridge: &v1alpha1.BridgeSource{UID: "b9"}})
	f.report(pod, map[string]grant.Code{"thesis": grant.CodeSecretRefused})
	if due := f.expectValue(pod, secret, admin.KeyMountToken, "wrong"); due != maxBridgeBackoff {
		t.Fatalf("the refresh is due after %s", due)
	}
	f.update(bridge, func() { bridge.Data[admin.KeyMountToken] = []byte("right") })
	f.clock.Step(maxBridgeBackoff)
	f.expectValue(pod, secret, admin.KeyMountToken, "right")
}

func TestASecretIsKeptForUploadsAfterTheUnmount(t *testing.T) {
	f := newFixture(t)
	pod, o, secret := f.mountWithSecret(bucket("taxi"))
	f.delete(o)
	f.expectGrant(pod)
	f.restart(interceptor.Funcs{})
	f.reconcile(f.credentials, pod)
	f.clock.Step(time.Hour) // the agent has not confirmed the unmount
	f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-1")

	f.report(pod, nil)
	if due := f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-1"); due != secretRetention {
		t.Fatalf("the deletion is due after %s", due)
	}
	f.clock.Step(secretRetention - time.Second)
	f.expectValue(pod, secret, awscreds.KeyAccessKeyID, "key-1")
	f.clock.Step(time.Second)
	requeue := f.reconcile(f.credentials, pod)
	if err := f.api.Get(t.Context(), client.ObjectKeyFromObject(secret), secret); !apierrors.IsNotFound(err) || requeue != 0 {
		t.Errorf("reading the Secret returns %v, and the Pod is requeued after %s", err, requeue)
	}
}

func TestOnlyReadOnlyMountsOfOneRoleAndSourceShareASessionAndRotateTogether(t *testing.T) {
	f := newFixture(t)
	mount := func(name, prefix string, readOnly bool) (expect func(key string) time.Duration, pod *corev1.Pod) {
		pod, m := f.createPod(name), bucket(prefix)
		m.ReadOnly = &readOnly
		f.createObject(name, byName(pod), m)
		f.reconcile(f.credentials, pod)
		f.expectGrant(pod, prefix)
		f.report(pod, nil)
		secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: f.grantOf(pod).Mounts[0].Secret}}
		f.reload(secret)
		return func(key string) time.Duration { return f.expectValue(pod, secret, awscreds.KeyAccessKeyID, key) }, pod
	}
	first, _ := mount("first", "taxi", true)
	f.clock.Step(10 * time.Minute)
	second, _ := mount("second", "taxi", true)
	writer, _ := mount("writer", "taxi", false)
	other, _ := mount("other", "bus", true)
	writer("key-2")
	other("key-3")

	f.restart(interceptor.Funcs{})
	due := first("key-1")
	if got := second("key-1"); got != due {
		t.Fatalf("the refreshes are due after %s and %s", due, got)
	}
	f.clock.Step(due)
	first("key-4")
	rejected, pod := mount("rejected", "taxi", true)
	f.report(pod, map[string]grant.Code{"taxi": grant.CodeSecretRefused})
	f.clock.Step(rejected("key-4"))
	rejected("key-5")
	second("key-4")
}
