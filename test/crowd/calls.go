package crowd

import (
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

// Cost is what one call has taken. The controller's requests and their listed entries count if they concern the
// call's workspace. They vary a little, because events may or may not share a reconcile.
type Cost struct {
	Call              string
	Requests, Entries int
	Duration          time.Duration
}

// MeasureCalls takes a new workspace through its life, and restarts the controller on the way. It returns the calls in a
// fixed order. During each call, the requests for which isHeld is true get no response; nil holds none.
func (c *Crowd) MeasureCalls(isHeld func(Request) bool) (costs []Cost) {
	name := c.newName("measured")
	measure := func(call string, do func()) {
		defer c.Store.Hold(isHeld)()
		prefix := catalog.IDPrefix(records.KindWorkspace, name)
		c.Store.restartCount(prefix)
		began := time.Now()
		do()
		cost := c.Store.restartCount(prefix)
		cost.Call, cost.Duration = call, time.Since(began)
		costs = append(costs, cost)
	}
	var w *v1alpha1.Workspace
	owner := c.Ordinary("ada")
	measure("create", func() { w = c.Create(name, owner) })
	pod := c.Mount(w)
	measure("save", func() { c.Save(w, pod) })
	c.Stop()
	measure("restart, and the first save", func() {
		c.Start()
		c.Save(w, pod)
	})
	c.Unmount(w, pod)
	c.awaitStartup()
	measure("resume", func() { pod = c.Mount(w) })
	c.Unmount(w, pod)
	measure("delete and retain", func() { c.deleteAndRetain(w) })
	measure("adopt", func() { w = c.Create(name, owner) })
	if !w.Status.Adopted {
		c.t.Fatalf("the workspace has not adopted its data: %+v", w.Status)
	}
	measure("delete and purge", func() { c.deleteAndPurge(w) })
	name = c.newName("measured")
	measure("create under a limit", func() { c.Create(name, c.Limited(c.newName("user"))) })
	return costs
}

// Poller polls often enough to time a call, and allows for a start among 100,000 workspaces.
func Poller() await.Poller { return await.Within(4 * time.Minute).Every(10 * time.Millisecond) }

// await reads o until it exists, and isDone returns true.
func (c *Crowd) await(what string, o client.Object, isDone func() bool) {
	c.t.Helper()
	Poller().NoError(c.t, what, func() error {
		err := c.API.Get(c.t.Context(), client.ObjectKeyFromObject(o), o)
		if err == nil && !isDone() {
			o.SetManagedFields(nil)
			return fmt.Errorf("the object is %+v", o)
		}
		return err
	})
}

func (c *Crowd) patch(o client.Object, format string, args ...any) {
	c.t.Helper()
	c.must(c.API.Patch(c.t.Context(), o, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, format, args...))))
}

// Submit creates a Workspace, and does not wait for it.
func (c *Crowd) Submit(name string, owner v1alpha1.Access) *v1alpha1.Workspace {
	w := &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: c.Namespace, Name: name},
		Spec:       v1alpha1.WorkspaceSpec{Access: owner, Size: resource.NewQuantity(workspaceSize, resource.BinarySI)},
	}
	c.must(c.API.Create(c.t.Context(), w))
	return w
}

// Create creates a Workspace, and waits until it is available.
func (c *Crowd) Create(name string, owner v1alpha1.Access) *v1alpha1.Workspace {
	w := c.Submit(name, owner)
	c.await("the creation of "+name, w, func() bool { return w.ReadyCondition().Reason == v1alpha1.ReasonAvailable })
	return w
}

// NewPod returns a Pod with the gateway label, which has not been created yet.
func (c *Crowd) NewPod() *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: c.Namespace, Name: c.newName("pod"), Labels: map[string]string{grant.NamesFor("").Label: "true"}},
		Spec:       corev1.PodSpec{NodeName: c.Namespace, Containers: []corev1.Container{{Name: "sandbox", Image: "image"}}},
	}
}

// Mount grants a workspace to a new Pod, locks it as that Pod's node, and waits until its status shows that.
func (c *Crowd) Mount(w *v1alpha1.Workspace) *corev1.Pod {
	entry := v1alpha1.Mount{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: w.Name}}.Resume(w)
	entry.User = w.Spec.UserID()
	granted, err := grant.Encode([]grant.Mount{entry})
	c.must(err)
	pod := c.NewPod()
	pod.Annotations = map[string]string{grant.NamesFor("").Mounts: granted}
	c.must(c.API.Create(c.t.Context(), pod))

	writer := records.Writer{ID: fmt.Sprintf("%032x", c.serial), Node: pod.Spec.NodeName, Pod: pod.Name, PodUID: string(pod.UID)}
	head, err := c.Store.series(w.Status.StoreID).Update(c.t.Context(), func(head *records.Record) error {
		head.Open(writer, "")
		return nil
	})
	c.must(err)
	c.report(w, pod, head, grant.SaveResult{})
	c.await("the mount of "+w.Name, w, func() bool { return w.Status.Writer == writer.ID })
	return pod
}

func (c *Crowd) report(w *v1alpha1.Workspace, pod *corev1.Pod, head records.Record, result grant.SaveResult) {
	reports := grant.WorkspaceReports{head.Writer.ID: {Workspace: w.Ref(), Record: head.Number, Checkpoint: head.Newest().Number, Requested: result}}
	c.patch(pod, `{"metadata": {"annotations": {%q: %q}}}`, grant.NamesFor("").WorkspaceReports, *reports.Encode())
}

// Save requests a save, performs it as the node once the request has reached the Pod, and waits for the result.
func (c *Crowd) Save(w *v1alpha1.Workspace, pod *corev1.Pod) {
	c.patch(w, `{"spec": {"saveRequest": %d}}`, w.Spec.SaveRequest+1)
	var request grant.SaveRequest
	c.await("the request to save "+w.Name, pod, func() bool {
		request = grant.DecodeSaveRequests(pod.Annotations[grant.NamesFor("").SaveRequests])[w.Status.Writer]
		return request.Number == w.Spec.SaveRequest
	})
	head, err := checkpointstest.Save(c.t.Context(), c.Store.series(w.Status.StoreID), map[string]string{"file": c.newName("content")})
	c.must(err)
	saved := grant.Checkpoint{Number: head.Newest().Number, Digest: head.Newest().Root.String()}
	c.report(w, pod, head, grant.SaveResult{Number: request.Number, UID: request.UID, Checkpoint: saved})
	c.await("the save of "+w.Name, w, func() bool { return w.Status.SaveRequestCheckpoint.Number == saved.Number })
}

// Unmount releases a workspace as its node, deletes its Pod, and waits until it is no longer in use.
func (c *Crowd) Unmount(w *v1alpha1.Workspace, pod *corev1.Pod) {
	c.must(c.Store.series(w.Status.StoreID).Release(c.t.Context(), w.Status.Writer))
	c.must(c.API.Delete(c.t.Context(), pod, client.GracePeriodSeconds(0)))
	c.await("the release of "+w.Name, w, func() bool { return w.Status.Writer == "" && len(w.Finalizers) == 0 })
}

// AwaitRetained waits until a RetainedData shows that a workspace has been deleted.
func (c *Crowd) AwaitRetained(w *v1alpha1.Workspace) *v1alpha1.RetainedData {
	retained := v1alpha1.NewRetainedData(c.Namespace, v1alpha1.RetainedDirectory{Namespace: c.Namespace, StoreID: w.Status.StoreID})
	c.await("the retained data of "+w.Name, retained, func() bool { return retained.Data.Reason == v1alpha1.RetainedDeleted })
	return retained
}

func (c *Crowd) deleteAndRetain(w *v1alpha1.Workspace) *v1alpha1.RetainedData {
	c.must(c.API.Delete(c.t.Context(), w))
	return c.AwaitRetained(w)
}

func (c *Crowd) deleteAndPurge(w *v1alpha1.Workspace) {
	c.patch(w, `{"metadata": {"annotations": {%q: %q}, "finalizers": [%q]}}`, v1alpha1.PurgeAnnotation, w.UID, v1alpha1.PurgeFinalizer)
	c.must(c.API.Delete(c.t.Context(), w))
	Poller().Until(c.t, "the purge of "+w.Name, func() bool {
		return apierrors.IsNotFound(c.API.Get(c.t.Context(), client.ObjectKeyFromObject(w), w))
	})
}
