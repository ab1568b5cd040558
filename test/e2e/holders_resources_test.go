package e2e_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// unrequested returns the node's CPU and memory that no Pod has requested.
func (w *holderWorld) unrequested(t *testing.T) corev1.ResourceList {
	t.Helper()
	n, err := w.api.CoreV1().Nodes().Get(t.Context(), w.Name(), metav1.GetOptions{})
	must(t, err)
	pods, err := w.api.CoreV1().Pods("").List(t.Context(), metav1.ListOptions{FieldSelector: "status.phase!=Succeeded,status.phase!=Failed,spec.nodeName=" + n.Name})
	must(t, err)
	cpu, memory := n.Status.Allocatable.Cpu(), n.Status.Allocatable.Memory()
	for _, p := range pods.Items {
		for _, c := range p.Spec.Containers {
			cpu.Sub(*c.Resources.Requests.Cpu())
			memory.Sub(*c.Resources.Requests.Memory())
		}
	}
	return corev1.ResourceList{corev1.ResourceCPU: *cpu, corev1.ResourceMemory: *memory}
}

const generousDefaults = `{apiVersion: v1, kind: LimitRange, metadata: {name: defaults, namespace: ` + runtimes + `},
  spec: {limits: [{type: Container, default: {cpu: 1, memory: 1Gi}}]}}`

func closedNodeGetsAHolder(t *testing.T, w *holderWorld) {
	w.createClaims(t, testClaim{name: "no-room", driver: fuseDriver})
	free := w.unrequested(t)
	p := w.run(t, pooled(t, "greedy", func(r *client.Runtime) { r.Resources.Requests = free; withPullSecret(r) }))
	w.apply(t, generousDefaults)
	defer w.mustKubectl(t, "delete", "limitrange/defaults")
	w.mustKubectl(t, "taint", "node", w.Name(), "added=later:NoSchedule")
	defer w.mustKubectl(t, "taint", "node", w.Name(), "added-")
	w.mustKubectl(t, "cordon", w.Name())
	defer w.mustKubectl(t, "uncordon", w.Name())

	w.mustGrant(t, p, claimMount("no-room"), imageMount(w.tools.reference, "tools", grant.ReadOnly))
	w.wantOutput(t, p, "cd "+inPod+"; cp tools/VERSION no-room; cat no-room/VERSION", "1.0\n")
	w.removeAll(t, p)
	w.noHolderLeft(t)
}

// gracePeriodIsBounded has kubelet admit a critical Pod that lacks just the CPU of a pinned holder. Another holder
// was deleted by the controller before that, and must outlive the grace period that kubelet waits for.
func gracePeriodIsBounded(t *testing.T, w *holderWorld) {
	w.createClaims(t, testClaim{name: "preempted", driver: fuseDriver}, testClaim{name: "doomed", driver: fuseDriver})
	w.upgrade(t, "holders.gracePeriod=1s")
	p := w.run(t, pooled(t, "preempted", nil))
	w.mustGrant(t, p, claimMount("doomed"))
	w.mustKubectl(t, "delete", "pvc/doomed", "--wait=false")
	w.awaitHolders(t, 0, isServing)

	w.upgrade(t, "holders.resources.requests.cpu=1m")
	defer w.upgrade(t, "holders.gracePeriod=10m,holders.resources.requests.cpu=0")
	w.mustGrant(t, p, claimMount("doomed"), claimMount("preempted"))
	victim := w.awaitHolders(t, 1, isServing)[0]
	critical := pooled(t, "critical", nil)
	critical.Spec.NodeName, critical.Spec.PriorityClassName = w.Name(), "system-node-critical"
	cpu := w.unrequested(t)[corev1.ResourceCPU]
	cpu.Add(resource.MustParse("1m"))
	critical.Spec.Containers[0].Resources = corev1.ResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceCPU: cpu}}
	critical = w.run(t, critical)
	w.awaitHolders(t, 0, func(h *corev1.Pod) bool { return h.UID == victim.UID })

	w.removeAll(t, critical)
	w.awaitHolders(t, 1, isServing)
	w.awaitStatus(t, p, isMounted)
	w.wantOutput(t, p, "cd "+inPod+"; echo a >preempted/file; echo b >doomed/file; cat preempted/file doomed/file", "a\nb\n")
	w.removeAll(t, p)
	w.noHolderLeft(t)
}
