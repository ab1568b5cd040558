// Command clients makes one call of the Go client, for the table of cases in python/tests/clients.yaml. It prints the
// reason of a failure.
//
//	clients mount POD SPEC      SPEC is a MountBinding's spec in JSON, without pods
//	clients unmount POD TARGET
//	clients delete WORKSPACE purge|retain
//	clients purge WORKSPACE
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

func main() {
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(command string, args []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	kubeconfig := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(clientcmd.NewDefaultClientConfigLoadingRules(), nil)
	config, configErr := kubeconfig.ClientConfig()
	namespace, _, namespaceErr := kubeconfig.Namespace()
	if err := errors.Join(configErr, namespaceErr); err != nil {
		return err
	}
	core := corev1client.NewForConfigOrDie(config)
	switch command {
	case "delete":
		return deleteWorkspace(ctx, client.NewWorkspaces(core.RESTClient()), namespace, args[0], args[1])
	case "purge":
		return purge(ctx, client.NewRetained(core.RESTClient()), namespace, args[0])
	}
	return changeMounts(ctx, core, namespace, command, args[0], args[1])
}

func deleteWorkspace(ctx context.Context, workspaces *client.Workspaces, namespace, name, files string) error {
	w, err := workspaces.Get(ctx, namespace, name)
	if err != nil {
		return err
	}
	remove := workspaces.Delete
	if files == "retain" {
		remove = workspaces.DeleteAndRetain
	}
	if err := remove(ctx, w); err != nil {
		return err
	}
	_, err = workspaces.Wait(ctx, namespace, name, func(*v1alpha1.Workspace) bool { return false })
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

func purge(ctx context.Context, retained *client.Retained, namespace, name string) error {
	all, err := retained.List(ctx, namespace)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(r v1alpha1.RetainedData) bool { return r.Data.Name == name })
	if i < 0 {
		return errors.New("no retained data has the name")
	}
	return retained.Purge(ctx, &all[i])
}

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
