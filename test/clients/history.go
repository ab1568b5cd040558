package main

import (
	"context"
	"encoding/json"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

// historyCall is a step of the table that concerns a workspace's history.
type historyCall struct {
	Action string          `json:"action"`
	Note   string          `json:"note"`
	Number int64           `json:"number"`
	Pod    string          `json:"pod"`
	Access v1alpha1.Access `json:"access"`
}

func changeHistory(ctx context.Context, core *corev1client.CoreV1Client, namespace, name, argument string) (err error) {
	var call historyCall
	if err := json.Unmarshal([]byte(argument), &call); err != nil {
		return err
	}
	workspaces := client.NewWorkspaces(core.RESTClient())
	checkpoint := client.Checkpoint{Namespace: namespace, Workspace: name, Number: call.Number}
	switch {
	case call.Action == "save":
		_, err = workspaces.Save(ctx, namespace, name, call.Note, call.Access.Author)
	case call.Action == "rewind":
		_, err = workspaces.Rewind(ctx, checkpoint, call.Access.Author)
	case call.Action == "drop" && call.Number == 0:
		_, err = workspaces.DropHistory(ctx, namespace, name, call.Access.Author)
	case call.Action == "drop":
		_, err = workspaces.DropHistoryBefore(ctx, checkpoint, call.Access.Author)
	case call.Action == "snapshot":
		err = takeSnapshot(ctx, client.NewSnapshots(core.RESTClient()), checkpoint, call.Access)
	case call.Action == "fork":
		err = fork(ctx, core, checkpoint, call)
	default:
		err = fmt.Errorf("unknown action %q", call.Action)
	}
	return err
}

func takeSnapshot(ctx context.Context, snapshots *client.Snapshots, of client.Checkpoint, access v1alpha1.Access) error {
	spec := v1alpha1.MountSnapshotSpec{Access: access, Workspace: &v1alpha1.WorkspaceRef{Name: of.Workspace, Checkpoint: of.Number}}
	created, err := snapshots.Create(ctx, metav1.ObjectMeta{Namespace: of.Namespace, GenerateName: of.Workspace}, spec)
	if err != nil {
		return err
	}
	_, err = snapshots.Wait(ctx, created, nil)
	return err
}

func fork(ctx context.Context, core *corev1client.CoreV1Client, of client.Checkpoint, call historyCall) error {
	snapshot, err := client.NewSnapshots(core.RESTClient()).ForFork(ctx, of, call.Access, nil)
	if err != nil {
		return err
	}
	m := v1alpha1.Mount{Target: "work", Snapshot: &v1alpha1.SnapshotSource{Name: snapshot.Name}}
	spec, err := json.Marshal(v1alpha1.MountBindingSpec{Access: call.Access, Mounts: []v1alpha1.Mount{m}})
	if err != nil {
		return err
	}
	return changeMounts(ctx, core, of.Namespace, "mount", call.Pod, string(spec))
}
