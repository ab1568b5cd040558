package verify

import (
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

// OperatorEnabled reports whether any container of the Operator's Pod has EnabledVariable set to
// true. A valueFrom is not resolved, and counts as false.
func OperatorEnabled(pod corev1.PodSpec) bool {
	return slices.ContainsFunc(slices.Concat(pod.InitContainers, pod.Containers), ContainerEnabled)
}

// ContainerEnabled reports whether a container has EnabledVariable set to true.
func ContainerEnabled(c corev1.Container) bool {
	return slices.ContainsFunc(c.Env, func(e corev1.EnvVar) bool {
		enabled, valid := parseBool(e.Value)
		return e.Name == EnabledVariable && enabled && valid
	})
}

// agentDisabled reports whether a DaemonSet sets EnabledVariable to false, and returns the value as
// written. Without the variable the gateway counts as enabled, since the DaemonSet has no other
// purpose.
func agentDisabled(ds appsv1.DaemonSet) (value string, off bool) {
	value, _ = agentSetting(ds, EnabledVariable, "")
	enabled, valid := parseBool(value)
	return strings.TrimSpace(value), valid && !enabled
}

// parseBool is strconv.ParseBool, but ignores case and surrounding spaces.
func parseBool(value string) (enabled, valid bool) {
	enabled, err := strconv.ParseBool(strings.ToLower(strings.TrimSpace(value)))
	return enabled, err == nil
}
