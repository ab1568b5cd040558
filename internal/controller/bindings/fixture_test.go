package bindings

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/uuid"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	clienttesting "k8s.io/client-go/testing"
	toolscache "k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"
	clocktesting "k8s.io/utils/clock/testing"
	"k8s.io/utils/lru"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

const (
	namespace        = "sandboxes"
	releaseNamespace = "node-mounts"
	gracePeriod      = 40 * time.Second
	secretRetention  = 30 * time.Second
	statusDelay      = 5 * time.Millisecond
	recheckInterval  = 2 * time.Minute
	sessionLifetime  = time.Hour
)

var names = grant.NamesFor("")

// fixture runs the reconcilers against a fake client and a fake clock. Nothing happens until a test calls
// reconcile.
type fixture struct {
	*testing.T
	api                      client.WithWatch
	tracker                  clienttesting.ObjectTracker
	clock                    *clocktesting.FakeClock
	issuer                   *fakeIssuer
	audit                    bytes.Buffer
	events                   *record.FakeRecorder
	watched                  toolscache.Store // the Secrets that the watch has reported
	snapshots, workspaces    toolscache.Store // the same for those objects
	policies, namespaces     toolscache.Store
	sandboxes, sandboxClaims toolscache.Store

	claims       *claimReconciler
	grants       *grantReconciler
	credentials  *credentialReconciler
	secretCopies *secretCopyReconciler
	statuses     *statusReconciler
	authors      *authorReconciler
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, clock: clocktesting.NewFakeClock(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC))}
	f.issuer = &fakeIssuer{clock: f.clock}
	f.events, f.watched = record.NewFakeRecorder(100), toolscache.NewStore(toolscache.MetaNamespaceKeyFunc)
	f.snapshots, f.workspaces = toolscache.NewStore(toolscache.MetaNamespaceKeyFunc), toolscache.NewStore(toolscache.MetaNamespaceKeyFunc)
	f.policies, f.namespaces = toolscache.NewStore(toolscache.MetaNamespaceKeyFunc), toolscache.NewStore(toolscache.MetaNamespaceKeyFunc)
	f.sandboxes, f.sandboxClaims = toolscache.NewStore(toolscache.MetaNamespaceKeyFunc), toolscache.NewStore(toolscache.MetaNamespaceKeyFunc)
	f.must(errors.Join(f.policies.Add(policy.Default()), f.namespaces.Add(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}})))
	scheme := runtime.NewScheme()
	f.must(errors.Join(corev1.AddToScheme(scheme), coordinationv1.AddToScheme(scheme), v1alpha1.AddToScheme(scheme)))
	f.tracker = clienttesting.NewObjectTracker(scheme, serializer.NewCodecFactory(scheme).UniversalDecoder())
	b := fake.NewClientBuilder().WithScheme(scheme).WithObjectTracker(f.tracker).WithStatusSubresource(&v1alpha1.MountBinding{})
	for _, index := range (&shared{Config: Config{Names: names}, decodedGrants: lru.New(1)}).indexes() {
		b = b.WithIndex(index.object, index.name, index.keys)
	}
	f.api = b.WithInterceptorFuncs(interceptor.Funcs{
		Create: func(ctx context.Context, c client.WithWatch, o client.Object, options ...client.CreateOption) error {
			o.SetUID(uuid.NewUUID())
			o.SetCreationTimestamp(metav1.NewTime(f.clock.Now()))
			return c.Create(ctx, o, options...)
		},
	}).Build()
	f.restart(interceptor.Funcs{})
	return f
}

// restart replaces the reconcilers with ones that remember nothing, and whose requests go through funcs.
func (f *fixture) restart(funcs interceptor.Funcs) {
	c := interceptor.NewClient(f.api, funcs)
	s := &shared{client: c, apiReader: c, decodedGrants: lru.New(1), snapshots: informers.ForStore(f.snapshots), Config: Config{
		Names: names, Roles: []string{"reader"}, EnabledKinds: []grant.Kind{grant.KindHome, grant.KindBucket, grant.KindBridge, grant.KindSecret, grant.KindGit},
		CopySecrets: true, Workspaces: true, Events: f.events, StatusDelay: statusDelay, RecheckInterval: recheckInterval,
		ReleaseNamespace: releaseNamespace, RevocationGracePeriod: gracePeriod, SecretRetention: secretRetention,
		Issuer: f.issuer, Secrets: secrets{api: c}, AuditLog: slog.New(slog.NewJSONHandler(&f.audit, nil)), Clock: f.clock,
	}}
	s.policies, s.namespaces = informers.ForStore(f.policies), informers.ForStore(f.namespaces)
	s.sandboxes, s.sandboxClaims = informers.ForStore(f.sandboxes), informers.ForStore(f.sandboxClaims)
	s.workspaces = informers.ForStore(f.workspaces)
	f.authors = &authorReconciler{shared: s}
	f.claims, f.grants = &claimReconciler{shared: s}, &grantReconciler{shared: s}
	f.credentials, f.statuses = &credentialReconciler{shared: s}, &statusReconciler{shared: s}
	f.secretCopies = &secretCopyReconciler{shared: s, watch: informers.ForStore(f.watched)}
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// reconcile runs a reconciler once, and returns its RequeueAfter.
func (f *fixture) reconcile(r reconcile.Reconciler, o client.Object) time.Duration {
	f.Helper()
	result, err := r.Reconcile(f.Context(), requestFor(o))
	f.must(err)
	return result.RequeueAfter
}

func (f *fixture) reload(o client.Object) {
	f.Helper()
	f.must(f.api.Get(f.Context(), client.ObjectKeyFromObject(o), o))
}

// update applies change to the current version of o.
func (f *fixture) update(o client.Object, change func()) {
	f.Helper()
	f.reload(o)
	change()
	f.must(f.api.Update(f.Context(), o))
}

func (f *fixture) delete(o client.Object) {
	f.Helper()
	f.must(f.api.Delete(f.Context(), o))
}

func (f *fixture) createPod(name string) *corev1.Pod {
	f.Helper()
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: map[string]string{names.Label: "true", "team": "a"}}}
	f.must(f.api.Create(f.Context(), pod))
	return pod
}

// createClaimedPod creates a claim, its Sandbox and its Pod, all with the same name. The watches report them.
func (f *fixture) createClaimedPod(name string) (*corev1.Pod, *unstructured.Unstructured) {
	f.Helper()
	create := func(resource agentsandbox.Resource, fields map[string]any, owners ...metav1.OwnerReference) (*unstructured.Unstructured, metav1.OwnerReference) {
		o := &unstructured.Unstructured{Object: fields}
		o.SetAPIVersion(resource.APIVersion)
		o.SetKind(resource.Kind)
		o.SetNamespace(namespace)
		o.SetName(name)
		o.SetOwnerReferences(owners)
		f.must(f.api.Create(f.Context(), o))
		return o, *metav1.NewControllerRef(o, o.GroupVersionKind())
	}
	claim, byClaim := create(agentsandbox.Claims(), map[string]any{"status": map[string]any{"sandbox": map[string]any{"name": name}}})
	sandbox, bySandbox := create(agentsandbox.Sandboxes(), nil, byClaim)
	f.must(errors.Join(f.sandboxClaims.Add(agentsandbox.Strip(claim)), f.sandboxes.Add(agentsandbox.Strip(sandbox))))
	pod := f.createPod(name)
	f.update(pod, func() {
		pod.Labels[agentsandbox.ClaimUIDLabel], pod.OwnerReferences = string(claim.GetUID()), []metav1.OwnerReference{bySandbox}
	})
	return pod, claim
}

// terminate marks a Pod as the API server does when it is deleted with a grace period.
func (f *fixture) terminate(pod *corev1.Pod, seconds int64) {
	f.Helper()
	f.reload(pod)
	pod.Finalizers = []string{"example.org/never"}
	pod.DeletionGracePeriodSeconds = &seconds
	pod.DeletionTimestamp = new(metav1.NewTime(f.clock.Now().Add(time.Duration(seconds) * time.Second)))
	f.must(f.tracker.Update(corev1.SchemeGroupVersion.WithResource("pods"), pod, namespace))
}

func (f *fixture) createObject(name string, pods v1alpha1.PodSelector, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	f.Helper()
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.MountBindingSpec{Pods: pods, Mounts: mounts}}
	f.must(f.api.Create(f.Context(), o))
	return o
}

func byName(pod *corev1.Pod) v1alpha1.PodSelector { return v1alpha1.PodSelector{Name: pod.Name} }

func home(target string) v1alpha1.Mount { return homeAt("home/"+target, target) }

func homeAt(path, target string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Home: &v1alpha1.HomeSource{Path: path}}
}

func bucket(target string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Bucket: &v1alpha1.BucketSource{Name: "datasets", Prefix: target, Role: "reader"}}
}

func (f *fixture) grantOf(pod *corev1.Pod) grant.Set {
	f.Helper()
	f.reload(pod)
	return grant.Decode(pod.Annotations[names.Mounts])
}

// expectGrant binds all objects to their claims, reconciles a Pod's grant, checks its targets and returns the RequeueAfter.
func (f *fixture) expectGrant(pod *corev1.Pod, want ...string) time.Duration {
	f.Helper()
	var objects v1alpha1.MountBindingList
	f.must(f.api.List(f.Context(), &objects))
	for i := range objects.Items {
		f.reconcile(&claimBinder{f.grants.shared}, &objects.Items[i])
	}
	requeue := f.reconcile(f.grants, pod)
	if got := f.grantOf(pod).Targets(); !slices.Equal(got, want) {
		f.Fatalf("Pod %s is granted %q, want %q", pod.Name, got, want)
	}
	return requeue
}

// report writes the agent's status for a Pod's current grant: every target that has not failed is mounted.
func (f *fixture) report(pod *corev1.Pod, failed map[string]grant.Code, copies ...grant.Copy) {
	f.Helper()
	set := f.grantOf(pod)
	mounted := slices.DeleteFunc(set.Targets(), func(target string) bool { return failed[target] != "" })
	f.update(pod, func() {
		pod.Annotations[names.Ready] = grant.Status{Hash: set.Hash, State: grant.StateDegraded, Mounted: mounted, Failed: maps.Clone(failed), Copies: copies}.Encode()
	})
}

// fakeIssuer issues numbered sessions that last for sessionLifetime, or fails with err.
type fakeIssuer struct {
	clock *clocktesting.FakeClock
	err   error
	calls int
}

func (i *fakeIssuer) Session(context.Context, nodemounts.PodRef, string, grant.Mount) (map[string][]byte, time.Time, error) {
	i.calls++
	expires := i.clock.Now().Add(sessionLifetime)
	return map[string][]byte{
		awscreds.KeyAccessKeyID: fmt.Appendf(nil, "key-%d", i.calls), awscreds.KeyExpiration: []byte(expires.Format(time.RFC3339)),
	}, expires, i.err
}

// secrets adapts the fake client to client-go's interface, so that both see the same Secrets.
type secrets struct {
	corev1client.SecretInterface
	api       client.Client
	namespace string
}

func (s secrets) Secrets(namespace string) corev1client.SecretInterface {
	return secrets{api: s.api, namespace: namespace}
}

func (s secrets) Get(ctx context.Context, name string, _ metav1.GetOptions) (*corev1.Secret, error) {
	secret := &corev1.Secret{}
	return secret, s.api.Get(ctx, client.ObjectKey{Namespace: s.namespace, Name: name}, secret)
}

func (s secrets) Create(ctx context.Context, secret *corev1.Secret, _ metav1.CreateOptions) (*corev1.Secret, error) {
	return secret, s.api.Create(ctx, secret)
}

func (s secrets) Update(ctx context.Context, secret *corev1.Secret, _ metav1.UpdateOptions) (*corev1.Secret, error) {
	return secret, s.api.Update(ctx, secret)
}

func (s secrets) Delete(ctx context.Context, name string, _ metav1.DeleteOptions) error {
	return s.api.Delete(ctx, &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: s.namespace, Name: name}})
}
