package bindings

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
)

func secretMount(name, target string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Secret: &v1alpha1.SecretSource{Name: name}}
}

func newSecret(name, value string) *corev1.Secret {
	return &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Data: map[string][]byte{"key": []byte(value)}}
}

func secretCopyName(pod *corev1.Pod, original string) string {
	return secret.CopyName(string(pod.UID), original)
}

// createMountable creates an opted-in Secret that the watch has reported.
func (f *fixture) createMountable(name, value string) *corev1.Secret {
	f.Helper()
	s := newSecret(name, value)
	s.Labels = map[string]string{v1alpha1.MountableLabel: "true"}
	f.must(f.api.Create(f.Context(), s))
	f.must(f.watched.Add(&metav1.PartialObjectMetadata{ObjectMeta: s.ObjectMeta}))
	return s
}

func (f *fixture) deleteMountable(s *corev1.Secret) {
	f.Helper()
	f.delete(s)
	f.must(f.watched.Delete(s))
}

func (f *fixture) createOwned(pod *corev1.Pod, name string) *corev1.Secret {
	f.Helper()
	s := newSecret(name, "own")
	s.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: pod.Name, UID: pod.UID}}
	f.must(f.api.Create(f.Context(), s))
	return s
}

// expectCopy reconciles a Pod's copies, checks the value of one ("" if it must not exist) and returns the
// RequeueAfter.
func (f *fixture) expectCopy(pod *corev1.Pod, original, want string) time.Duration {
	f.Helper()
	requeue := f.reconcile(f.secretCopies, pod)
	var s corev1.Secret
	f.must(client.IgnoreNotFound(f.api.Get(f.Context(), client.ObjectKey{Namespace: namespace, Name: secretCopyName(pod, original)}, &s)))
	if got := string(s.Data["key"]); got != want {
		f.Fatalf("the copy of %s has %q, want %q", original, got, want)
	}
	return requeue
}

// expectReads reconciles a Pod's grant, and checks that its only entry reads the named Secret.
func (f *fixture) expectReads(pod *corev1.Pod, want string) {
	f.Helper()
	f.reconcile(f.grants, pod)
	if mounts := f.grantOf(pod).Mounts; len(mounts) != 1 || secretOf(mounts[0]) != want {
		f.Fatalf("the grant is %+v, want one entry that reads %s", mounts, want)
	}
}

// failSecretReads fails every request that gets a Secret.
func failSecretReads(err error) interceptor.Funcs {
	return interceptor.Funcs{Get: func(ctx context.Context, c client.WithWatch, key client.ObjectKey, o client.Object, options ...client.GetOption) error {
		if _, ok := o.(*corev1.Secret); ok {
			return err
		}
		return c.Get(ctx, key, o, options...)
	}}
}

func forbidden() error {
	return apierrors.NewForbidden(corev1.Resource("secrets"), "", errors.New("no Role"))
}

func TestASecretIsGrantedOnlyAfterItsCopyExistsAndIsNotPolled(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createMountable("keys", "one")
	f.createObject("o", byName(pod), secretMount("keys", "keys"), home("home"))
	f.expectGrant(pod) // the whole request takes one write
	if requeue := f.expectCopy(pod, "keys", "one"); requeue != 0 {
		t.Errorf("the Pod is requeued after %s", requeue)
	}
	f.expectGrant(pod, "home", "keys")
	for _, m := range f.grantOf(pod).Mounts {
		if m.Target == "keys" && (m.Source != "keys" || m.Secret != secretCopyName(pod, "keys") || m.Mode != grant.ReadOnly) {
			t.Errorf("the entry is %+v", m)
		}
	}
}

func TestAnOptionalSecretIsEmptyOnlyWhileItIsAbsent(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	optional := secretMount("keys", "keys")
	optional.Secret.Optional = true
	f.createObject("o", byName(pod), optional)
	expect := func(value string, exists bool) {
		t.Helper()
		requeue := f.expectCopy(pod, "keys", value)
		err := f.api.Get(f.Context(), client.ObjectKey{Namespace: namespace, Name: secretCopyName(pod, "keys")}, &corev1.Secret{})
		if isPolled := requeue != 0; exists != (err == nil) || exists == isPolled {
			t.Fatalf("reading the copy gives %v, and the Pod is requeued after %s", err, requeue)
		}
		f.expectReads(pod, secretCopyName(pod, "keys"))
	}
	expect("", true)
	original := f.createMountable("keys", "one")
	expect("one", true)
	f.deleteMountable(original)
	expect("", true)

	unlabelled := newSecret("keys", "private")
	f.must(f.api.Create(f.Context(), unlabelled))
	f.restart(interceptor.Funcs{})
	expect("", false)

	f.delete(unlabelled)
	f.createObject("required", byName(pod), secretMount("keys", "required"))
	f.restart(interceptor.Funcs{})
	if requeue := f.expectCopy(pod, "keys", ""); requeue == 0 {
		t.Error("a mount that requires the Secret gets an empty copy")
	}
}

func TestTheGrantAnnouncesEachVersionOfACopyAndKeepsItsHash(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	original := f.createMountable("keys", "one")
	f.createObject("o", byName(pod), secretMount("keys", "keys"))
	f.expectCopy(pod, "keys", "one")
	f.expectGrant(pod, "keys")
	hash := f.grantOf(pod).Hash
	expectVersion := func(want string) {
		t.Helper()
		f.expectGrant(pod, "keys")
		if set := f.grantOf(pod); set.Mounts[0].SecretVersion != want || set.Hash != hash {
			t.Errorf("the grant is %+v, want the version %q and the hash %s", set, want, hash)
		}
	}

	original.Data["key"] = []byte("two")
	f.must(f.api.Update(f.Context(), original))
	f.must(f.watched.Update(&metav1.PartialObjectMetadata{ObjectMeta: original.ObjectMeta}))
	f.expectCopy(pod, "keys", "two")
	expectVersion(original.ResourceVersion)
	f.restart(interceptor.Funcs{})
	expectVersion(original.ResourceVersion)
	f.deleteMountable(original)
	f.expectCopy(pod, "keys", "")
	expectVersion("")
}

func TestACopyIsPolledUntilTheWatchReportsItsOriginal(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	original := f.createMountable("keys", "one")
	f.must(f.watched.Delete(original))
	f.createObject("o", byName(pod), secretMount("keys", "keys"))
	requeue := f.expectCopy(pod, "keys", "one")
	f.delete(original)
	f.clock.Step(requeue)
	f.expectCopy(pod, "keys", "")
}

func TestARestartedControllerKeepsItsEntriesWhileSecretsCannotBeRead(t *testing.T) {
	for _, err := range []error{errors.New("connection refused"), forbidden()} {
		f := newFixture(t)
		pod := f.createPod("pod")
		f.createMountable("keys", "one")
		f.createOwned(pod, "own")
		o := f.createObject("o", byName(pod), secretMount("keys", "keys"), secretMount("own", "own"))
		f.expectCopy(pod, "keys", "one")
		f.expectGrant(pod, "keys", "own")
		before := f.grantOf(pod).Hash

		f.restart(failSecretReads(err))
		f.expectGrant(pod, "keys", "own")
		f.expectCopy(pod, "keys", "one")
		if f.expectGrant(pod, "keys", "own"); f.grantOf(pod).Hash != before {
			t.Errorf("%v: the grant has changed to %+v", err, f.grantOf(pod).Mounts)
		}
		f.delete(o)
		f.expectGrant(pod)
	}
}

// failSecretCreation fails every request that creates a Secret.
func failSecretCreation(err error) interceptor.Funcs {
	return interceptor.Funcs{Create: func(ctx context.Context, c client.WithWatch, o client.Object, options ...client.CreateOption) error {
		if _, ok := o.(*corev1.Secret); ok {
			return err
		}
		return c.Create(ctx, o, options...)
	}}
}

func TestAnOutageOfTheAPIServerDelaysASecretButDoesNotFailIt(t *testing.T) {
	for name, c := range map[string]struct {
		fault  interceptor.Funcs
		reason string
	}{
		"a read is throttled": {failSecretReads(apierrors.NewTooManyRequests("busy", 1)), v1alpha1.ReasonInProgress},
		"a write times out":   {failSecretCreation(context.DeadlineExceeded), v1alpha1.ReasonInProgress},
		"a write gets a 503":  {failSecretCreation(apierrors.NewServiceUnavailable("down")), v1alpha1.ReasonInProgress},
		"a write is denied":   {failSecretCreation(forbidden()), v1alpha1.ReasonSecretRefused},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			pod := f.createPod("pod")
			f.createMountable("keys", "one")
			o := f.createObject("o", byName(pod), secretMount("keys", "keys"))
			f.restart(c.fault)
			if f.expectCopy(pod, "keys", "") == 0 {
				t.Error("the copy is not tried again")
			}
			f.expectGrant(pod)
			f.expectReady(o, metav1.ConditionFalse, c.reason, "the Secret keys")
		})
	}
}

func TestAPodsOwnSecretIsUsedDirectly(t *testing.T) {
	for name, funcs := range map[string]interceptor.Funcs{"readable": {}, "forbidden": failSecretReads(forbidden())} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.restart(funcs)
			pod := f.createPod("pod")
			own := f.createOwned(pod, "own")
			f.createObject("o", byName(pod), v1alpha1.Mount{Target: "photos", Bucket: &v1alpha1.BucketSource{Name: "photos", SecretName: "own"}})
			if requeue := f.expectCopy(pod, "own", ""); requeue != 0 {
				t.Errorf("the Pod is requeued after %s", requeue)
			}
			f.expectReads(pod, "own")

			f.delete(own) // the bucket keeps working until its session expires
			f.restart(funcs)
			f.expectReads(pod, "own")
			f.expectCopy(pod, "own", "")
			f.expectReads(pod, "own")
		})
	}
}

// A Secret that a Pod owns can only be created after the Pod.
func TestAPodsOwnSecretMayBeCreatedAfterTheRefusal(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createObject("o", byName(pod), secretMount("late", "keys"))
	requeue := f.expectCopy(pod, "late", "")
	f.expectReads(pod, secretCopyName(pod, "late"))
	f.createOwned(pod, "late")
	f.clock.Step(requeue)
	f.expectCopy(pod, "late", "")
	f.expectReads(pod, "late")
}

func TestEachReasonToRefuseASecretIsReportedOnce(t *testing.T) {
	f := newFixture(t)
	pod, other := f.createPod("pod"), f.createPod("other")
	o := f.createObject("o", byName(pod), secretMount("keys", "keys"))
	expect := func(text string) {
		t.Helper()
		f.clock.Step(maxSecretCopyBackoff)
		f.expectCopy(pod, "keys", "")
		f.expectGrant(pod, "keys")
		f.expectGrant(pod, "keys")
		f.expectReady(o, metav1.ConditionFalse, v1alpha1.ReasonSecretRefused, text)
		if n := len(f.events.Events); n != 1 {
			t.Fatalf("there are %d new Events", n)
		}
		if event := <-f.events.Events; !strings.HasPrefix(event, "Warning NodeMountRefused keys: ") || !strings.Contains(event, text) {
			t.Errorf("the Event is %q, want %q", event, text)
		}
	}
	expect("the Secret keys does not exist")
	s := newSecret("keys", "one")
	s.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: other.Name, UID: pod.UID}} // forged
	f.must(f.api.Create(t.Context(), s))
	expect("belongs to another Pod")
	f.update(s, func() { s.OwnerReferences = nil })
	expect("run `kubectl label secret keys -n sandboxes --overwrite mounts.datalayer.io/mountable=true`")
	f.update(s, func() {
		s.Labels = map[string]string{v1alpha1.MountableLabel: "true"}
		s.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: other.Name, UID: other.UID}}
	})
	expect("belongs to another Pod")
	if log := f.audit.String(); strings.Count(log, string(grant.CodeSecretRefused)) != 1 {
		t.Errorf("the audit log is %s", log)
	}
}

func TestACopyIsDeletedAfterItsLastMount(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createMountable("keys", "one")
	first := f.createObject("first", byName(pod), secretMount("keys", "keys"))
	second := f.createObject("second", byName(pod), v1alpha1.Mount{Target: "photos", Bucket: &v1alpha1.BucketSource{Name: "photos", SecretName: "keys"}})
	f.expectCopy(pod, "keys", "one")
	f.expectGrant(pod, "keys", "photos")
	f.delete(first)
	f.expectGrant(pod, "photos")
	f.report(pod, nil)
	if requeue := f.expectCopy(pod, "keys", "one"); requeue != 0 {
		t.Fatalf("a deletion is due after %s", requeue)
	}
	f.delete(second)
	f.expectGrant(pod)
	f.report(pod, nil)
	f.restart(interceptor.Funcs{})
	f.clock.Step(f.expectCopy(pod, "keys", "one"))
	f.expectCopy(pod, "keys", "")
}

func TestACopyIsDeletedWithItsOriginalDuringTheGracePeriod(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	original := f.createMountable("keys", "one")
	o := f.createObject("o", byName(pod), secretMount("keys", "keys"))
	f.expectCopy(pod, "keys", "one")
	f.expectGrant(pod, "keys")
	f.terminate(pod, 30)
	f.delete(o)
	f.expectGrant(pod, "keys")
	f.deleteMountable(original)
	f.expectCopy(pod, "keys", "")
}

func TestADeletedCopyIsRestoredWhenTheAgentRefusesIt(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	f.createMountable("keys", "one")
	f.createObject("o", byName(pod), secretMount("keys", "keys"))
	f.expectCopy(pod, "keys", "one")
	f.expectGrant(pod, "keys")
	f.delete(newSecret(secretCopyName(pod, "keys"), ""))
	f.report(pod, map[string]grant.Code{"keys": grant.CodeSecretRefused})
	f.clock.Step(f.expectCopy(pod, "keys", ""))
	f.expectCopy(pod, "keys", "one")
}
