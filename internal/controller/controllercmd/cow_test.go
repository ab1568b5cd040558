package controllercmd

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

func repository() v1alpha1.Mount {
	return v1alpha1.Mount{Kind: "git", Source: "https://example.org/app", Revision: strings.Repeat("a", 40), Target: "app", Mode: "cow"}
}

func invalidCopyOnWrite(c cluster) {
	create := func(m v1alpha1.Mount) error {
		m.Target = "a"
		spec := v1alpha1.PodMountsSpec{Pods: v1alpha1.PodSelector{Name: "a"}, Mounts: []v1alpha1.Mount{m}}
		return c.Create(c.Context(), &v1alpha1.PodMounts{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "invalid"}, Spec: spec}, client.DryRunAll)
	}
	for want, m := range map[string]v1alpha1.Mount{
		"source is required":             {Kind: "git"},
		"has no source":                  {Kind: "empty", Source: "a"},
		"empty requires the mode cow":    {Kind: "empty", Mode: "rw"},
		"a source that does not change":  {Source: "a", Mode: "cow"},
		"size and snapshot require":      {Kind: "git", Source: "a", Size: "1Gi"},
		"snapshot require the mode cow":  {Kind: "git", Source: "a", Mode: "ro", Snapshot: "a"},
		"shared-folder has no snapshots": {Kind: "shared-folder", Source: "a", Mode: "cow", Snapshot: "a"},
		"branch and depth require":       {Kind: "git", Source: "a", Branch: "main"},
		"takes them from its snapshot":   {Kind: "git", Source: "a", Mode: "cow", Snapshot: "a", Depth: 1},
		"or the mode cow":                {Kind: "git", Source: "a", Owner: "1:1"},
	} {
		if err := create(m); !apierrors.IsInvalid(err) || !strings.Contains(err.Error(), want) {
			c.Errorf("%s: %v", want, err)
		}
	}
	for _, size := range strings.Fields("15Mi 16Mi 16M 17M 0Gi 1G 4Ti 5Ti 4T 5T 4096Gi 4097Gi 4398G 4399G 4194304Mi 4194305Mi 4398046M 4398047M 1.5Gi 1024 Gi 20000Ki") {
		_, invalid := grant.ParseSize(size)
		err := create(v1alpha1.Mount{Kind: "empty", Size: size, Owner: "1:1", Snapshot: "a"})
		if (err == nil) != (invalid == nil) || err != nil && !strings.Contains(err.Error(), "from 16Mi to 4Ti") {
			c.Errorf("the size %s: the API server returns %v, and ParseSize %v", size, err, invalid)
		}
	}
}

func immutableCopyOnWrite(c cluster) {
	o := c.mounts("immutable", v1alpha1.PodSelector{Name: "absent"}, repository(), v1alpha1.Mount{Kind: "empty", Target: "scratch"})
	edit := func(change func(app, scratch *v1alpha1.Mount)) error {
		edited := o.DeepCopy()
		change(&edited.Spec.Mounts[0], &edited.Spec.Mounts[1])
		return c.Patch(c.Context(), edited, client.MergeFrom(o), client.DryRunAll)
	}
	for field, change := range map[string]func(app, scratch *v1alpha1.Mount){
		"kind":     func(app, _ *v1alpha1.Mount) { app.Kind = "shared-folder" },
		"source":   func(app, _ *v1alpha1.Mount) { app.Source += "2" },
		"revision": func(app, _ *v1alpha1.Mount) { app.Revision = strings.Repeat("b", 40) },
		"mode":     func(app, _ *v1alpha1.Mount) { app.Mode = "" },
		"snapshot": func(_, scratch *v1alpha1.Mount) { scratch.Snapshot = "a" },
		"owner":    func(_, scratch *v1alpha1.Mount) { scratch.Owner = "1:1" },
	} {
		if err := edit(change); !apierrors.IsInvalid(err) || !strings.Contains(err.Error(), "remove the mount and add it again") {
			c.Errorf("editing %s: %v", field, err)
		}
	}
	if err := edit(func(app, _ *v1alpha1.Mount) { app.Depth = 1 }); !apierrors.IsInvalid(err) || !strings.Contains(err.Error(), "--unshallow") {
		c.Errorf("editing depth: %v", err)
	}
	c.must(edit(func(app, scratch *v1alpha1.Mount) {
		app.Branch = "main"
		app.Size, app.Secret, app.AllowExec, scratch.Mode = "8Gi", "keys", new(false), "cow"
		*app, *scratch = *scratch, *app
	}))
}

func (c cluster) snapshot(name, pod, target string) *v1alpha1.MountSnapshot {
	c.Helper()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.MountSnapshotSpec{Pod: pod, Target: target}}
	c.must(c.Create(c.Context(), s))
	return s
}

func forkWaitsForSnapshot(c cluster) {
	p := c.pod("fork", nil)
	o := c.mounts("fork", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Kind: "empty", Target: "scratch", Snapshot: "warm"})
	c.waitForCondition(o, string(grant.CodeSnapshotRefused), "warm does not exist")
	s := c.snapshot("warm", "absent", "scratch")
	if ready := s.ReadyCondition(); ready.Status != metav1.ConditionUnknown || !strings.Contains(ready.Message, grant.CopyOnWriteValue) {
		c.Errorf("without a snapshot controller, the condition is %+v", ready)
	}
	c.waitForCondition(o, string(grant.CodeSnapshotRefused), "warm is not ready yet")
	s.Status.Base = &v1alpha1.SnapshotBase{Kind: "empty", Summary: "empty"}
	s.Status.Conditions = []metav1.Condition{{Type: "Ready", Status: metav1.ConditionTrue, Reason: v1alpha1.SnapshotStored, LastTransitionTime: metav1.Now()}}
	c.must(c.Status().Update(c.Context(), s))
	c.waitForCondition(o, "Mounted", "")
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
	if mounts := grant.Decode(p.Annotations[names.Mounts]).Mounts; mounts[0].Snapshot != s.Ref() {
		c.Errorf("the grant is %+v", mounts)
	}
}

// annotate sets an annotation of a Pod.
func (c cluster) annotate(p *corev1.Pod, key string, value *string) {
	c.Helper()
	before := p.DeepCopy()
	metav1.SetMetaDataAnnotation(&p.ObjectMeta, key, *value)
	c.must(c.Patch(c.Context(), p, client.MergeFrom(before)))
}

// The tests of package snapshots check each step. This one checks that events drive them.
func snapshotCommand(c cluster) {
	root := c.TempDir()
	api := c.handler()
	kill := c.runWith(api, "snapshots", "--root="+root)
	defer func() { kill() }()
	waitForRequests := func(p *corev1.Pod, want int) {
		c.Helper()
		c.eventually("the requests", func() error {
			c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
			if got := grant.DecodeSnapshotRequests(p.Annotations[names.SnapshotRequests]); len(got) != want {
				return fmt.Errorf("they are %v", got)
			}
			return nil
		})
	}
	waitForEmptyClaim := func() {
		c.Helper()
		c.eventually("the claim", func() error {
			if left, err := filepath.Glob(filepath.Join(root, "*", "*")); len(left) > 0 || err != nil {
				return errors.Join(fmt.Errorf("it has %v", left), err)
			}
			return nil
		})
	}
	p := c.pod("snapshotted", nil)
	c.mounts("snapshotted", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Kind: "empty", Target: "scratch"})
	c.waitForGrants(p, map[string]string{"scratch": ""})
	c.annotate(p, names.SnapshotRequests, grant.SnapshotRequests{"gone@1": {Target: "scratch"}}.Encode())
	waitForRequests(p, 0)

	s := c.snapshot("taken", p.Name, "scratch")
	waitForRequests(p, 1)
	c.annotate(p, names.SnapshotStatus, grant.SnapshotStatuses{s.Ref(): {Total: 1, Digest: "sha256:00", Base: grant.Base{Kind: grant.KindEmpty}}}.Encode())
	waitForRequests(p, 0)
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(s), s))
	if ready := s.ReadyCondition(); ready.Status != metav1.ConditionTrue {
		c.Fatalf("the condition is %+v", ready)
	}

	c.must(c.Delete(c.Context(), s))
	waitForEmptyClaim()

	// Objects are deleted while no controller runs. A namespace that is being deleted has also lost the Role for Pods.
	unfinished := c.snapshot("unfinished", p.Name, "scratch")
	waitForRequests(p, 1)
	kill()
	c.must(c.Delete(c.Context(), unfinished))
	if err := c.Get(c.Context(), client.ObjectKeyFromObject(unfinished), unfinished); !apierrors.IsNotFound(err) {
		c.Errorf("the deletion waits for %v: %v", unfinished.Finalizers, err)
	}
	_, config := c.server.User(c, "snapshots",
		rbacv1.PolicyRule{APIGroups: []string{v1alpha1.GroupVersion.Group}, Resources: []string{"mountsnapshots"}, Verbs: []string{"get", "list", "watch"}},
		rbacv1.PolicyRule{APIGroups: []string{"apiextensions.k8s.io"}, Resources: []string{"customresourcedefinitions"}, Verbs: []string{"get"}})
	kill = c.runWith(c.handlerFor(config), "snapshots", "--root="+root)
	waitForEmptyClaim()
}
