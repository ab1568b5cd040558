package main

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

func changeMounts(ctx context.Context, core *corev1client.CoreV1Client, namespace, command, podName, argument string) error {
	pod, err := core.Pods(namespace).Get(ctx, podName, metav1.GetOptions{})
	if err != nil {
		return err
	}
	bindings := client.NewMountBindings(core.RESTClient())
	existing, err := bindings.List(ctx, pod)
	if err != nil {
		return err
	}
	if command == "unmount" {
		o := withTarget(existing, argument)
		if o == nil {
			return errors.New("no binding has the target")
		}
		return bindings.Unmount(ctx, o, argument)
	}

	var spec v1alpha1.MountBindingSpec
	if err := json.Unmarshal([]byte(argument), &spec); err != nil {
		return err
	}
	o := client.NewBinding(client.PodRef{Namespace: namespace, Name: pod.Name, UID: pod.UID}, spec.Access, spec.Mounts...)
	o, err = write(ctx, bindings, o, withTarget(existing, spec.Mounts[0].Target))
	if err != nil {
		return err
	}
	_, err = bindings.Wait(ctx, o)
	return err
}

// write applies o, whose first mount is a workspace. earlier is the binding that has its target, or nil.
func write(ctx context.Context, bindings *client.MountBindings, o, earlier *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	if earlier == nil {
		return bindings.Apply(ctx, o)
	}
	hasMore := len(earlier.Spec.Mounts) > len(o.Spec.Mounts) || earlier.Spec.Pods.SandboxClaim != ""
	if m := o.Spec.Mounts[0]; hasMore {
		return bindings.SetTemplate(ctx, earlier, m.Target, m.Workspace.Template)
	}
	o.Name = earlier.Name
	return bindings.Apply(ctx, o)
}

func withTarget(bindings []v1alpha1.MountBinding, target string) *v1alpha1.MountBinding {
	for i, o := range bindings {
		if slices.ContainsFunc(o.Spec.Mounts, func(m v1alpha1.Mount) bool { return m.Target == target }) {
			return &bindings[i]
		}
	}
	return nil
}
