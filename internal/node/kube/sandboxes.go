package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// Sandboxes reads the objects of kubernetes-sigs/agent-sandbox.
type Sandboxes struct {
	Client Client
}

// sandboxObject is the part of a Sandbox or a SandboxClaim that names what it owns.
type sandboxObject struct {
	metav1.ObjectMeta `json:"metadata"`
	Status            struct {
		Sandbox struct {
			Name string `json:"name"`
		} `json:"sandbox"`
	} `json:"status"`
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
	sandbox, err := s.controllerOf(ctx, pod, "agents.x-k8s.io/v1beta1", "Sandbox", "sandboxes")
	if sandbox == nil || cmp.Or(sandbox.Annotations["agents.x-k8s.io/pod-name"], sandbox.Name) != name {
		return nil, err
	}
	claim, err := s.controllerOf(ctx, sandbox, "extensions.agents.x-k8s.io/v1beta1", "SandboxClaim", "sandboxclaims")
	if claim == nil || cmp.Or(claim.Annotations["agents.x-k8s.io/sandbox-name"], claim.Status.Sandbox.Name) != sandbox.Name {
		return []string{string(sandbox.UID)}, err
	}
	return []string{string(sandbox.UID), string(claim.UID)}, nil
}

// controllerOf returns the controller of an object, nil if it has none of this kind or that does not exist.
func (s Sandboxes) controllerOf(ctx context.Context, o metav1.Object, groupVersion, kind, resource string) (*sandboxObject, error) {
	ref := metav1.GetControllerOf(o)
	if ref == nil || ref.Kind != kind || len(validation.IsDNS1123Subdomain(ref.Name)) > 0 {
		return nil, nil
	}
	body, err := s.Client.CoreV1().RESTClient().Get().AbsPath("/apis", groupVersion, "namespaces", o.GetNamespace(), resource, ref.Name).
		SetHeader("Accept", "application/json").DoRaw(ctx)
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	var owner sandboxObject
	if err == nil {
		err = json.Unmarshal(body, &owner)
	}
	if err != nil {
		return nil, fmt.Errorf("kube: get %s: %w", resource, err)
	}
	if owner.UID != ref.UID {
		return nil, nil
	}
	return &owner, nil
}
