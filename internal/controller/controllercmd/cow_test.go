package controllercmd

import (
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

func (c cluster) snapshot(name, workspace string) *v1alpha1.MountSnapshot {
	c.Helper()
	s := &v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.MountSnapshotSpec{Workspace: &v1alpha1.WorkspaceRef{Name: workspace}}}
	c.must(c.Create(c.Context(), s))
	return s
}

func seriesIn(root, id string) records.Series {
	return records.Series{Storage: storage.Local(root), Dir: storedir.Dir(namespace, id)}
}

// storedSnapshot returns the snapshot of a new workspace with the same name. root is that of the workspace controller.
func (c cluster) storedSnapshot(root, name string) *v1alpha1.MountSnapshot {
	c.Helper()
	w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}}
	w.Spec.Policy = v1alpha1.DefaultPolicy
	c.must(c.Create(c.Context(), w))
	c.waitForReason("Workspace", name, v1alpha1.ReasonAvailable, "")
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(w), w))
	_, err := checkpointstest.Save(c.Context(), seriesIn(root, w.Status.StoreID), map[string]string{"file": name})
	c.must(err)
	s := c.snapshot(name, name)
	c.waitForReason("MountSnapshot", name, v1alpha1.ReasonStored, "")
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(s), s))
	return s
}

func copyWaitsForSnapshot(c cluster) {
	p := c.pod("warm-copy", nil)
	o := c.mounts("warm-copy", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "scratch", Snapshot: &v1alpha1.SnapshotSource{Name: "warm"}})
	c.waitForCondition(o, "SnapshotNotFound", "warm does not exist")
	s := c.snapshot("warm", "absent")
	if ready := s.ReadyCondition(); ready.Status != metav1.ConditionUnknown || !strings.Contains(ready.Message, grant.CopyOnWriteValue) {
		c.Errorf("without a workspace controller, the condition is %+v", ready)
	}
	c.waitForCondition(o, "SnapshotNotReady", "warm is not ready yet")
	s.Status.StoreID = "stored"
	s.Status.Base = &v1alpha1.SnapshotBase{Empty: &v1alpha1.EmptySource{}, Summary: "empty"}
	s.Status.Conditions = []metav1.Condition{{Type: "Ready", Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonStored, LastTransitionTime: metav1.Now()}}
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

// The tests of package workspaces check each step. This one checks that events drive them.
func snapshotCommand(c cluster) {
	root := c.TempDir()
	api := c.handler()
	kill := c.runWith(api, "workspaces", "--root="+root)
	defer func() { kill() }()
	waitForPurge := func(s *v1alpha1.MountSnapshot) {
		c.Helper()
		series := seriesIn(root, s.Status.StoreID)
		c.eventually("the purge", func() error {
			if head, err := series.Head(c.Context()); !head.Purged {
				return errors.Join(fmt.Errorf("the head is %+v", head), err)
			}
			return nil
		})
	}
	s := c.storedSnapshot(root, "taken")
	patch := client.MergeFrom(s.DeepCopy())
	metav1.SetMetaDataAnnotation(&s.ObjectMeta, v1alpha1.PurgeAnnotation, string(s.UID))
	c.must(c.Patch(c.Context(), s, patch))
	c.must(c.Delete(c.Context(), s))
	waitForPurge(s)

	// Objects are deleted while no controller runs. A namespace that is being deleted has also lost the Role for Pods.
	unfinished := c.storedSnapshot(root, "unfinished")
	kill()
	_, err := seriesIn(root, unfinished.Status.StoreID).Update(c.Context(), func(head *records.Record) error {
		head.Checkpoints, head.Packs = nil, nil // as before its last commit
		return nil
	})
	c.must(err)
	c.must(c.Delete(c.Context(), unfinished))
	if err := c.Get(c.Context(), client.ObjectKeyFromObject(unfinished), unfinished); !apierrors.IsNotFound(err) {
		c.Errorf("the deletion waits for %v: %v", unfinished.Finalizers, err)
	}
	_, config := c.server.User(c, "workspaces",
		rbacv1.PolicyRule{APIGroups: []string{v1alpha1.GroupVersion.Group}, Resources: []string{"mountsnapshots", "workspaces", "retaineddata"}, Verbs: []string{"get", "list", "watch"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"namespaces"}, Verbs: []string{"get"}},
		rbacv1.PolicyRule{APIGroups: []string{"apiextensions.k8s.io"}, Resources: []string{"customresourcedefinitions"}, Verbs: []string{"get"}})
	kill = c.runWith(c.handlerFor(config), "workspaces", "--root="+root)
	waitForPurge(unfinished)
}
