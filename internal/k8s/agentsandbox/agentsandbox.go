// Package agentsandbox finds the Sandbox and the SandboxClaim (kubernetes-sigs/agent-sandbox) that own a Pod.
package agentsandbox

import (
	"cmp"
	"context"
	"fmt"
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

	// SandboxNameAnnotation is set on a claim before its status. A new claim gets the warm Sandbox that it names, or else
	// any other. agent-sandbox does not promise that, and does not check that the Sandbox is ready and current.
	SandboxNameAnnotation = "agents.x-k8s.io/sandbox-name"
	// TemplateAnnotation is the name of the template from which a warm Sandbox was made.
	TemplateAnnotation = "agents.x-k8s.io/sandbox-template-ref"
	// TemplateHashLabel is a digest of the content of that template.
	TemplateHashLabel = "agents.x-k8s.io/sandbox-template-hash"

	podNameAnnotation = "agents.x-k8s.io/pod-name" // on a Sandbox whose Pod has a different name

	// Strip keeps a claim's condition Ready in these.
	readyAnnotation, reasonAnnotation, messageAnnotation = "ready/status", "ready/reason", "ready/message"
)

// Resource identifies an API resource of agent-sandbox.
type Resource struct{ APIVersion, Kind, Plural string }

// Sandboxes returns the Sandbox resource.
func Sandboxes() Resource { return Resource{"agents.x-k8s.io/v1beta1", "Sandbox", "sandboxes"} }

// Claims returns the SandboxClaim resource.
func Claims() Resource {
	return Resource{"extensions.agents.x-k8s.io/v1beta1", ClaimKind, "sandboxclaims"}
}

// Pools returns the SandboxWarmPool resource.
func Pools() Resource { return Resource{Claims().APIVersion, "SandboxWarmPool", "sandboxwarmpools"} }

// Templates returns the SandboxTemplate resource.
func Templates() Resource {
	return Resource{Claims().APIVersion, "SandboxTemplate", "sandboxtemplates"}
}

// GroupVersionResource returns the resource as clients name it.
func (r Resource) GroupVersionResource() schema.GroupVersionResource {
	return schema.FromAPIVersionAndKind(r.APIVersion, r.Kind).GroupVersion().WithResource(r.Plural)
}

// Strip returns what the controller reads of a Sandbox or a claim. Its size does not depend on what a tenant writes.
func Strip(o metav1.Object) *metav1.PartialObjectMetadata {
	stripped := &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{
		Namespace: o.GetNamespace(), Name: o.GetName(), UID: o.GetUID(), ResourceVersion: o.GetResourceVersion(),
		CreationTimestamp: o.GetCreationTimestamp(), DeletionTimestamp: o.GetDeletionTimestamp(),
	}}
	const limit = validation.DNS1123SubdomainMaxLength + 1 // a truncated name matches no object
	short := func(name string) string { return strings.Clone(name[:min(len(name), limit)]) }
	ready := Ready(o)
	for key, value := range map[string]string{
		podNameAnnotation: short(o.GetAnnotations()[podNameAnnotation]), SandboxNameAnnotation: short(SandboxName(o)),
		TemplateAnnotation: short(o.GetAnnotations()[TemplateAnnotation]),
		readyAnnotation:    short(string(ready.Status)), reasonAnnotation: short(ready.Reason), messageAnnotation: fmt.Sprintf("%.512s", ready.Message),
	} {
		if value != "" {
			metav1.SetMetaDataAnnotation(&stripped.ObjectMeta, key, value)
		}
	}
	if hash := o.GetLabels()[TemplateHashLabel]; hash != "" {
		stripped.Labels = map[string]string{TemplateHashLabel: hash}
	}
	if ref := metav1.GetControllerOf(o); ref != nil {
		stripped.OwnerReferences = []metav1.OwnerReference{{Kind: short(ref.Kind), Name: short(ref.Name), UID: types.UID(short(string(ref.UID))), Controller: ref.Controller}}
	}
	return stripped
}

// Ready returns the condition Ready of a claim, or of what Strip has kept of it. It is empty until there is one.
func Ready(claim metav1.Object) metav1.Condition {
	whole, isWhole := claim.(*unstructured.Unstructured)
	if !isWhole {
		kept := claim.GetAnnotations()
		return metav1.Condition{Status: metav1.ConditionStatus(kept[readyAnnotation]), Reason: kept[reasonAnnotation], Message: kept[messageAnnotation]}
	}
	conditions, _, _ := unstructured.NestedSlice(whole.Object, "status", "conditions")
	for _, c := range conditions {
		fields, _ := c.(map[string]any)
		text := func(key string) string {
			value, _ := fields[key].(string)
			return value
		}
		if text("type") == "Ready" {
			return metav1.Condition{Status: metav1.ConditionStatus(text("status")), Reason: text("reason"), Message: text("message")}
		}
	}
	return metav1.Condition{}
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
	return cmp.Or(inStatus, claim.GetAnnotations()[SandboxNameAnnotation])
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
