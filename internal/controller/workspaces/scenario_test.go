package workspaces

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/go-logr/logr"
	"github.com/go-logr/logr/funcr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"
	clocktesting "k8s.io/utils/clock/testing"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func TestMain(m *testing.M) {
	log.SetLogger(logr.Discard())
	packtest.StartCodecs()
	m.Run()
}

// Each file in testdata/scenarios is a story about the workspaces of one user. The real reconciler runs on objects and a
// store in memory, with a clock that starts on 2000-01-01.
//
// A block has one event on each line, as listed in [world.allEvents]. The controller sees them all at once, and then
// reconciles until nothing changes. Below the dashes is what each reconcile has done and changed; see [world.reconcile].
//
// With -rewrite the expected output is regenerated. Review the diff before you commit it.
func TestScenariosMatchTheirFiles(t *testing.T) {
	datadriven.Walk(t, filepath.Join("testdata", "scenarios"), func(t *testing.T, file string) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
				first := d.Cmd
				for _, arg := range d.CmdArgs {
					first += " " + arg.String()
				}
				for line := range strings.Lines(first + "\n" + d.Input) {
					if err := w.apply(line); err != nil {
						d.Fatalf(t, "%s: %v", strings.TrimSpace(line), err)
					}
				}
				return storeDir.ReplaceAllString(strings.Join(w.settle(), "\n"), "DIR")
			})
		})
	})
}

// world is a fixture without an API server. It has the nodes node-1 and node-2, and exists in a bubble of synctest.
type world struct {
	*workspaces
	// objects and files are for the events. The controller's requests pass the faults first.
	objects client.WithWatch
	files   *storagetest.Memory
	backup  map[string][]byte
	// storeFault is an argument of the event store, and failingKind is one of the event api.
	storeFault, failingKind string
	// writes counts the controller's attempts to change the store, a Pod or a Workspace.
	writes atomic.Int64

	stories map[string]*story    // by the name of the workspace
	copies  map[string]*nodeCopy // by the ID of the writer
}

// story is what a scenario knows about the workspaces with one name.
type story struct {
	// object is the last version that has existed.
	object *v1alpha1.Workspace
	isGone bool
	// shown is what the output has shown so far.
	shown outline
	// work has been handed to historyWorker, unless it is nil.
	work reconcile.Func
}

func newWorld(t *testing.T) *world {
	f := &fixture{T: t, namespace: "team", clock: clocktesting.NewFakeClock(time.Now()), events: record.NewFakeRecorder(100)}
	w := &world{
		workspaces: &workspaces{fixture: f, user: v1alpha1.Access{User: "ada"}},
		objects:    newObjects(t), files: &storagetest.Memory{}, stories: map[string]*story{}, copies: map[string]*nodeCopy{},
		storeFault: "up", failingKind: "up",
	}
	f.api = interceptor.NewClient(w.objects, interceptor.Funcs{Get: w.getWithFaults, Patch: w.patchWithFaults})
	f.write = func(send func() error) error {
		w.writes.Add(1)
		return send()
	}
	f.storageFor = func(string) storage.Storage { return storagetest.Intercept(w.files, w.performWithFaults) }
	w.poller = newPoller(f.storageFor(""), f.clock)
	w.poller.due.ShutDown() // each block ends with a reconcile anyway
	w.restart()
	w.must(w.objects.Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: f.namespace}}))
	for _, event := range []string{"node node-1 ready", "node node-2 ready", "agent node-1 ready", "agent node-2 ready"} {
		w.must(w.apply(event))
	}
	return w
}

// newObjects returns an API in memory, whose UIDs are the same in each run.
func newObjects(t *testing.T) client.WithWatch {
	scheme := runtime.NewScheme()
	if err := errors.Join(corev1.AddToScheme(scheme), v1alpha1.AddToScheme(scheme)); err != nil {
		t.Fatal(err)
	}
	created := 0
	create := func(ctx context.Context, c client.WithWatch, o client.Object, options ...client.CreateOption) error {
		created++
		o.SetUID(types.UID(fmt.Sprint("uid-", created)))
		o.SetCreationTimestamp(metav1.Now())
		return c.Create(ctx, o, options...)
	}
	get := func(ctx context.Context, c client.WithWatch, key client.ObjectKey, o client.Object, _ ...client.GetOption) error {
		if o.GetObjectKind().GroupVersionKind().Kind == "CustomResourceDefinition" {
			return nil // it is older than all objects
		}
		return c.Get(ctx, key, o)
	}
	nodeOf := func(o client.Object) []string { return []string{o.(*corev1.Pod).Spec.NodeName} }
	return fake.NewClientBuilder().WithScheme(scheme).
		WithObjectTracker(clienttesting.NewObjectTracker(scheme, serializer.NewCodecFactory(scheme).UniversalDecoder())).
		WithObjects(policy.Default(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: metav1.NamespaceSystem, UID: "cluster"}}).
		WithStatusSubresource(&v1alpha1.Workspace{}, &v1alpha1.MountSnapshot{}).WithIndex(&corev1.Pod{}, "spec.nodeName", nodeOf).
		WithInterceptorFuncs(interceptor.Funcs{Create: create, Get: get}).Build()
}

var errTimeout = errors.New("timed out")

func (w *world) getWithFaults(ctx context.Context, c client.WithWatch, key client.ObjectKey, o client.Object, _ ...client.GetOption) error {
	if _, isNode := o.(*corev1.Node); isNode && w.failingKind == "nodes" {
		return errTimeout
	}
	if _, isPod := o.(*corev1.Pod); isPod && w.failingKind == "pod-reads" {
		return errTimeout
	}
	return c.Get(ctx, key, o)
}

func (w *world) patchWithFaults(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, _ ...client.PatchOption) error {
	if _, isPod := o.(*corev1.Pod); isPod && w.failingKind == "pods" {
		return errTimeout
	}
	return c.Patch(ctx, o, p)
}

func (w *world) performWithFaults(op storagetest.Op, _ string, perform func() error) error {
	isWrite := op != storagetest.Read && op != storagetest.List
	if isWrite {
		w.writes.Add(1)
	}
	switch {
	case w.storeFault == "down", w.storeFault == "read-only" && isWrite:
		return errTimeout
	case w.storeFault == "flaky" && op == storagetest.Create: // only once
		w.storeFault = "up"
		return errTimeout
	case w.storeFault == "flaky-read" && !isWrite:
		w.storeFault = "up"
		return errTimeout
	case w.storeFault == "full" && op == storagetest.Create:
		return storage.ErrFull
	}
	return perform()
}

// settle reconciles all workspaces until that changes nothing, and returns the output. Each reconcile gets a paragraph,
// unless it only repeats the failed attempts of the one before.
func (w *world) settle() (output []string) {
	const maxRounds = 10
	lastAttempts := map[string][]string{}
	for range maxRounds {
		hasChanged := false
		for _, name := range slices.Sorted(maps.Keys(w.stories)) {
			attempts, changes := w.reconcile(w.stories[name])
			isRetry := len(attempts) == 0 || slices.Equal(attempts, lastAttempts[name])
			if lastAttempts[name] = attempts; isRetry && len(changes) == 0 {
				continue
			}
			hasChanged = true
			output = append(output, name+":\n  "+strings.Join(slices.Concat(attempts, changes), "\n  "))
		}
		if !hasChanged {
			return output
		}
	}
	w.Fatalf("the reconciles do not end:\n%s", strings.Join(output, "\n"))
	return nil
}

// reconcile reconciles a workspace once. attempts are these lines:
//
//	plan:    the actions of the plans, in their order
//	audit:   a line of the audit log
//	event:   the reason of an Event
//
// changes are the record that the controller has committed, and what has changed in the workspace's [outline].
func (w *world) reconcile(s *story) (attempts, changes []string) {
	if s.isGone {
		return nil, nil
	}
	var actions []string
	logger := funcr.New(func(_, line string) {
		if _, name, isAction := strings.Cut(line, `"action"=`); isAction {
			actions = append(actions, strings.Trim(name, `"`))
		}
	}, funcr.Options{Verbosity: 1})
	r := w.workspaceReconciler()
	var err error
	r.bindings, err = w.list(bindingResource())
	w.must(err)
	headBefore := w.describeHead(s.object)

	w.handedOver = nil
	w.result, err = r.Reconcile(logr.NewContext(w.Context(), logger), workers.RequestFor(s.object))
	s.work = w.handedOver
	if current := w.find(s.object.Name); current != nil {
		s.object = current
		changes = s.show(w.outlineOf(s, err))
	} else {
		s.isGone = true
		_ = w.sweep(s.object) // the record shows the result
		changes = []string{"the object is gone"}
	}
	if head := w.describeHead(s.object); head != headBefore {
		changes = slices.Insert(changes, 0, head)
	}
	if len(actions) > 0 {
		attempts = []string{"plan: " + strings.Join(actions, ", ")}
	}
	return append(attempts, w.takeAuditAndEvents()...), changes
}

// find returns the Workspace with a name, or nil.
func (w *world) find(name string) *v1alpha1.Workspace {
	found := &v1alpha1.Workspace{}
	if err := w.objects.Get(w.Context(), client.ObjectKey{Namespace: w.namespace, Name: name}, found); err != nil {
		w.must(client.IgnoreNotFound(err))
		return nil
	}
	return found
}

// series returns the records of a workspace, without the faults.
func (w *world) series(o *v1alpha1.Workspace) records.Series {
	return records.Series{Storage: w.files, Dir: storedir.Dir(w.namespace, cmp.Or(o.Status.StoreID, catalog.NewID(o)))}
}
