package sandboxes

import (
	"encoding/json"
	"fmt"
	"maps"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// traceAnnotation makes agent-sandbox's spans part of a client's trace.
const traceAnnotation = "opentelemetry.io/trace-context"

// claimNamedLike returns a claim that has only the name of a sandbox.
func claimNamedLike(o *v1alpha1.MountBinding) *unstructured.Unstructured {
	claim := &unstructured.Unstructured{}
	claim.SetAPIVersion(agentsandbox.Claims().APIVersion)
	claim.SetKind(agentsandbox.ClaimKind)
	claim.SetNamespace(o.Namespace)
	claim.SetName(o.Name)
	return claim
}

// newClaim returns the next claim of a sandbox. It has no expiry, so the sandbox keeps running while no controller does.
// warmPod is the name of a Sandbox, or "".
func newClaim(o *v1alpha1.MountBinding, warmPod string) (*unstructured.Unstructured, error) {
	sandbox := o.Spec.Sandbox
	claim := claimNamedLike(o)
	claim.SetOwnerReferences([]metav1.OwnerReference{{
		APIVersion: v1alpha1.GroupVersion.String(), Kind: "MountBinding", Name: o.Name, UID: o.UID, Controller: new(true),
	}})
	labels := maps.Clone(o.Labels)
	delete(labels, v1alpha1.OwnerLabel)
	claim.SetLabels(labels)
	annotations := map[string]string{agentsandbox.SandboxNameAnnotation: warmPod, traceAnnotation: o.Annotations[traceAnnotation]}
	maps.DeleteFunc(annotations, func(_, value string) bool { return value == "" })
	claim.SetAnnotations(annotations)

	type podMetadata struct {
		Labels      map[string]string `json:"labels,omitempty"`
		Annotations map[string]string `json:"annotations,omitempty"`
	}
	spec, err := json.Marshal(struct {
		WarmPoolRef           map[string]string          `json:"warmPoolRef"`
		Lifecycle             map[string]string          `json:"lifecycle"`
		AdditionalPodMetadata podMetadata                `json:"additionalPodMetadata,omitzero"`
		Env                   []v1alpha1.SandboxVariable `json:"env,omitempty"`
		VolumeClaimTemplates  json.RawMessage            `json:"volumeClaimTemplates,omitempty"`
	}{
		WarmPoolRef: map[string]string{"name": sandbox.Pool},
		// An administrator can still give the claim a shutdownTime.
		Lifecycle:             map[string]string{"shutdownPolicy": "Delete"},
		AdditionalPodMetadata: podMetadata{sandbox.PodLabels, sandbox.PodAnnotations},
		Env:                   sandbox.Env,
		VolumeClaimTemplates:  json.RawMessage(sandbox.VolumeClaimTemplates),
	})
	var fields map[string]any
	if err == nil {
		err = json.Unmarshal(spec, &fields)
	}
	if err != nil {
		return nil, fmt.Errorf("volumeClaimTemplates is no JSON: %w", err)
	}
	claim.Object["spec"] = fields
	return claim, nil
}
