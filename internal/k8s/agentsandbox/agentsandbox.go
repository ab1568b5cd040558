// Package agentsandbox finds the Sandbox and the SandboxClaim (kubernetes-sigs/agent-sandbox) that own a Pod.
package agentsandbox

import (
	"cmp"
	"context"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
)

const (
	// ClaimKind is the kind of a claim.
	ClaimKind = "SandboxClaim"
	// ClaimUIDLabel is set on a Pod when a claim adopts it. Any account that may label the Pod can forge it.
	ClaimUIDLabel = "agents.x-k8s.io/claim-uid"

	podNameAnnotation     = "agents.x-k8s.io/pod-name"     // on a Sandbox whose Pod has a different name
	sandboxNameAnnotation = "agents.x-k8s.io/sandbox-name" // on a claim, set before its status, also by clients
)

// Resource identifies an API resource of agent-sandbox.
type Resource struct{ APIVersion, Kind, Plural string }

// Sandboxes returns the Sandbox resource.
func Sandboxes() Resource { return Resource{"agents.x-k8s.io/v1beta1", "Sandbox", "sandboxes"} }

// Claims returns the SandboxClaim resource.
func Claims() Resource {
	return Resource{"extensions.agents.x-k8s.io/v1beta1", ClaimKind, "sandboxclaims"}
}

// GroupVersionResource returns the resource as clients name it.
func (r Resource) GroupVersionResource() schema.GroupVersionResource {
	return schema.FromAPIVersionAndKind(r.APIVersion, r.Kind).GroupVersion().WithResource(r.Plural)
}

// Strip returns what Owners reads of a Sandbox or a claim. Its size does not depend on what a tenant writes.
func Strip(o metav1.Object) *metav1.PartialObjectMetadata {
	stripped := &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{
		Namespace: o.GetNamespace(), Name: o.GetName(), UID: o.GetUID(), ResourceVersion: o.GetResourceVersion(), DeletionTimestamp: o.GetDeletionTimestamp(),
	}}
	const limit = validation.DNS1123SubdomainMaxLength + 1 // a truncated name matches no object
	short := func(name string) string { return strings.Clone(name[:min(len(name), limit)]) }
	annotations := map[string]string{podNameAnnotation: o.GetAnnotations()[podNameAnnotation], sandboxNameAnnotation: SandboxName(o)}
	for key, name := range annotations {
		if name != "" {
			metav1.SetMetaDataAnnotation(&stripped.ObjectMeta, key, short(name))
		}
	}
	if ref := metav1.GetControllerOf(o); ref != nil && ref.Kind == ClaimKind {
		stripped.OwnerReferences = []metav1.OwnerReference{{Kind: ClaimKind, Name: short(ref.Name), UID: types.UID(short(string(ref.UID))), Controller: ref.Controller}}
	}
	return stripped
}

// PodName returns the name of the Pod that a Sandbox names.
func PodName(sandbox metav1.Object) string {
	return cmp.Or(sandbox.GetAnnotations()[podNameAnnotation], sandbox.GetName())
}

// SandboxName returns the name of the Sandbox that a claim names, or "". The status comes first, because a client sets
// the annotation as a hint, which agent-sandbox may ignore. That Sandbox may belong to another claim.
func SandboxName(claim metav1.Object) string {
	var inStatus string
	if whole, ok := claim.(*unstructured.Unstructured); ok {
		inStatus, _, _ = unstructured.NestedString(whole.Object, "status", "sandbox", "name")
	}
	return cmp.Or(inStatus, claim.GetAnnotations()[sandboxNameAnnotation])
}

// GetFunc reads an object. It returns nil and no error if the object does not exist.
type GetFunc func(ctx context.Context, resource Resource, namespace, name string) (*unstructured.Unstructured, error)

// Owners returns a Pod's Sandbox and that Sandbox's claim, each nil if there is none. The creator of an
// object can write any owner reference, so an owner counts only if it names the object in return.
// If reading the claim fails, the Sandbox is returned together with the error.
func Owners(ctx context.Context, get GetFunc, pod metav1.Object) (sandbox, claim *unstructured.Unstructured, err error) {
	sandbox, err = controllerOf(ctx, get, pod, Sandboxes())
	if err != nil {
		return nil, nil, err
	}
	if sandbox == nil || PodName(sandbox) != pod.GetName() {
		return nil, nil, nil
	}
	claim, err = controllerOf(ctx, get, sandbox, Claims())
	if err != nil {
		return sandbox, nil, err
	}
	if claim == nil || SandboxName(claim) != sandbox.GetName() {
		return sandbox, nil, nil
	}
	return sandbox, claim, nil
}

// controllerOf returns the controller of o, or nil if that is not an existing object of the resource.
func controllerOf(ctx context.Context, get GetFunc, o metav1.Object, resource Resource) (*unstructured.Unstructured, error) {
	ref := metav1.GetControllerOf(o)
	if ref == nil || ref.Kind != resource.Kind {
		return nil, nil
	}
	// The API server accepts any name in an owner reference, including "a/b" and "..".
	if problems := validation.IsDNS1123Subdomain(ref.Name); len(problems) > 0 {
		return nil, nil
	}
	owner, err := get(ctx, resource, o.GetNamespace(), ref.Name)
	if err != nil {
		return nil, err
	}
	if owner == nil || owner.GetUID() != ref.UID {
		return nil, nil
	}
	return owner, nil
}
