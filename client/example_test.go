package client_test

import (
	"context"
	"fmt"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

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
	answer, err := c.Wait(ctx, req)
	if err != nil {
		fmt.Println(err)
		return
	}
	for target, code := range answer.Failed {
		fmt.Println(target, code, answer.Messages[target])
	}
}
