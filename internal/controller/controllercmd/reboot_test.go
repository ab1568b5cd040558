package controllercmd

import (
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// rebootedNode: the ready annotation outlives the mounts, and the agent is not back yet.
func rebootedNode(c cluster) {
	p := c.pod("rebooted", nil)
	o := c.mounts("rebooted", v1alpha1.PodSelector{Name: p.Name}, homeAt("home", "home"))
	c.waitForCondition(o, "Mounted", "")
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
	st, err := grant.DecodeStatus(p.Annotations[names.Ready])
	c.must(err)
	kubeletReports := func(id string, ready corev1.ConditionStatus) {
		before := p.DeepCopy()
		p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "runtime", ContainerID: id, State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}
		p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: ready}, {Type: corev1.ContainersReady, Status: corev1.ConditionTrue}}
		c.must(c.Status().Patch(c.Context(), p, client.MergeFrom(before)))
	}
	agentReports := func(id string) {
		before := p.DeepCopy()
		st.Containers = []string{id}
		p.Annotations[names.Ready] = st.Encode()
		c.must(c.Patch(c.Context(), p, client.MergeFrom(before)))
	}
	agentReports("containerd://first")
	c.waitForCondition(o, "InProgress", "")
	kubeletReports("containerd://first", corev1.ConditionTrue)
	c.waitForCondition(o, "Mounted", "")
	kubeletReports("containerd://first", corev1.ConditionFalse) // as the node lifecycle controller does
	c.waitForCondition(o, "PodNotReady", "")
	kubeletReports("containerd://second", corev1.ConditionTrue)
	agentReports("containerd://second")
	c.waitForCondition(o, "Mounted", "")
}
