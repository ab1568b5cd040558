// Package agentsandbox finds the Sandbox and the SandboxClaim (kubernetes-sigs/agent-sandbox) that own a Pod.
package agentsandbox

import (
	"cmp"
	"context"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/validation"
)

const (
	// ClaimKind is the kind of a claim.
	ClaimKind = "SandboxClaim"
	// ClaimUIDLabel is set on a Pod when a claim adopts it. Any account that may label the Pod can forge it.
	ClaimUIDLabel = "agents.x-k8s.io/claim-uid"

	podNameAnnotation     = "agents.x-k8s.io/pod-name"     // on a Sandbox whose Pod has a different name
	sandboxNameAnnotation = "agents.x-k8s.io/sandbox-name" // on a claim, set before its status
)

// Resource identifies an API resource of agent-sandbox.
type Resource struct{ APIVersion, Kind, Plural string }

// Sandboxes returns the Sandbox resource.
func Sandboxes() Resource { return Resource{"agents.x-k8s.io/v1beta1", "Sandbox", "sandboxes"} }

// Claims returns the SandboxClaim resource.
func Claims() Resource {
	return Resource{"extensions.agents.x-k8s.io/v1beta1", ClaimKind, "sandboxclaims"}
}

// GetFunc reads an object from the API server. It returns nil and no error if the object does not exist.
type GetFunc func(ctx context.Context, resource Resource, namespace, name string) (*unstructured.Unstructured, error)

// Owners returns a Pod's Sandbox and that Sandbox's claim, each nil if there is none. The creator of an
// object can write any owner reference, so an owner counts only if it names the object in return.
// If reading the claim fails, the Sandbox is returned together with the error.
func Owners(ctx context.Context, get GetFunc, pod metav1.Object) (sandbox, claim *unstructured.Unstructured, err error) {
	sandbox, err = controllerOf(ctx, get, pod, Sandboxes())
	if sandbox == nil || cmp.Or(sandbox.GetAnnotations()[podNameAnnotation], sandbox.GetName()) != pod.GetName() {
		return nil, nil, err
	}
	claim, err = controllerOf(ctx, get, sandbox, Claims())
	if claim == nil {
		return sandbox, nil, err
	}
	inStatus, _, _ := unstructured.NestedString(claim.Object, "status", "sandbox", "name")
	if cmp.Or(claim.GetAnnotations()[sandboxNameAnnotation], inStatus) != sandbox.GetName() {
		return sandbox, nil, nil
	}
	return sandbox, claim, nil
}

// controllerOf returns the controller of o, or nil if that is not an existing object of the resource.
func controllerOf(ctx context.Context, get GetFunc, o metav1.Object, resource Resource) (*unstructured.Unstructured, error) {
	ref := metav1.GetControllerOf(o)
	// The API server accepts any name in an owner reference, including "a/b" and "..".
	if ref == nil || ref.Kind != resource.Kind || len(validation.IsDNS1123Subdomain(ref.Name)) > 0 {
		return nil, nil
	}
	owner, err := get(ctx, resource, o.GetNamespace(), ref.Name)
	if err != nil || owner == nil || owner.GetUID() != ref.UID {
		return nil, err
	}
	return owner, nil
}
