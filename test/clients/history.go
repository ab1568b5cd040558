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
	Fork   string          `json:"fork"` // the name of the fork to create or to promote
	Force  bool            `json:"force"`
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
	case call.Action == "promote":
		err = promote(ctx, workspaces, namespace, name, call)
	case call.Action == "pin":
		err = workspaces.Pin(ctx, checkpoint, call.Access.Author)
	case call.Action == "unpin":
		err = workspaces.Unpin(ctx, checkpoint, call.Access.Author)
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
	pod, err := core.Pods(of.Namespace).Get(ctx, call.Pod, metav1.GetOptions{})
	if err != nil {
		return err
	}
	ref := client.PodRef{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID}
	_, err = client.NewWorkspaces(core.RESTClient()).Fork(ctx, of, ref, client.ForkOptions{Name: call.Fork}, call.Access.Author)
	return err
}

func promote(ctx context.Context, workspaces *client.Workspaces, namespace, into string, call historyCall) error {
	saved, err := workspaces.Save(ctx, namespace, call.Fork, "", call.Access.Author)
	if err != nil {
		return err
	}
	var options []client.Option
	if call.Force {
		options = append(options, client.Force)
	}
	_, err = workspaces.Promote(ctx, saved, into, call.Access.Author, options...)
	return err
}
