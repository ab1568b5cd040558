package agentsandbox

import (
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
)

func TestAStrippedObjectIsSmallWhateverATenantWrites(t *testing.T) {
	huge := strings.Repeat("a", 1<<16)
	o := &unstructured.Unstructured{Object: map[string]any{"spec": huge, "status": map[string]any{"sandbox": map[string]any{"name": "warm"}}}}
	o.SetLabels(map[string]string{"a": huge})
	o.SetAnnotations(map[string]string{"a": huge, podNameAnnotation: huge})
	o.SetOwnerReferences([]metav1.OwnerReference{{APIVersion: huge, Kind: ClaimKind, Name: huge, UID: types.UID(huge), Controller: new(true)}})
	stripped := Strip(Strip(o))
	if stripped.Size() > 2000 || SandboxName(stripped) != "warm" || len(PodName(stripped)) <= 253 {
		t.Errorf("%d bytes remain, with the Sandbox %q and the Pod %q", stripped.Size(), SandboxName(stripped), PodName(stripped))
	}
}

func TestAClaimWhoseHintWasIgnoredNamesTheSandboxInItsStatus(t *testing.T) {
	claim := &unstructured.Unstructured{Object: map[string]any{"status": map[string]any{"sandbox": map[string]any{"name": "assigned"}}}}
	claim.SetAnnotations(map[string]string{SandboxNameAnnotation: "hinted"})
	if whole, cached := SandboxName(claim), SandboxName(Strip(claim)); whole != "assigned" || cached != "assigned" {
		t.Errorf("the claim names %q, and %q in the cache", whole, cached)
	}
}
