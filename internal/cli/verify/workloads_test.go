package verify_test

import (
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// event adds an Event that is newer than the others.
func event(object types.UID, eventType, reason, message string) func(*verify.Facts) {
	return func(f *verify.Facts) {
		f.Events = append(f.Events, corev1.Event{
			InvolvedObject: corev1.ObjectReference{UID: object}, Type: eventType, Reason: reason, Message: message,
			LastTimestamp: metav1.Unix(int64(len(f.Events)+1), 0),
		})
	}
}

func oneAgentMissing(f *verify.Facts) { f.DaemonSets.Value[0].Status.NumberReady = 1 }

// agentWaits adds an agent's Pod whose container is waiting. exit is how it last terminated, or nil.
func agentWaits(reason, message string, exit *corev1.ContainerStateTerminated) func(*verify.Facts) {
	return all(oneAgentMissing, func(f *verify.Facts) {
		f.ReleasePods = append(f.ReleasePods, corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: agentNamespace, Name: "agent-2", UID: "pod", Labels: verifytest.AgentLabels()},
			Spec:       corev1.PodSpec{NodeName: "two"},
			Status: corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
				Name: "driver", State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason, Message: message}},
				LastTerminationState: corev1.ContainerState{Terminated: exit},
			}}},
		})
	})
}

func TestAnAgentThatDoesNotStartIsReportedWithItsCauseAndFix(t *testing.T) {
	const private = `path "/var/lib" is mounted on "/" but it is not a shared mount`
	crash := &corev1.ContainerStateTerminated{ExitCode: 1, Message: "a log line\nerror: agent.root has changed\nhint: restore it\n"}
	for name, c := range map[string]struct {
		change       func(*verify.Facts)
		suffix, hint string
	}{
		"the image cannot be pulled": {
			all(agentWaits("ImagePullBackOff", "", nil), event("pod", "Warning", "Failed", "no such tag"), event("pod", "Warning", "Failed", "Error: ImagePullBackOff")),
			"Pod agent-2 on two: ImagePullBackOff; Failed: no such tag", "imagePullSecrets",
		},
		"Pod Security refuses its Pods": {
			all(oneAgentMissing, event("agents", "Warning", "FailedCreate", "violates PodSecurity"), event("other", "Warning", "Failed", "unrelated")),
			"1/2 ready: FailedCreate: violates PodSecurity", "=privileged",
		},
		"the node's mounts are private": {
			all(agentWaits("CreateContainerError", private, nil), event("pod", "Warning", "Failed", "Error: "+private)), "two: CreateContainerError: " + private, "make-rshared",
		},
		"a volume cannot be mounted": {
			all(agentWaits("ContainerCreating", "", nil), event("pod", "Warning", "FailedMount", "timed out")), "ContainerCreating; FailedMount: timed out", "kubectl describe",
		},
		"it refuses to start": {
			all(agentWaits("CrashLoopBackOff", "back-off 10s", crash), event("pod", "Warning", "BackOff", "restarting")),
			"container driver exited with code 1: agent.root has changed; hint: restore it", "kubectl describe",
		},
	} {
		f := healthy()
		c.change(&f)
		if r := of(verify.Evaluate(f), checkDaemonSet)[0]; r.Status != verify.Fail || !strings.HasSuffix(r.Detail, c.suffix) || !strings.Contains(r.Hint, c.hint) {
			t.Errorf("%s: %+v", name, r)
		}
	}
}

func workloadCases() map[string]testCase {
	controller := func(change func(*appsv1.Deployment)) func(*verify.Facts) {
		return func(f *verify.Facts) { change(&f.Deployments.Value[0]) }
	}
	refused := func(d *appsv1.Deployment) {
		d.Status = appsv1.DeploymentStatus{Conditions: []appsv1.DeploymentCondition{{
			Type: appsv1.DeploymentReplicaFailure, Status: corev1.ConditionTrue, Reason: "FailedCreate", Message: "exceeded quota",
		}}}
	}
	supervisors := func(ready int32) func(*verify.Facts) {
		return func(f *verify.Facts) {
			f.OtherDaemonSets.Value = []appsv1.DaemonSet{{
				ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{agentclient.ComponentLabel: "supervisor"}},
				Spec:       appsv1.DaemonSetSpec{UpdateStrategy: appsv1.DaemonSetUpdateStrategy{Type: appsv1.OnDeleteDaemonSetStrategyType}},
				Status:     appsv1.DaemonSetStatus{DesiredNumberScheduled: 2, NumberReady: ready},
			}}
		}
	}
	return map[string]testCase{
		"a controller without Pods":             {components, controller(refused), verify.Fail, "controller: 0/1 ready: FailedCreate: exceeded quota"},
		"a controller without standby":          {components, controller(func(d *appsv1.Deployment) { d.Spec.Replicas = new(int32(2)) }), verify.Warn, "1/2 ready"},
		"a node without a supervisor":           {components, supervisors(1), verify.Fail, "supervisor: 1/2 ready"},
		"supervisors that are replaced by hand": {components, supervisors(2), verify.OK, "supervisor: 2/2 ready"},
		"no other components":                   {components, noController, verify.Skip, "no other"},
		"components that cannot be listed":      {components, func(f *verify.Facts) { f.Deployments.Err = errForbidden }, verify.Fail, "forbidden"},
	}
}

func reportCases() map[string]testCase {
	versions := func(agent, supervisor string) func(*verify.Facts) {
		return gatewayOn(func(n *nodeview.Node) { n.Version, n.Supervisor.Version = agent, supervisor })
	}
	on := func(node string) func(*verify.Facts) { return spec(func(p *corev1.PodSpec) { p.NodeName = node }) }
	caches := gatewayOn(func(n *nodeview.Node) { n.Facts.GVisorCaches = true })
	return map[string]testCase{
		"an unreachable supervisor": {nodeReports, gatewayOn(func(n *nodeview.Node) { n.Supervisor = &nodeview.Supervisor{Reason: "refused"} }), verify.Fail, "unreachable: refused"},
		"no supervisor is needed":   {nodeReports, gatewayOn(func(n *nodeview.Node) { n.Supervisor = nil }), verify.OK, "none"},
		"an older supervisor":       {nodeReports, versions("v1.10.0", "v1.9.0"), verify.Warn, "(v1.9.0) is older than the agent (v1.10.0)"},
		"a newer supervisor":        {nodeReports, versions("v1.9.0", "v1.10.0"), verify.OK, "none"},
		"a development build":       {nodeReports, versions("v1.2.3", "(devel)"), verify.OK, "none"},
		"a tree on the disk":        {nodeReports, gatewayOn(func(n *nodeview.Node) { n.Pods[0].Tree = "ext4" }), verify.Fail, "sandbox is ext4"},
		"SELinux without labels":    {nodeReports, gatewayOn(func(n *nodeview.Node) { n.Facts.SELinux = true }), verify.OK, "none"},
		"gVisor's cache":            {nodeReports, caches, verify.Warn, "directory cache"},
		"copies on the boot disk": {nodeReports, gatewayOn(func(n *nodeview.Node) {
			n.Facts.RootOnBootDisk, n.CopyOnWrite = true, &nodeview.CopyOnWrite{}
		}), verify.Warn, "on the boot disk"},
		"SELinux and gVisor's cache": {nodeReports, all(caches, gatewayOn(func(n *nodeview.Node) { n.Facts.Relabels = true })), verify.Fail, "refuses all Pods; gVisor"},

		"a kernel without overlayfs":        {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite.Problem = "no overlayfs" }), verify.Fail, "no overlayfs"},
		"a budget that is nearly exhausted": {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite.Used = 60 << 30 }), verify.Warn, "60 GiB of 64 GiB"},
		"a small disk":                      {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite.Budget = 15 << 30 }), verify.OK, "room for 2 more copies of the default 4Gi"},
		"no room for a default copy":        {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite.Budget = 7 << 30 }), verify.Warn, "room for 0 more copies"},
		"copy-on-write is off":              {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite = nil }), verify.Skip, "is off"},

		"exec is forbidden":                {checkEveryNodeQueried, unreachableAgent, verify.Fail, "could not be queried: user is forbidden"},
		"the agents cannot be listed":      {checkEveryNodeQueried, func(f *verify.Facts) { f.Responses = verify.Fetched[[]agentclient.Response]{Err: errForbidden} }, verify.Fail, "forbidden"},
		"agents without a gateway":         {checkEveryNodeQueried, noViews, verify.OK, "2 nodes"},
		"no agents":                        {checkEveryNodeQueried, all(noPods, noAgents), verify.Fail, "no agent was found"},
		"a Pod on a node without an agent": {checkEveryNodeQueried, on("three"), verify.Fail, "no agent runs there, and the Pod datalayer-runtimes/sandbox"},
		"a Pod that is not scheduled":      {checkEveryNodeQueried, on(""), verify.OK, "2 nodes"},
	}
}
