package verify

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// perPod evaluates every gateway Pod. evaluate returns a Pod's problem, or "", and whether it is
// certain (Fail) or not (Warn). okDetail is the detail if no Pod has a problem.
func perPod(f Facts, okDetail string, evaluate func(corev1.Pod) (problem string, certain bool)) []Result {
	if f.Pods.Err != nil {
		return readFailure("the Pods of the runtimes", f.Pods.Err)
	}
	if len(f.Pods.Value) == 0 {
		return single(Skip, "no Pod carries the gateway's label or its volume")
	}
	var failed, uncertain []string
	for _, p := range f.Pods.Value {
		problem, certain := evaluate(p)
		message := p.Namespace + "/" + p.Name + ": " + problem
		switch {
		case problem == "":
		case certain:
			failed = append(failed, message)
		default:
			uncertain = append(uncertain, message)
		}
	}
	count := func(n int) string {
		return fmt.Sprintf("%d of %s: ", n, cmdline.Plural(len(f.Pods.Value), "Pod", "Pods"))
	}
	var all []Result
	if len(failed) > 0 {
		all = append(all, Result{Status: Fail, Detail: count(len(failed)) + joinFirst(failed, "; ")})
	}
	if len(uncertain) > 0 {
		all = append(all, Result{Status: Warn, Detail: count(len(uncertain)) + joinFirst(uncertain, "; ")})
	}
	if len(all) == 0 {
		all = single(OK, okDetail+" ("+cmdline.Plural(len(f.Pods.Value), "Pod", "Pods")+")")
	}
	return all
}

// hasGatewayLabel reports whether a Pod is labelled as having the gateway volume.
func hasGatewayLabel(p corev1.Pod, label string) bool {
	v, ok := p.Labels[label]
	return ok && !strings.EqualFold(v, "false")
}

// checkSeccomp checks the containers that run at the same time as user code. It ignores ordinary
// init containers, such as the privileged one that blocks the metadata address.
func checkSeccomp(f Facts) []Result {
	return perPod(f, "filtered", func(p corev1.Pod) (string, bool) {
		unset := ""
		for _, c := range longRunningContainers(p) {
			switch profile := seccompProfile(p, c); {
			case c.SecurityContext != nil && c.SecurityContext.Privileged != nil && *c.SecurityContext.Privileged:
				return fmt.Sprintf("container %q is privileged", c.Name), true
			case unset != "":
			case profile == corev1.SeccompProfileTypeUnconfined:
				unset = fmt.Sprintf("container %q is Unconfined: a tenant can hide a mount from revocation", c.Name)
			case profile == "":
				unset = fmt.Sprintf("container %q has no seccompProfile: unless kubelet runs with seccompDefault, a tenant can hide a mount from revocation", c.Name)
			}
		}
		return unset, false
	})
}

// checkPodReports finds statuses whose cause is in a Pod's template or in the cluster, and not in one
// grant. It only warns, because other Pods are served.
func checkPodReports(f Facts) []Result {
	codes := []grant.Code{grant.CodePodUnsupported, grant.CodeVolumeNotEmpty, grant.CodeStartedEarly, grant.CodeHolderFailed, grant.CodePullFailed}
	return perPod(f, "none", func(p corev1.Pod) (string, bool) {
		status, err := grant.DecodeStatus(p.Annotations[f.Settings.Names.Ready])
		if err != nil || client.IsStale(&p, status) {
			return "", false
		}
		for _, key := range slices.Sorted(maps.Keys(status.Failed)) {
			if code := status.Failed[key]; slices.Contains(codes, code) {
				return strings.TrimSuffix(string(code)+": "+status.Messages[key], ": "), false
			}
		}
		return "", false
	})
}

// isSidecar reports whether an init container keeps running.
func isSidecar(c corev1.Container) bool {
	return c.RestartPolicy != nil && *c.RestartPolicy == corev1.ContainerRestartPolicyAlways
}

func seccompProfile(p corev1.Pod, c corev1.Container) corev1.SeccompProfileType {
	if c.SecurityContext != nil && c.SecurityContext.SeccompProfile != nil {
		return c.SecurityContext.SeccompProfile.Type
	}
	if p.Spec.SecurityContext != nil && p.Spec.SecurityContext.SeccompProfile != nil {
		return p.Spec.SecurityContext.SeccompProfile.Type
	}
	return ""
}
