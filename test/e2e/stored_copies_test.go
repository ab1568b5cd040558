package e2e_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// These helpers provide workspaces, forks and snapshots to the tests that write their grants themselves.

// noPeriodicSaves is a save interval, in seconds, that no test reaches.
const noPeriodicSaves = 24 * 3600

func (w *world) workspaces() *client.Workspaces {
	return client.NewWorkspaces(w.api.CoreV1().RESTClient())
}

func (w *world) snapshots() *client.Snapshots {
	return client.NewSnapshots(w.api.CoreV1().RESTClient())
}

// workspaceName returns the name of the Workspace that a grant mounts.
func workspaceName(m grant.Mount) string {
	name, _, _ := strings.Cut(m.Workspace, "@")
	return name
}

// createWorkspace returns the grant of a new Workspace that is saved only on request and when it is unmounted.
func (w *world) createWorkspace(t *testing.T, target string, spec v1alpha1.WorkspaceSpec) grant.Mount {
	t.Helper()
	spec.SaveIntervalSeconds = noPeriodicSaves
	o := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: runtimes, Name: fmt.Sprintf("%s-%x", target, rand.Uint64())}, Spec: spec}
	o.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("Workspace"))
	manifest, err := yaml.Marshal(o)
	must(t, err)
	w.apply(t, string(manifest))
	m := v1alpha1.Mount{Target: target, Workspace: &v1alpha1.WorkspaceSource{Name: o.Name}}
	o = w.awaitWorkspace(t, o.Name, (*v1alpha1.Workspace).Prepared)
	entry := m.Resume(o)
	if digest := o.Status.ImageDigest; digest != "" { // The controller of MountBindings grants the digest too.
		entry.Source = grant.PinImage(entry.Source, digest)
	}
	return entry
}

// asWorkspace returns the grant of a new temporary workspace with the base, the size and the target of a copy.
func (w *world) asWorkspace(t *testing.T, plain grant.Mount) grant.Mount {
	t.Helper()
	base := v1alpha1.MountOf(plain)
	return w.createWorkspace(t, plain.Target, v1alpha1.WorkspaceSpec{
		Git: base.Git, Image: base.Image, Size: resource.NewQuantity(plain.Size, resource.BinarySI), Temporary: true,
	})
}

func (w *world) save(t *testing.T, workspace grant.Mount) client.Checkpoint {
	t.Helper()
	saved, err := w.workspaces().Save(within(t, 3*time.Minute), runtimes, workspaceName(workspace), "", nil)
	must(t, err)
	return saved
}

// fork returns the grant of a new fork of a checkpoint.
func (w *world) fork(t *testing.T, of client.Checkpoint, target string) grant.Mount {
	t.Helper()
	return w.createWorkspace(t, target, v1alpha1.WorkspaceSpec{Fork: forkSource(of)})
}

func forkSource(of client.Checkpoint) *v1alpha1.ForkSource {
	return &v1alpha1.ForkSource{Workspace: of.Workspace, Checkpoint: of.Number, Digest: of.Digest}
}

// takeSnapshot returns the name of a new snapshot of a checkpoint, once that is stored.
func (w *world) takeSnapshot(t *testing.T, of client.Checkpoint) string {
	t.Helper()
	ctx := within(t, 3*time.Minute)
	s, err := w.snapshots().Create(ctx, metav1.ObjectMeta{Namespace: runtimes, GenerateName: of.Workspace + "-"},
		v1alpha1.MountSnapshotSpec{Workspace: &v1alpha1.WorkspaceRef{Name: of.Workspace, Checkpoint: of.Number}})
	must(t, err)
	_, err = w.snapshots().Wait(ctx, s, nil)
	must(t, err)
	return s.Name
}

// snapshotCopy takes a snapshot of a checkpoint, and returns the grant of a copy of that snapshot.
func (w *world) snapshotCopy(t *testing.T, of client.Checkpoint, target string) grant.Mount {
	t.Helper()
	name := w.takeSnapshot(t, of)
	m, err := w.snapshots().Copy(within(t, time.Minute), runtimes, name, grant.Mount{Target: target, Size: copySize}, nil)
	must(t, err)
	return m
}
