package client_test

import (
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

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

// PodTemplate rejects a Runtime whose Pods could not receive mounts.
func ExamplePodTemplate_refused() {
	_, err := client.PodTemplate(client.Runtime{Image: "jupyter", RuntimeClass: "kata-qemu"})
	fmt.Println(err)
	// Output:
	// build Pod template: the Pod cannot safely receive mounts:
	//   spec.runtimeClassName: the runtime class is "kata-qemu": the Pod is a virtual machine, where mounts cannot be revoked: use runc or gVisor
}

// CheckTemplate reports all problems of a hand-written template in one error.
func ExampleCheckTemplate() {
	template := &corev1.PodTemplateSpec{}
	template.Labels = map[string]string{"runtime-pools.datalayer.io/node-mount-gateway": "true"}
	template.Spec = corev1.PodSpec{
		SecurityContext: &corev1.PodSecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}},
		Containers: []corev1.Container{{
			Name: "runtime", Image: "jupyter",
			SecurityContext: &corev1.SecurityContext{Privileged: ptr.To(true)},
			VolumeMounts:    []corev1.VolumeMount{{Name: "node-mount-gateway", MountPath: "/mnt/datalayer"}},
		}},
		Volumes: []corev1.Volume{{Name: "node-mount-gateway", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}}},
	}
	var e *client.TemplateError
	if err := client.CheckTemplate(client.Rules{Strict: true}, template); errors.As(err, &e) {
		for _, p := range e.Problems {
			fmt.Printf("%-18s %s: %s\n", p.Reason, p.Field, p.Fix)
		}
	}
	// Output:
	// TokenAutomounted   spec.automountServiceAccountToken: set automountServiceAccountToken to false in the Pod's spec
	// VolumeOnDisk       spec.volumes[0].emptyDir.medium: set emptyDir.medium to Memory
	// VolumeSize         spec.volumes[0].emptyDir.sizeLimit: set emptyDir.sizeLimit to 1Mi
	// NoPropagation      spec.containers[0].volumeMounts[0].mountPropagation: set mountPropagation to HostToContainer
	// Privileged         spec.containers[0].securityContext.privileged: remove privileged; only the init container that blocks the metadata service may have it
}
