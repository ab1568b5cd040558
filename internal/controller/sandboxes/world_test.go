package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	clienttesting "k8s.io/client-go/testing"
	toolscache "k8s.io/client-go/tools/cache"
	clocktesting "k8s.io/utils/clock/testing"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

const namespace = "tenant"

// world runs the real Controller on objects in memory. The events in events_test.go play the clients, agent-sandbox and
// the nodes. Each write of the controller is recorded, and fails the test if it could lose a user's work.
type world struct {
	*testing.T
	api        client.WithWatch
	controller *Controller
	clock      *clocktesting.FakePassiveClock
	claims     toolscache.Store

	warm      []WarmPod
	pods      map[types.UID]*fakePod // by claim
	created   map[string]types.UID   // the sandbox that has created each workspace
	objection v1alpha1.SandboxFailure
	// meanwhile runs after the next reconcile has read its facts. An error fails the write of the status.
	meanwhile func() error

	serial   int
	dueAt    map[string]time.Time
	namedAt  map[string]time.Time // when this controller has named each warm Pod
	hasWrote bool
	elapsed  string // the time since the block began, if it is not in the output yet
	output   []string
}

type fakePod struct {
	Pod
	mount v1alpha1.MountStatus // of each target
}

func newWorld(t *testing.T) *world {
	scheme := runtime.NewScheme()
	w := &world{
		T: t, clock: clocktesting.NewFakePassiveClock(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)),
		claims: toolscache.NewStore(toolscache.MetaNamespaceKeyFunc),
		pods:   map[types.UID]*fakePod{}, created: map[string]types.UID{}, dueAt: map[string]time.Time{},
	}
	w.must(v1alpha1.AddToScheme(scheme))
	create := func(ctx context.Context, c client.WithWatch, o client.Object, options ...client.CreateOption) error {
		w.serial++
		o.SetUID(types.UID(fmt.Sprint("uid-", w.serial)))
		return c.Create(ctx, o, options...)
	}
	w.api = fake.NewClientBuilder().WithScheme(scheme).WithInterceptorFuncs(interceptor.Funcs{Create: create}).
		WithObjectTracker(clienttesting.NewObjectTracker(scheme, serializer.NewCodecFactory(scheme).UniversalDecoder())).Build()
	w.restart()
	return w
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) restart() {
	w.namedAt = map[string]time.Time{}
	writer := interceptor.NewClient(w.api, interceptor.Funcs{Create: w.onCreate, Delete: w.onDelete, Patch: w.onPatch})
	warm := func(string, string) []WarmPod { return slices.Clone(w.warm) }
	w.controller = &Controller{Client: writer, Reader: w.api, Claims: informers.ForStore(w.claims), WarmPods: warm, Clock: w.clock}
}

func (w *world) record(name, format string, args ...any) {
	if w.elapsed != "" {
		w.output, w.elapsed = append(w.output, "after "+w.elapsed+":"), ""
	}
	w.hasWrote = true
	w.output = append(w.output, name+": "+fmt.Sprintf(format, args...))
}

func (w *world) onCreate(ctx context.Context, c client.WithWatch, claim client.Object, _ ...client.CreateOption) error {
	named := claim.GetAnnotations()[agentsandbox.SandboxNameAnnotation]
	if named == "" {
		w.record(claim.GetName(), "claims any Pod")
		return c.Create(ctx, claim)
	}
	if w.clock.Since(w.namedAt[named]) < handOutTimeout {
		w.Errorf("two claims name %s", named)
	}
	w.namedAt[named] = w.clock.Now()
	w.record(claim.GetName(), "claims %s", named)
	return c.Create(ctx, claim)
}

func (w *world) onDelete(ctx context.Context, c client.WithWatch, o client.Object, options ...client.DeleteOption) error {
	switch o := o.(type) {
	case *v1alpha1.Workspace:
		w.record(o.Name, "the workspace is deleted")
		if current := w.workspace(o.Name); current.Opened() && !current.Spec.IsTemporary() {
			w.Errorf("the workspace %s has files", o.Name)
		}
	case *v1alpha1.MountBinding:
		w.record(o.Name, "is deleted")
		w.checkHasNoPod(o)
	default:
		w.record(o.GetName(), "deletes the claim")
		if current := w.sandbox(o.GetName()); KeepsPod(current) && current.Status.Claim.UID == w.claim(o.GetName()).GetUID() {
			w.Errorf("a client may be using %s", o.GetName())
		}
	}
	return c.Delete(ctx, o, options...)
}

func (w *world) onPatch(ctx context.Context, c client.WithWatch, o client.Object, patch client.Patch, _ ...client.PatchOption) error {
	if err := c.Patch(ctx, o, patch); err != nil {
		return err
	}
	sandbox, isSandbox := o.(*v1alpha1.MountBinding)
	switch {
	case !isSandbox && o.(*v1alpha1.Workspace).AbandonRequested():
		w.record(o.GetName(), "the workspace is abandoned, unless a node has opened it")
	case !isSandbox:
		w.record(o.GetName(), "the workspace is taken from %s", o.(*v1alpha1.Workspace).Spec.Takeover)
	case sandbox.Labels[v1alpha1.AsleepLabel] != "":
		w.record(o.GetName(), "leaves the watch, and is owned by %s", sandbox.OwnerReferences[0].Name)
		w.checkHasNoPod(sandbox)
	default:
		w.hasWrote = true
	}
	return nil
}

// checkHasNoPod is called when clients learn that a sandbox's final saves are stored.
func (w *world) checkHasNoPod(o *v1alpha1.MountBinding) {
	if claim := w.claim(o.Name); claim != nil && metav1.IsControlledBy(claim, o) {
		w.Errorf("%s still has a claim", o.Name)
	}
	for _, workspace := range w.workspacesOf(o) {
		if workspace.Status.Writer == string(o.Status.Sandbox.PodUID) && workspace.Status.Writer != "" {
			w.Errorf("the final save of %s is not stored", workspace.Name)
		}
	}
}

func find[T any, P interface {
	*T
	client.Object
}](w *world, o P, name string) P {
	err := w.api.Get(w.Context(), client.ObjectKey{Namespace: namespace, Name: name}, o)
	if apierrors.IsNotFound(err) {
		return nil
	}
	w.must(err)
	return o
}

func (w *world) sandbox(name string) *v1alpha1.MountBinding {
	return find(w, &v1alpha1.MountBinding{}, name)
}

func (w *world) workspace(name string) *v1alpha1.Workspace {
	return find(w, &v1alpha1.Workspace{}, name)
}

func (w *world) claim(name string) *unstructured.Unstructured {
	return find(w, claimNamedLike(&v1alpha1.MountBinding{}), name)
}

// watched returns the sandboxes that the controller sees.
func (w *world) watched() []v1alpha1.MountBinding {
	var all v1alpha1.MountBindingList
	w.must(w.api.List(w.Context(), &all))
	return slices.DeleteFunc(all.Items, func(o v1alpha1.MountBinding) bool { return o.Labels[v1alpha1.AsleepLabel] != "" })
}

func (w *world) workspacesOf(o *v1alpha1.MountBinding) (found []Workspace) {
	for _, m := range o.Spec.Mounts {
		isSharedWith := func(other v1alpha1.MountBinding) bool {
			return other.UID != o.UID && !other.IsEnding() && slices.ContainsFunc(other.Spec.Mounts, func(n v1alpha1.Mount) bool { return n.Target == m.Target })
		}
		if workspace := w.workspace(m.Target); workspace != nil {
			found = append(found, Workspace{workspace, m.Target, slices.ContainsFunc(w.watched(), isSharedWith)})
		}
	}
	return found
}

// factsOf stands in for package bindings.
func (w *world) factsOf(o *v1alpha1.MountBinding) Facts {
	f := Facts{Object: o.DeepCopy(), Workspaces: w.workspacesOf(o), IsSynced: true}
	ready := metav1.Condition{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonNoPods}
	w.must(w.claims.Replace(nil, ""))
	if claim := w.claim(o.Name); claim != nil {
		w.must(w.claims.Add(agentsandbox.Strip(claim)))
		if pod := w.pods[claim.GetUID()]; pod != nil && claim.GetUID() == o.Status.Claim.UID {
			f.Pod, ready.Reason = &pod.Pod, pod.mount.Reason
			f.Mounts.Mounts = []v1alpha1.MountStatus{pod.mount}
		}
	}
	if ready.Reason == v1alpha1.ReasonMounted {
		ready.Status = metav1.ConditionTrue
	}
	ready.LastTransitionTime = o.CreationTimestamp
	f.Mounts.Conditions = []metav1.Condition{ready}
	for _, workspace := range f.Workspaces {
		entry := v1alpha1.WorkspaceMountStatus{Name: workspace.Name, Target: workspace.Target, Created: w.created[workspace.Name] == o.UID}
		if workspace.Status.PodUID == string(o.Status.Sandbox.PodUID) {
			entry.Writer = workspace.Status.Writer
		}
		f.Mounts.Workspaces = append(f.Mounts.Workspaces, entry)
	}
	return f
}

var errInjected = errors.New("the API server is down")

func (w *world) reconcile(o *v1alpha1.MountBinding) {
	facts := w.factsOf(o)
	check := func(context.Context, *v1alpha1.MountBinding) v1alpha1.SandboxFailure { return w.objection }
	write := func(status v1alpha1.MountBindingStatus) (*v1alpha1.MountBinding, error) {
		if meanwhile := w.meanwhile; meanwhile != nil {
			w.meanwhile, w.hasWrote = nil, true
			if err := meanwhile(); err != nil {
				return nil, err
			}
		}
		return o, w.writeStatus(o, status)
	}
	after, err := w.controller.Reconcile(w.Context(), facts, check, write)
	delete(w.dueAt, o.Name)
	if after > 0 {
		w.dueAt[o.Name] = w.clock.Now().Add(after)
	}
	switch {
	case apierrors.IsConflict(err), apierrors.IsNotFound(err):
		w.record(o.Name, "has changed meanwhile")
	case errors.Is(err, errInjected):
		w.record(o.Name, "%v", err)
	default:
		w.must(err)
	}
}

func (w *world) writeStatus(o *v1alpha1.MountBinding, status v1alpha1.MountBindingStatus) error {
	for i := range status.Conditions {
		status.Conditions[i].LastTransitionTime = metav1.Time{}
	}
	if equality.Semantic.DeepEqual(o.Status, status) {
		return nil
	}
	before := describeStatus(o.Status)
	o.Status = status
	if err := w.api.Update(w.Context(), o); err != nil {
		return err
	}
	w.hasWrote = true
	if after := describeStatus(status); after != before {
		w.record(o.Name, "%s", after)
	}
	return nil
}

func describeStatus(status v1alpha1.MountBindingStatus) string {
	ready := meta.FindStatusCondition(status.Conditions, v1alpha1.ConditionReady)
	if ready == nil {
		return ""
	}
	text := fmt.Sprintf("%s (%s)", status.Sandbox.Phase, ready.Reason)
	if status.Sandbox.Phase == v1alpha1.SandboxRunning {
		text = "Running on " + status.Sandbox.NodeName
	}
	if status.Sandbox.CannotSleep != "" {
		text += ", but " + status.Sandbox.CannotSleep
	}
	return text
}

// settle reconciles all sandboxes until nothing changes.
func (w *world) settle() {
	for range 20 {
		w.hasWrote = false
		for _, o := range w.watched() {
			w.reconcile(&o)
		}
		if !w.hasWrote {
			return
		}
	}
	w.Fatalf("the controller does not settle: %q", w.output)
}

// wait advances the clock, and reconciles only when a reconcile has asked for it.
func (w *world) wait(d time.Duration) {
	start := w.clock.Now()
	for len(w.dueAt) > 0 {
		next := slices.MinFunc(slices.Collect(maps.Values(w.dueAt)), time.Time.Compare)
		if next.After(start.Add(d)) {
			break
		}
		clear(w.dueAt)
		w.clock.SetTime(next)
		w.elapsed = next.Sub(start).Round(100 * time.Millisecond).String()
		w.settle()
	}
	w.elapsed = ""
	w.clock.SetTime(start.Add(d))
}

func newPod(warm WarmPod, uid types.UID) *fakePod {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: warm.Name, UID: uid}, Spec: corev1.PodSpec{NodeName: warm.Node}}
	return &fakePod{Pod{Pod: pod}, v1alpha1.MountStatus{State: v1alpha1.MountPending, Reason: v1alpha1.ReasonInProgress}}
}
