package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// workspaceClaimPrefix starts the names that the Python package gives to the claims of workspaces.
const workspaceClaimPrefix = "workspace-"

// claimReportTimeout is how long agent-sandbox's controller may take to report on a new claim.
const claimReportTimeout = 10 * time.Second

// cutClaimPrefix removes the kind from an argument that names a SandboxClaim as kubectl does.
func cutClaimPrefix(arg string) (name string, isClaim bool) {
	kind, name, hasKind := strings.Cut(arg, "/")
	kind, _, _ = strings.Cut(kind, ".")
	if hasKind && strings.EqualFold(strings.TrimSuffix(kind, "s"), agentsandbox.ClaimKind) {
		return name, true
	}
	return arg, false
}

// connectAndFindPod returns the Pod that an argument names, or that of the SandboxClaim that it names. A name without a
// kind means a claim only if there is no such Pod.
func (c *clusterFlags) connectAndFindPod(ctx context.Context, arg string) (*session, *corev1.Pod, error) {
	name, isClaim := cutClaimPrefix(arg)
	s, ref, err := c.connectToPod(name)
	if err != nil {
		return nil, nil, err
	}
	var podErr error
	if !isClaim {
		p, err := s.getPod(ctx, ref)
		mayBeClaim := errors.Is(err, client.ErrPodNotFound) && arg == ref.Name
		if !mayBeClaim {
			return s, p, err
		}
		podErr = err
	}
	claim, err := s.getSandboxObject(ctx, agentsandbox.Claims(), ref.Name)
	namesClaim := isClaim || strings.HasPrefix(ref.Name, workspaceClaimPrefix)
	if namesClaim && apierrors.IsNotFound(err) {
		return nil, nil, cmdline.WithHint(err, "a sandbox that sleeps or has ended has no SandboxClaim; select the namespace with -n")
	}
	if err != nil && !namesClaim { // the argument was more likely meant as a Pod
		return nil, nil, podErr
	}
	if err != nil {
		return nil, nil, err
	}
	p, err := s.podOfClaim(ctx, claim)
	return s, p, err
}

func (s *session) podOfClaim(ctx context.Context, claim *unstructured.Unstructured) (*corev1.Pod, error) {
	name := agentsandbox.SandboxName(claim)
	if name == "" {
		return nil, noPodError(claim)
	}
	var p *corev1.Pod
	sandbox, err := s.getSandboxObject(ctx, agentsandbox.Sandboxes(), name)
	if err == nil {
		p, err = s.getPod(ctx, client.PodRef{Namespace: s.namespace, Name: agentsandbox.PodName(sandbox)})
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return nil, err
	}
	// A name alone may be stale or forged, and lead to another user's Pod.
	if err != nil || !metav1.IsControlledBy(sandbox, claim) || !metav1.IsControlledBy(p, sandbox) {
		return nil, noPodError(claim)
	}
	return p, nil
}

func (s *session) getSandboxObject(ctx context.Context, resource agentsandbox.Resource, name string) (*unstructured.Unstructured, error) {
	api, err := dynamic.NewForConfig(s.config)
	if err != nil {
		return nil, fmt.Errorf("create the client for %s: %w", resource.Plural, err)
	}
	o, err := api.Resource(resource.GroupVersionResource()).Namespace(s.namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("read %s %s/%s: %w", resource.Kind, s.namespace, name, err)
	}
	return o, nil
}

// noPodError quotes the cause that agent-sandbox reports, such as a missing pool or an exhausted quota. Python's
// _pods.py has the same hints, and both pass testdata/claims.yaml.
func noPodError(claim *unstructured.Unstructured) error {
	cause, reason := "agent-sandbox has not reported on it", ""
	conditions, _, _ := unstructured.NestedSlice(claim.Object, "status", "conditions")
	for _, c := range conditions {
		if condition, _ := c.(map[string]any); condition["type"] == "Ready" {
			cause = podinfo.Quote(fmt.Sprint(condition["message"]))
			reason = fmt.Sprint(condition["reason"])
		}
	}
	hint := "remove that cause, or check the sandbox's pool and its template"
	startingReasons := []string{"", "AdoptionConflict", "SandboxCreatePending", "SandboxMissing", "SandboxNotReady", "DependenciesNotReady", "DependenciesReady"}
	switch {
	case strings.Contains(cause, "exceeded quota"):
		hint = "suspend other sandboxes, or raise the namespace's ResourceQuota"
	case reason == "" && time.Since(claim.GetCreationTimestamp().Time) > claimReportTimeout:
		hint = "check that agent-sandbox's controller runs"
	case slices.Contains(startingReasons, reason):
		hint = "the pool may have had no warm Pod, so wait for a new one, or raise the pool's replicas"
	}
	return cmdline.WithHint(fmt.Errorf("the SandboxClaim %s/%s has no Pod: %s", claim.GetNamespace(), claim.GetName(), cause), hint)
}
