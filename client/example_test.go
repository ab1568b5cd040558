package client_test

import (
	"context"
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
		Kind: grant.KindFiles, Source: "home/users/01H-eric", Target: "eric",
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

// This example takes a snapshot of one Pod's copy of a repository, and forks it into another Pod.
func ExampleSnapshots() {
	var api kubernetes.Interface // as in the package's example
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	snapshots := client.NewSnapshots(api.CoreV1().RESTClient())
	_, err := snapshots.Create(ctx, metav1.ObjectMeta{Namespace: "sandboxes", Name: "deps"}, v1alpha1.MountSnapshotSpec{Pod: "builder", Target: "app"})
	if err != nil {
		fmt.Println(err)
		return
	}
	fork, err := snapshots.Fork(ctx, "sandboxes", "deps", grant.Mount{Target: "app", AllowExec: true}, func(written, total int64) {
		fmt.Printf("%d of %d bytes\n", written, total)
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	c := client.New(api.CoreV1(), grant.NamesFor(grant.DefaultPrefix))
	fmt.Println(c.Add(ctx, client.PodRef{Namespace: "sandboxes", Name: "agent-1"}, fork))
}
