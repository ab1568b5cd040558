package client_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// This example assigns a pooled Pod to a user: it adds their home folder to the Pod's grant, and
// waits until the agent reports it mounted.
func Example() {
	cfg, err := clientcmd.BuildConfigFromFlags("", clientcmd.RecommendedHomeFile)
	if err != nil {
		fmt.Println(err)
		return
	}
	api, err := kubernetes.NewForConfig(cfg)
	if err != nil {
		fmt.Println(err)
		return
	}
	c := client.New(api.CoreV1(), grant.NamesFor(grant.DefaultPrefix))

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	pod := client.PodRef{Namespace: "datalayer-runtimes", Name: "pool-7x2vq", UID: "5f0c3f1e-2d6a-4c55-9e0e-6a0f6c1d7b42"}
	req, err := c.Add(ctx, pod, grant.Mount{
		Kind: grant.KindHome, Source: "home/users/01H-eric", Target: "eric",
		Mode: grant.ReadWrite, AllowExec: true,
	})
	if err != nil {
		fmt.Println(err) // a *grant.Refusal, ErrPodNotFound, ErrPodTerminating, or an API error
		return
	}
	status, err := c.Wait(ctx, req)
	if err != nil {
		fmt.Println(err)
		return
	}
	for target, code := range status.Failed {
		fmt.Println(target, code, status.Messages[target])
	}
}

// This example gives a user's sandbox their home folder and a writable copy of a branch. It can be repeated, and after
// a failure it can be corrected, without disturbing what is mounted.
func ExampleMountBindings() {
	var api kubernetes.Interface // as in the package's example
	var pod client.PodRef
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	bindings := client.NewMountBindings(api.CoreV1().RESTClient())
	binding := client.NewBinding(pod, v1alpha1.Access{User: "ada"},
		v1alpha1.Mount{Target: "home", Home: &v1alpha1.HomeSource{Path: "home/users/$(user)"}},
		v1alpha1.Mount{Target: "app", Git: &v1alpha1.GitSource{URL: "https://github.com/acme/app", Commit: "main"}, CopyOnWrite: &v1alpha1.CopyOnWrite{}},
	)
	binding.Name = pod.Name
	binding, err := bindings.Apply(ctx, binding)
	if err == nil {
		binding, err = bindings.Wait(ctx, binding)
	}
	if failure, ok := errors.AsType[*client.MountError](err); ok {
		fmt.Println(failure.Target, failure.Message, v1alpha1.Explain(failure.Reason).Remedy)
	}
	if err == nil {
		binding, err = bindings.Reset(ctx, binding, "app") // discards the changes
	}
	if err == nil {
		err = bindings.Unmount(ctx, binding) // would keep them
	}
	fmt.Println(err)
}

// This example takes a snapshot of a workspace's newest checkpoint, and mounts a copy of it.
func ExampleSnapshots() {
	var api kubernetes.Interface // as in the package's example
	var other client.PodRef
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	_, err := client.NewSnapshots(api.CoreV1().RESTClient()).Create(ctx,
		metav1.ObjectMeta{Namespace: "sandboxes", Name: "deps"}, v1alpha1.MountSnapshotSpec{Workspace: &v1alpha1.WorkspaceRef{Name: "builder"}})
	if err != nil {
		fmt.Println(err)
		return
	}
	// The controller mounts the copy once the snapshot is stored.
	app := v1alpha1.Mount{Target: "app", Snapshot: &v1alpha1.SnapshotSource{Name: "deps"}}
	fmt.Println(client.NewMountBindings(api.CoreV1().RESTClient()).Apply(ctx, client.NewBinding(other, v1alpha1.Access{}, app)))
}

// This example tries a change in a fork of a workspace, and keeps the result.
func ExampleWorkspaces_Fork() {
	var api kubernetes.Interface // as in the package's example
	var other client.PodRef
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	workspaces := client.NewWorkspaces(api.CoreV1().RESTClient())
	start, err := workspaces.Save(ctx, "sandboxes", "ada", "", nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	fork, err := workspaces.Fork(ctx, start, other, client.ForkOptions{}, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	// The other Pod now works in the fork.
	result, err := workspaces.Save(ctx, "sandboxes", fork.Workspace.Name, "", nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(workspaces.Promote(ctx, result, "ada", nil))
}
