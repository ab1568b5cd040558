package e2e_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// preemptionBlocksNothing has kubelet admit a critical Pod that lacks just the CPU of a pinned holder.
func preemptionBlocksNothing(t *testing.T, w *holderWorld) {
	w.createClaims(t, testClaim{name: "preempted", driver: fuseDriver})
	p := w.run(t, pooled(t, "preempted", withPullSecret))
	w.mustGrant(t, p, claimMount("preempted"))
	victim := w.awaitHolders(t, 1, isServing)[0]

	n, err := w.api.CoreV1().Nodes().Get(t.Context(), p.Spec.NodeName, metav1.GetOptions{})
	must(t, err)
	running, err := w.api.CoreV1().Pods("").List(t.Context(), metav1.ListOptions{FieldSelector: "status.phase=Running"})
	must(t, err)
	free := n.Status.Allocatable.Cpu().MilliValue()
	for _, other := range running.Items {
		for _, c := range other.Spec.Containers {
			free -= c.Resources.Requests.Cpu().MilliValue()
		}
	}
	critical := pooled(t, "critical", withPullSecret)
	critical.Spec.NodeName, critical.Spec.PriorityClassName = n.Name, "system-node-critical"
	critical.Spec.Containers[0].Resources = corev1.ResourceRequirements{
		Requests: corev1.ResourceList{corev1.ResourceCPU: *resource.NewMilliQuantity(free+1, resource.DecimalSI)},
	}
	critical = w.run(t, critical)

	events, err := w.api.CoreV1().Events(runtimes).List(t.Context(), metav1.ListOptions{FieldSelector: "reason=Preempting,involvedObject.name=" + victim.Name})
	if must(t, err); len(events.Items) == 0 {
		t.Error("kubelet did not preempt the holder")
	}
	w.in(t, p, "sh", "-c", "echo still >"+inPod+"/preempted/mounted")
	w.removeAll(t, p, critical)
	w.noHolderLeft(t)
}
