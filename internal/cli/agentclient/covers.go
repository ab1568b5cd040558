package agentclient

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/klog/v2"
)

// agentOS is the only operating system that agents run on.
const agentOS = "linux"

// Covers reports whether an agent DaemonSet with this Pod spec should have a Pod on the node. It
// follows the DaemonSet controller (node selector, required affinity and taints), and also requires
// Linux.
func Covers(pod corev1.PodSpec, node *corev1.Node) bool {
	nodeOS := cmp.Or(node.Labels[corev1.LabelOSStable], node.Status.NodeInfo.OperatingSystem, agentOS)
	return nodeOS == agentOS && labels.SelectorFromSet(pod.NodeSelector).Matches(labels.Set(node.Labels)) &&
		matchesAffinity(pod.Affinity, node) &&
		!slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return untolerated(t, pod) })
}

// matchesAffinity reports whether any required node affinity term matches.
func matchesAffinity(a *corev1.Affinity, node *corev1.Node) bool {
	if a == nil || a.NodeAffinity == nil || a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution == nil {
		return true
	}
	return slices.ContainsFunc(a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms, func(t corev1.NodeSelectorTerm) bool {
		return len(t.MatchExpressions)+len(t.MatchFields) > 0 && // an empty term matches nothing
			matchesAll(t.MatchExpressions, labels.Set(node.Labels)) && matchesAll(t.MatchFields, labels.Set{"metadata.name": node.Name})
	})
}

// matchesAll reports whether every expression of a term matches.
func matchesAll(expressions []corev1.NodeSelectorRequirement, set labels.Set) bool {
	operators := map[corev1.NodeSelectorOperator]selection.Operator{
		corev1.NodeSelectorOpIn: selection.In, corev1.NodeSelectorOpNotIn: selection.NotIn,
		corev1.NodeSelectorOpExists: selection.Exists, corev1.NodeSelectorOpDoesNotExist: selection.DoesNotExist,
		corev1.NodeSelectorOpGt: selection.GreaterThan, corev1.NodeSelectorOpLt: selection.LessThan,
	}
	return !slices.ContainsFunc(expressions, func(e corev1.NodeSelectorRequirement) bool {
		r, err := labels.NewRequirement(e.Key, operators[e.Operator], e.Values)
		return err != nil || !r.Matches(set)
	})
}

// untolerated reports whether a taint keeps a DaemonSet's Pod off a node.
func untolerated(t corev1.Taint, pod corev1.PodSpec) bool {
	return t.Effect != corev1.TaintEffectPreferNoSchedule && !alwaysTolerated(t.Key, pod.HostNetwork) &&
		!slices.ContainsFunc(pod.Tolerations, func(o corev1.Toleration) bool {
			return o.ToleratesTaint(klog.Background(), &t, true)
		})
}

// alwaysTolerated reports whether the DaemonSet controller adds a toleration for the taint. These
// taints mark temporary node conditions. The controller tolerates not-ready and unreachable only
// for NoExecute, but NoSchedule merely delays a new Pod until the node recovers, so the node still
// counts as covered.
func alwaysTolerated(key string, hostNetwork bool) bool {
	return slices.Contains([]string{
		corev1.TaintNodeNotReady, corev1.TaintNodeUnreachable, corev1.TaintNodeUnschedulable,
		corev1.TaintNodeMemoryPressure, corev1.TaintNodeDiskPressure, corev1.TaintNodePIDPressure,
	}, key) || hostNetwork && key == corev1.TaintNodeNetworkUnavailable
}
