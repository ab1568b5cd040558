package kube

import (
	"context"
	"encoding/json"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// Sandboxes reads the objects of kubernetes-sigs/agent-sandbox.
type Sandboxes struct {
	Client Client
}

// Owners returns the uid of a Pod's Sandbox and of that Sandbox's SandboxClaim, as far as they exist. Both
// outlive the Pod when the sandbox is suspended. An owner counts only if it names the object in return:
// the creator of an object can write any owner reference.
func (s Sandboxes) Owners(ctx context.Context, namespace, name, uid string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	pod, err := notfound.GetPod(ctx, s.Client.CoreV1(), namespace, name)
	if err != nil {
		return nil, fmt.Errorf("kube: get pod: %w", err)
	}
	if string(pod.UID) != uid {
		return nil, nil
	}
	sandbox, claim, err := agentsandbox.Owners(ctx, s.get, pod)
	switch {
	case sandbox == nil:
		return nil, err
	case claim == nil:
		return []string{string(sandbox.GetUID())}, err
	}
	return []string{string(sandbox.GetUID()), string(claim.GetUID())}, nil
}

// get is an agentsandbox.GetFunc.
func (s Sandboxes) get(ctx context.Context, resource agentsandbox.Resource, namespace, name string) (*unstructured.Unstructured, error) {
	body, err := s.Client.CoreV1().RESTClient().Get().AbsPath("/apis", resource.APIVersion, "namespaces", namespace, resource.Plural, name).
		SetHeader("Accept", "application/json").DoRaw(ctx)
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("kube: get %s: %w", resource.Plural, err)
	}
	var object unstructured.Unstructured
	if err := json.Unmarshal(body, &object.Object); err != nil {
		return nil, fmt.Errorf("kube: decode %s: %w", resource.Plural, err)
	}
	return &object, nil
}
