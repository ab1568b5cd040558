package bindings

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

func (f *fixture) limitDisk(size string) {
	p := policy.Default()
	p.Spec.Limits = &v1alpha1.Totals{NodeDisk: new(resource.MustParse(size))}
	f.must(f.policies.Update(p))
}

func sized(target, size string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWrite{Size: new(resource.MustParse(size))}}
}

func (f *fixture) createForAda(pod *corev1.Pod, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	o := f.createObject(pod.Name, byName(pod), mounts...)
	f.update(o, func() { o.Spec.User = "ada" })
	return o
}

func (f *fixture) expectLimit(o *v1alpha1.MountBinding, text string) {
	f.Helper()
	f.reconcile(f.statuses, o)
	f.reload(o)
	if c := o.ReadyCondition(); c.Reason != v1alpha1.ReasonLimitExceeded || !strings.Contains(c.Message, text) {
		f.Fatalf("the condition is %+v, want %q", c, text)
	}
}

func TestAnUnmountedCopyCountsUntilItIsDiscarded(t *testing.T) {
	f := newFixture(t)
	f.limitDisk("6Gi")
	first, second := f.createPod("first"), f.createPod("second")
	o, other := f.createForAda(first, sized("a", "2Gi")), f.createForAda(second, sized("b", "2Gi"))
	f.expectGrant(first, "a")
	entry := f.grantOf(first).Mounts[0]
	f.update(o, func() { o.Spec.Mounts = nil })
	f.expectGrant(first)
	f.restart(interceptor.Funcs{}) // before the agent has listed the copy
	f.expectGrant(second)
	f.expectLimit(other, "ada uses 4Gi of the 6Gi that limits.nodeDisk of the MountPolicy default allows")

	f.report(first, nil, grant.Copy{ID: "1", Target: "a", User: entry.User, Size: entry.Size, Key: entry.CopyKey()})
	f.limitDisk("2Gi")
	f.update(o, func() { o.Spec.Mounts = []v1alpha1.Mount{sized("a", "2Gi"), sized("new", "16Mi")} })
	f.expectGrant(first, "a") // which takes no more space

	f.limitDisk("6Gi")
	f.update(o, func() { o.Spec.Mounts = nil })
	f.expectGrant(first)
	f.report(first, nil)
	f.expectGrant(first)
	f.expectGrant(second, "b")
}

func TestACopyKeepsItsSizeWhileItMayNotGrow(t *testing.T) {
	f := newFixture(t)
	f.limitDisk("4Gi")
	pod := f.createPod("pod")
	o := f.createForAda(pod, sized("a", "1Gi"))
	expectSize := func(want int64) {
		t.Helper()
		if f.expectGrant(pod, "a"); f.grantOf(pod).Mounts[0].Size != want {
			t.Fatalf("the grant is %+v, want the size %d", f.grantOf(pod).Mounts, want)
		}
	}
	expectSize(1 << 30)
	f.update(o, func() { o.Spec.Mounts[0] = sized("a", "3Gi") })
	expectSize(1 << 30)
	f.expectLimit(o, "4Gi more")
	f.must(f.namespaces.Replace(nil, "")) // as after a restart
	expectSize(1 << 30)
	f.must(f.namespaces.Add(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}))
	f.limitDisk("6Gi")
	expectSize(3 << 30)
}

func TestAResetCopyCountsWithItsOldSizeUntilTheNextOneExists(t *testing.T) {
	f := newFixture(t)
	f.limitDisk("6Gi")
	first, second := f.createPod("first"), f.createPod("second")
	o := f.createForAda(first, sized("a", "2Gi"))
	f.createForAda(second, sized("b", "2Gi"))
	f.expectGrant(first, "a")
	f.update(o, func() { o.Spec.Mounts[0] = sized("a", "16Mi") })
	f.expectGrant(first, "a")
	f.report(first, map[string]grant.Code{"a": grant.CodeMountFailed})
	f.expectGrant(first, "a")
	f.expectGrant(second)

	entry := f.grantOf(first).Mounts[0]
	f.report(first, nil, grant.Copy{ID: "2", Target: "a", User: entry.User, Size: entry.Size, Key: entry.CopyKey(), Mounted: true})
	f.expectGrant(first, "a")
	f.expectGrant(second, "b")
}

func TestACopyIsChargedForItsSnapshot(t *testing.T) {
	f := newFixture(t)
	f.limitDisk("3Gi")
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "deps", UID: "1"}, Status: v1alpha1.MountSnapshotStatus{
		StoreID: "1",
		Base:    &v1alpha1.SnapshotBase{Empty: &v1alpha1.EmptySource{}}, TotalBytes: 1, DiskBytes: 1 << 30, CopySize: new(resource.MustParse("1Gi")),
		Conditions: []metav1.Condition{{Type: v1alpha1.ConditionReady, Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonStored}},
	}}
	f.must(f.snapshots.Add(snapshot))
	pod := f.createPod("pod")
	o := f.createForAda(pod, v1alpha1.Mount{Target: "copy", Snapshot: &v1alpha1.SnapshotSource{Name: "deps"}}, sized("more", "16Mi"))
	f.expectGrant(pod, "copy")
	entry := f.grantOf(pod).Mounts[0]
	f.report(pod, nil, grant.Copy{ID: "1", Target: "copy", User: entry.User, Size: entry.Size, Key: entry.CopyKey(), SnapshotID: "1", Mounted: true})
	f.must(f.snapshots.Delete(snapshot))
	f.expectGrant(pod, "copy")
	f.expectLimit(o, "uses 3Gi of the 3Gi")
}

func TestAForkIsChargedForItsParentsCheckpoint(t *testing.T) {
	f := newFixture(t)
	f.limitDisk("3Gi")
	w := f.reportWorkspace()
	w.Status.Size = new(resource.MustParse("1Gi"))
	w.Status.Parent = v1alpha1.Parent{Name: "parent", Checkpoint: 1, DiskBytes: 1 << 30}
	pod := f.createPod("pod")
	o := f.createForAda(pod, v1alpha1.Mount{Target: "fork", Workspace: &v1alpha1.WorkspaceSource{Name: w.Name}}, sized("more", "16Mi"))
	f.expectGrant(pod, "fork")
	f.expectLimit(o, "uses 3Gi of the 3Gi")
}

func TestAGrantCountsBeforeTheCacheShowsIt(t *testing.T) {
	f := newFixture(t)
	f.limitDisk("2Gi")
	first, second := f.createPod("first"), f.createPod("second")
	f.createForAda(first, sized("a", "1Gi"))
	f.createForAda(second, sized("a", "1Gi"))
	f.restart(interceptor.Funcs{Patch: func(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, _ ...client.PatchOption) error {
		if o.GetName() == first.Name {
			f.expectGrant(second)
		}
		return c.Patch(ctx, o, p)
	}})
	f.expectGrant(first, "a")
}

func TestOnlySomeMountsOfAnAuthorAreConsideredForAPod(t *testing.T) {
	f := newFixture(t)
	pod := f.createPod("pod")
	var objects []*v1alpha1.MountBinding
	for i := range 6 {
		o := f.createObject(fmt.Sprint(i), byName(pod), home(fmt.Sprint(i)))
		f.update(o, func() { o.Spec.Author = &v1alpha1.Author{Name: "ada"} })
		f.authors.authors.set(o, authorReview{generation: o.Generation})
		objects = append(objects, o)
	}
	f.expectGrant(pod, "0", "1", "2", "3", "4", "5")
	for i, o := range objects {
		f.update(o, func() {
			for j := range 31 {
				o.Spec.Mounts = append(o.Spec.Mounts, home(fmt.Sprint(i, "-", j)))
			}
		})
	}
	f.reconcile(f.grants, pod)
	if got := len(f.grantOf(pod).Mounts); got != 4*32+2 {
		t.Errorf("%d mounts are granted", got)
	}
	f.expectLimit(objects[5], "128 mounts")
}

func TestOnlyUnusedSecretsOfBridgesAreDeleted(t *testing.T) {
	f := newFixture(t)
	watched, ada := toolscache.NewStore(toolscache.MetaNamespaceKeyFunc), v1alpha1.Access{Author: &v1alpha1.Author{Name: "ada"}}
	r := &bridgeSecretReconciler{shared: f.grants.shared}
	r.secrets = informers.ForStore(watched)
	f.must(r.secrets.AddIndex(informers.DefaultIndex, ownerKeys))
	for _, name := range []string{"bridge-ada", "bridge-unused", "bridge-new"} {
		f.clock.Step(bridgeSecretRetention + time.Second)
		s := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Annotations: map[string]string{v1alpha1.AuthorAnnotation: "ada"}}}
		f.must(f.api.Create(f.Context(), s))
		f.must(watched.Add(&metav1.PartialObjectMetadata{ObjectMeta: s.ObjectMeta}))
	}
	o := f.createObject("share", v1alpha1.PodSelector{Name: "pod"}, v1alpha1.Mount{Target: "t", Bridge: &v1alpha1.BridgeSource{UID: "1", SecretName: "bridge-$(user)"}})
	f.update(o, func() { o.Spec.Access = ada })
	f.reconcile(r, &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: ada.UserID()}})
	var left corev1.SecretList
	f.must(f.api.List(f.Context(), &left))
	if len(left.Items) != 2 || slices.ContainsFunc(left.Items, func(s corev1.Secret) bool { return s.Name == "bridge-unused" }) {
		t.Errorf("the Secrets are %+v", left.Items)
	}
}
