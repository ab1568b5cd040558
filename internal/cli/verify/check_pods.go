package verify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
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

// findVolume returns the Pod's volume with that name, or nil.
func findVolume(p corev1.Pod, name string) *corev1.Volume {
	for _, v := range p.Spec.Volumes {
		if v.Name == name {
			return &v
		}
	}
	return nil
}

func checkMemoryBacked(f Facts) []Result {
	return perPod(f, "emptyDir.medium: Memory", func(p corev1.Pod) (string, bool) {
		v := findVolume(p, f.Settings.Volume)
		switch {
		case v == nil:
			return fmt.Sprintf("no volume %q, although it has the label %s", f.Settings.Volume, f.Settings.Names.Label), true
		case v.EmptyDir == nil:
			return fmt.Sprintf("the volume %q is not an emptyDir", v.Name), true
		case v.EmptyDir.Medium != corev1.StorageMediumMemory:
			return fmt.Sprintf("the volume %q is on the node's disk", v.Name), true
		case !hasGatewayLabel(p, f.Settings.Names.Label):
			return fmt.Sprintf("it has the volume but not the label %s=true: an Operator that selects by the label ignores it", f.Settings.Names.Label), false
		}
		return "", true
	})
}

func checkVolumeMounts(f Facts) []Result {
	return perPod(f, "HostToContainer, no subPath", func(p corev1.Pod) (string, bool) {
		if findVolume(p, f.Settings.Volume) == nil {
			return "", true // reported by checkMemoryBacked
		}
		facts := podinfo.Read(&p, f.Settings.Names, f.Settings.Volume)
		inside := false
		for _, u := range facts.VolumeMounts {
			switch {
			case u.SubPath:
				return fmt.Sprintf("container %q mounts it with a subPath", u.Container), true
			case !u.HostToContainer:
				return fmt.Sprintf("container %q mounts it without mountPropagation: HostToContainer", u.Container), true
			}
			inside = inside || !u.Init
		}
		switch {
		case !inside:
			return "no container mounts it", true
		case facts.Mirror:
			return "it is a static Pod's mirror, whose volumes the agent cannot find", true
		}
		return "", true
	})
}

func checkRuntimeClass(f Facts) []Result {
	results := perPod(f, "the node's mounts propagate", func(p corev1.Pod) (string, bool) {
		if p.Spec.HostUsers != nil && !*p.Spec.HostUsers {
			return "it has its own user namespace (hostUsers: false)", true
		}
		shared := grant.GVisorForceSharedAnnotation(f.Settings.Volume)
		if v := podinfo.Read(&p, f.Settings.Names, f.Settings.Volume).Volume; v != nil && v.KeptByGVisor {
			return fmt.Sprintf("gVisor does not share the volume with the node: it needs the annotation %s: \"true\"", shared), true
		}
		if p.Spec.RuntimeClassName == nil {
			return "", true
		}
		class := *p.Spec.RuntimeClassName
		handler, known := f.Handlers.Value[class]
		for _, s := range f.Settings.SandboxedRuntimes {
			if s != "" && (strings.HasPrefix(class, s) || strings.HasPrefix(handler, s)) {
				return fmt.Sprintf("runtime class %q (handler %q)", class, cmp.Or(handler, "unknown")), true
			}
		}
		if !known {
			return fmt.Sprintf("the handler of runtime class %q could not be read", class), false
		}
		return "", true
	})
	return results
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

// checkStartedEarly only warns, because the installation works: Pods that are older than it must not fail
// `install`.
func checkStartedEarly(f Facts) []Result {
	return perPod(f, "none reported", func(p corev1.Pod) (string, bool) {
		status, err := grant.DecodeStatus(p.Annotations[f.Settings.Names.Ready])
		switch codes := slices.Collect(maps.Values(status.Failed)); {
		case err != nil || client.IsStale(&p, status):
		case slices.Contains(codes, grant.CodeVolumeNotEmpty):
			return "it wrote to the volume before the agent had prepared it", false
		case slices.Contains(codes, grant.CodeStartedEarly):
			return "a gVisor container started before the agent had prepared the volume", false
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
