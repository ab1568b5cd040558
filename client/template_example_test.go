package client_test

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
)

// Only the image is required. PodTemplate adds everything that mounts depend on.
func ExamplePodTemplate() {
	template, err := client.PodTemplate(client.Runtime{
		Image:     "quay.io/jupyter/base-notebook:2026-01-05",
		Companion: &client.Companion{Image: "registry.example.org/companion:1.4"},
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	// A Pod of the pool, created from the template.
	pod := &corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec}
	pod.GenerateName = "pool-"

	for _, c := range pod.Spec.InitContainers {
		fmt.Println("first:", c.Name)
	}
	for _, c := range pod.Spec.Containers {
		for _, m := range c.VolumeMounts {
			fmt.Printf("%s: %s at %s\n", c.Name, m.Name, m.MountPath)
		}
	}
	// Output:
	// first: block-cloud-metadata
	// first: wait-for-mounts
	// runtime: node-mount-gateway at /mnt/datalayer
	// companion: companion-token at /var/run/secrets/kubernetes.io/serviceaccount
}
