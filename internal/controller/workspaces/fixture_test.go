package workspaces

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/record"
	clocktesting "k8s.io/utils/clock/testing"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/storesource"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/internal/store/table"
	"github.com/datalayer/node-mounts/test/apiserver"
)

const (
	retentionTime = 7 * 24 * time.Hour
	checkoutSize  = 40 << 20
)

var names = grant.NamesFor("")

func TestController(t *testing.T) {
	api := startAPI(t)
	for name, test := range map[string]func(*testing.T, client.WithWatch){
		"forks": testForks, "generations": testGenerations,
		"workspaces": testWorkspaces, "history": testHistory, "expiry": testIdleWorkspaces, "retention": testRetention,
		"snapshots": testSnapshots, "requests": testRequests, "protection": testProtection,
	} {
		t.Run(name, func(t *testing.T) { test(t, api) })
	}
}

// These tests repeat their steps many times, and check only the store, so their objects are in memory.
func TestTheStoreSurvivesCrashesAndStaysCharged(t *testing.T) {
	for name, test := range map[string]func(*workspaces){
		"a killed controller ends each request once":     killedDuringRequests,
		"a failure at each step of a fork leaves no pin": forkFailsAtEachStep,
		"a failure at each step of a life loses nothing": failureAtEachStep,
		"a replaced store must contain a base snapshot":  baseSnapshotIsLinkedAgain,
		"the charges follow the store":                   chargesFollowTheStore,
	} {
		t.Run(name, func(t *testing.T) { test(newWorkspaces(t, newObjects(t))) })
	}
}

func startAPI(t *testing.T) client.WithWatch {
	t.Helper()
	server, scheme := apiserver.Start(t), runtime.NewScheme()
	_, err := envtest.InstallCRDs(server.Admin, envtest.CRDInstallOptions{Paths: []string{"../../../charts/node-mounts/files"}, ErrorIfPathMissing: true})
	if err = errors.Join(err, clientgoscheme.AddToScheme(scheme), v1alpha1.AddToScheme(scheme)); err != nil {
		t.Fatal(err)
	}
	server.Admin.QPS = -1
	api, err := client.NewWithWatch(server.Admin, client.Options{Scheme: scheme})
	if err != nil {
		t.Fatal(err)
	}
	if err := api.Create(t.Context(), policy.Default()); err != nil {
		t.Fatal(err)
	}
	return api
}

// fixture is a namespace with a Pod, and a store. Nothing happens until a test reconciles something.
type fixture struct {
	*testing.T
	api       client.WithWatch
	namespace string
	pod       *corev1.Pod
	volume    *storesource.Volume
	// storageFor returns the storage, which is the volume behind hook.
	storageFor func(dir string) storage.Storage
	// store is for the test's own requests.
	store *catalog.Catalog
	// running is the controller of all steps. If it is nil, each step gets a new one, as after a crash.
	running *process
	clock   *clocktesting.FakeClock
	audit   bytes.Buffer
	events  *record.FakeRecorder

	// settings name the store of the controllers that start from now on.
	settings v1alpha1.StoreReference
	// hook runs each operation on the store.
	hook storagetest.Hook
	// write runs each write of the reconcilers to the API server.
	write func(send func() error) error
}

func newFixture(t *testing.T, api client.WithWatch) *fixture {
	f := &fixture{T: t, api: api, volume: &storesource.Volume{Root: t.TempDir(), Timeout: time.Minute}, clock: clocktesting.NewFakeClock(time.Now())}
	f.events, f.write = record.NewFakeRecorder(100), func(send func() error) error { return send() }
	f.hook = performAll
	f.storageFor = func(dir string) storage.Storage { return storagetest.Intercept(f.volume.StorageFor(dir), f.hook) }
	f.store = &catalog.Catalog{Store: f}
	own := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{GenerateName: "test-"}}
	f.must(api.Create(t.Context(), own))
	f.namespace = own.Name
	f.must(os.Chmod(f.volume.Root, 0o777))
	f.createPod(metav1.ObjectMeta{GenerateName: "pod-"})
	return f
}

// StorageFor and Tables implement storesource.Source.
func (f *fixture) StorageFor(dir string) storage.Storage { return f.storageFor(dir) }
func (f *fixture) Tables() table.Space                   { return table.Space{} }

func performAll(_ storagetest.Op, _ string, perform func() error) error { return perform() }

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) createPod(m metav1.ObjectMeta) {
	f.Helper()
	m.Namespace = f.namespace
	metav1.SetMetaDataLabel(&m, names.Label, "true")
	f.pod = &corev1.Pod{ObjectMeta: m, Spec: corev1.PodSpec{NodeName: "node-a", Containers: []corev1.Container{{Name: "main", Image: "image"}}}}
	f.must(f.api.Create(f.Context(), f.pod))
}

// grant acts as a writer: it grants m besides two mounts that are not workspaces.
func (f *fixture) grant(m grant.Mount) {
	f.Helper()
	text, err := grant.Encode([]grant.Mount{
		m,
		{Kind: grant.KindSharedFolder, Source: "data", Target: "data", Mode: grant.CopyOnWrite},
		{Kind: grant.KindHome, Source: "home", Target: "home"},
	})
	f.must(err)
	f.annotate(names.Mounts, text)
}

func (f *fixture) annotate(key, value string) {
	f.Helper()
	f.reload(f.pod)
	metav1.SetMetaDataAnnotation(&f.pod.ObjectMeta, key, value)
	f.must(f.api.Update(f.Context(), f.pod))
}

func (f *fixture) deletePod(gracePeriod int64) {
	f.Helper()
	f.must(f.api.Delete(f.Context(), f.pod, client.GracePeriodSeconds(gracePeriod)))
}

func (f *fixture) create(spec v1alpha1.MountSnapshotSpec) *v1alpha1.MountSnapshot {
	f.Helper()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: f.namespace, GenerateName: "snapshot-"}, Spec: spec}
	f.must(f.api.Create(f.Context(), s))
	return s
}

// reload reads o again, and reports whether it exists.
func (f *fixture) reload(o client.Object) bool {
	f.Helper()
	err := f.api.Get(f.Context(), client.ObjectKeyFromObject(o), o)
	f.must(client.IgnoreNotFound(err))
	return !apierrors.IsNotFound(err)
}

// sweep reconciles the orphans, with a controller that has seen these deletions.
func (f *fixture) sweep(deleted ...client.Object) error { return f.process().sweep(deleted...) }

// reconcile runs each reconciler once.
func (f *fixture) reconcile(s *v1alpha1.MountSnapshot) (ctrl.Result, error) {
	p := f.process()
	result, err := p.snapshots.Reconcile(f.Context(), workers.RequestFor(s))
	sweepErr := f.sweep()
	return result, errors.Join(err, sweepErr)
}

// settle reconciles until the object stops changing, and returns the last result.
func (f *fixture) settle(s *v1alpha1.MountSnapshot) (ctrl.Result, error) {
	f.Helper()
	for {
		version := s.ResourceVersion
		result, err := f.reconcile(s)
		if !f.reload(s) || s.ResourceVersion == version {
			return result, err
		}
	}
}

// expect settles a snapshot, and checks its Ready condition.
func (f *fixture) expect(s *v1alpha1.MountSnapshot, reason, text string) {
	f.Helper()
	_, err := f.settle(s)
	ready := s.ReadyCondition()
	if ready.Reason != reason || !strings.Contains(ready.Message, text) || (ready.Status == metav1.ConditionTrue) != (reason == v1alpha1.ReasonStored) {
		f.Fatalf("the condition is %+v (%v), want %s and %q", ready, err, reason, text)
	}
}

// dir returns the path of an object's directory, or of the one that it would get.
func (f *fixture) dir(o client.Object) string {
	return filepath.Join(f.volume.Root, storedir.Dir(f.namespace, cmp.Or(catalog.StoreID(o), catalog.NewID(o))))
}

// hasDir reports whether an object's directory has anything but a tombstone.
func (f *fixture) hasDir(o client.Object) bool {
	f.Helper()
	head, err := f.store.Series(f.namespace, filepath.Base(f.dir(o))).Head(f.Context())
	entries, _ := os.ReadDir(f.dir(o))
	isPurged := err == nil && head.Purged && len(entries) == 1
	return len(entries) > 0 && !isPurged
}

// writeChunk acts as an agent that writes a pack on top of head.
func (f *fixture) writeChunk(series records.Series, head records.Record, content string) (pack.Digest, []pack.Pack) {
	f.Helper()
	w := pack.NewWriter(series.Packs(), pack.WriterOptions{NewName: head.NewPackName, MaxBytes: pack.NoLimit})
	digest, err := w.Put(f.Context(), []byte(content))
	f.must(err)
	packs, err := w.Finish(f.Context())
	f.must(err)
	return digest, packs
}

func (f *fixture) expectNothingLeft(s *v1alpha1.MountSnapshot) {
	f.Helper()
	if f.hasDir(s) {
		f.Errorf("the directory of %s exists", s.Name)
	}
}
