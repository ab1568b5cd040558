package controllercmd

import (
	"errors"
	"fmt"
	"slices"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	schedulinghelpers "k8s.io/component-helpers/scheduling/corev1"
	"k8s.io/klog/v2"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/grant"
)

func parsed[T any](h holding, text string) (value T) {
	h.Helper()
	h.must(yaml.UnmarshalStrict([]byte(text), &value))
	return value
}

// newNode creates a node that only this test uses.
func (h holding) newNode() *corev1.Node {
	h.Helper()
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{GenerateName: "node-"}}
	h.must(h.Create(h.Context(), node))
	return node
}

func (h holding) setReady(node *corev1.Node, ready corev1.ConditionStatus) {
	h.Helper()
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}
	h.must(h.Status().Update(h.Context(), node))
}

func (h holding) waitUntilRefused(probe *corev1.Pod) {
	h.Helper()
	h.eventually("admission", func() error {
		if h.Create(h.Context(), probe.DeepCopy(), client.DryRunAll) == nil {
			return errors.New("it admits the probe")
		}
		return nil
	})
}

// autoscalerIgnoresHolders follows cluster-autoscaler's IsDaemonSetPod and PodsToEvict.
func autoscalerIgnoresHolders(h holding) {
	h.tenant("tenant", "a", "image/example.org/tools")
	annotations := h.waitForHolders("image/example.org/tools", 1)[0].Annotations
	if annotations["cluster-autoscaler.kubernetes.io/daemonset-pod"] != "true" {
		h.Error("the autoscaler would look for another node for the holder, and find none")
	}
	if annotations["cluster-autoscaler.kubernetes.io/enable-ds-eviction"] != "false" {
		h.Error("the autoscaler would evict the holder together with its tenants")
	}
}

func taintsDoNotStopHolders(h holding) {
	h.tenant("tenant", "a", "image/example.org/tools")
	tolerations := h.waitForHolders("image/example.org/tools", 1)[0].Spec.Tolerations
	for _, taint := range []corev1.Taint{
		{Key: corev1.TaintNodeUnschedulable, Effect: corev1.TaintEffectNoSchedule},
		{Key: corev1.TaintNodeMemoryPressure, Effect: corev1.TaintEffectNoSchedule},
		{Key: "added-later", Effect: corev1.TaintEffectNoSchedule},
		{Key: "tolerated-by-a-later-tenant", Effect: corev1.TaintEffectNoExecute},
	} {
		if !schedulinghelpers.TolerationsTolerateTaint(klog.Background(), tolerations, &taint, false) {
			h.Errorf("the holder does not tolerate %s", taint.ToString())
		}
	}
	if slices.ContainsFunc(tolerations, func(t corev1.Toleration) bool { return t.TolerationSeconds != nil }) {
		h.Errorf("the holder may be evicted before its tenants: %v", tolerations)
	}
}

func restrictedTolerations(h holding) {
	policy := parsed[admissionv1.ValidatingAdmissionPolicy](h, fmt.Sprintf(`{metadata: {name: %s}, spec: {
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]},
  validations: [{expression: "request.namespace != '%[1]s' || object.spec.tolerations.all(t, has(t.key))", message: "Tolerations need a key"}]}}`, h.ns))
	binding := parsed[admissionv1.ValidatingAdmissionPolicyBinding](h, fmt.Sprintf(`{metadata: {name: %s}, spec: {policyName: %[1]s, validationActions: [Deny]}}`, h.ns))
	h.must(errors.Join(h.Create(h.Context(), &policy), h.Create(h.Context(), &binding)))
	tenant, gpu := h.newTenant("tenant", "a"), corev1.Toleration{Key: "gpu", Operator: corev1.TolerationOpExists}
	tenant.Spec.Tolerations = []corev1.Toleration{{Operator: corev1.TolerationOpExists}}
	h.waitUntilRefused(tenant)
	tenant.Spec.Tolerations = []corev1.Toleration{gpu}
	h.launch(tenant, "image/example.org/tools")
	h.waitForHolder("image/example.org/tools", func(p *corev1.Pod) bool { return slices.Contains(p.Spec.Tolerations, gpu) })
}

func exhaustedComputeQuota(h holding) {
	tenant := h.tenant("tenant", "a")
	all := parsed[corev1.ResourceList](h, `{requests.cpu: 1, requests.memory: 1Gi, limits.cpu: 1, limits.memory: 1Gi}`)
	quota := &corev1.ResourceQuota{ObjectMeta: metav1.ObjectMeta{Namespace: h.ns, Name: "q"}, Spec: corev1.ResourceQuotaSpec{Hard: all}}
	h.must(h.Create(h.Context(), quota))
	quota.Status = corev1.ResourceQuotaStatus{Hard: all, Used: all}
	h.must(h.Status().Update(h.Context(), quota))
	h.waitUntilRefused(h.newTenant("probe", "a"))
	h.grant(tenant, "image/example.org/tools")
	h.waitForHolders("image/example.org/tools", 1)
}

func limitRanges(h holding) {
	for limits, want := range map[string]string{
		`{type: Container, default: {cpu: 2, memory: 4Gi, ephemeral-storage: 1Gi, example.org/gpu: 1}}`: `{}`,
		`{type: Container, min: {cpu: 10m, memory: 64Mi}, max: {cpu: 4, memory: 8Gi}}`:                  `{cpu: 10m, memory: 64Mi}`,
		`{type: Pod, min: {memory: 1Mi}, max: {cpu: 4, memory: 8Gi}}`:                                   `{memory: 1Mi}`,
		`{type: Container, default: {memory: 4Gi}, maxLimitRequestRatio: {memory: 2}}`:                  `{memory: 32Mi}`,
		`{type: PersistentVolumeClaim, min: {storage: 1Gi}}`:                                            `{}`,
	} {
		h := h.newHolding()
		limitRange := parsed[corev1.LimitRange](h, fmt.Sprintf(`{metadata: {namespace: %s, name: l}, spec: {limits: [%s]}}`, h.ns, limits))
		h.must(h.Create(h.Context(), &limitRange))
		tenant := h.newTenant("tenant", "a")
		tenant.Spec.Containers[0].Resources.Limits = parsed[corev1.ResourceList](h, `{cpu: 1, memory: 1Gi}`)
		h.launch(tenant, "image/example.org/tools")
		requests := corev1.ResourceList{}
		for name, amount := range h.waitForHolders("image/example.org/tools", 1)[0].Spec.Containers[0].Resources.Requests {
			if !amount.IsZero() {
				requests[name] = amount
			}
		}
		if !equality.Semantic.DeepEqual(requests, parsed[corev1.ResourceList](h, want)) {
			h.Errorf("with %s, the holder requests %v, want %s", limits, requests, want)
		}
	}
}

func unschedulable(message string) corev1.PodStatus {
	return corev1.PodStatus{Phase: corev1.PodPending, Conditions: []corev1.PodCondition{{
		Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Reason: corev1.PodReasonUnschedulable, Message: message,
	}}}
}

func pendingHolder(h holding) {
	tenant := h.tenant("tenant", "a", "image/example.org/tools")
	p := h.waitForHolders("image/example.org/tools", 1)[0]
	h.setStatus(p, unschedulable("0/2 nodes are available: 1 Too many pods."))
	h.waitForProblem(tenant, "image/example.org/tools", grant.CodeHolderFailed, "Too many pods")
	h.setStatus(p, unschedulable("0/2 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) didn't satisfy plugin(s) [NodeAffinity]."))
	h.waitForProblem(tenant, "image/example.org/tools", grant.CodeHolderFailed, "node selector")
	h.must(h.Delete(h.Context(), tenant)) // it stays, terminating
	h.waitForHolders("image/example.org/tools", 0)
}

func gracePeriods(h holding) {
	slow := h.newTenant("slow", "a")
	slow.Spec.TerminationGracePeriodSeconds = new(int64(3600))
	h.launch(slow, "image/example.org/slow")
	h.tenant("tenant", "a", "image/example.org/tools")
	if got := *h.waitForHolders("image/example.org/tools", 1)[0].Spec.TerminationGracePeriodSeconds; got != 600 {
		h.Errorf("the grace period is %d s", got)
	}
	if got := *h.waitForHolders("image/example.org/slow", 1)[0].Spec.TerminationGracePeriodSeconds; got <= 3600 || got > 3700 {
		h.Errorf("the grace period is %d s, for a tenant with 3600 s", got)
	}

	// Otherwise the volume of a deleted claim would be removed under its tenant after ten minutes.
	claim := h.claim("data", hostPath("/data"))
	h.tenant("writer", "a", "volume/data")
	p := h.run(h.waitForHolders("volume/data", 1)...)[0]
	h.must(h.Delete(h.Context(), claim))
	h.waitForHolders("volume/data", 0)
	h.must(h.Get(h.Context(), client.ObjectKeyFromObject(p), p))
	if got := *p.DeletionGracePeriodSeconds; got != 30*24*3600 {
		h.Errorf("the controller deleted a holder that is in use with a grace period of %d s", got)
	}
}

func lingering(h holding) {
	ending := map[string]corev1.PersistentVolumeSpec{
		"once": csiVolume("cephfs", corev1.ReadWriteOnce), "once-or-read": csiVolume("cephfs", corev1.ReadWriteOnce, corev1.ReadOnlyMany),
	}
	staying := map[string]corev1.PersistentVolumeSpec{
		"many": csiVolume("cephfs", corev1.ReadWriteMany), "read": csiVolume("cephfs", corev1.ReadOnlyMany), "local": hostPath("/data"),
	}
	for i, claims := range []map[string]corev1.PersistentVolumeSpec{staying, ending} {
		for name, spec := range claims {
			h.claim(name, spec)
			tenant := h.tenant(name, "a", "volume/"+name)
			h.runObserved(tenant, "volume/"+name)
			h.grant(tenant)
			h.waitForHolders("volume/"+name, 1-i)
		}
	}
	for name := range staying {
		h.waitForHolders("volume/"+name, 1)
	}
}

// runObserved starts a source's holder, and waits until the controller has seen it run. Holders and tenants have
// separate watches, so it might otherwise see the tenant's next change first, and delete the holder as pending.
func (h holding) runObserved(tenant *corev1.Pod, source string) *corev1.Pod {
	h.Helper()
	p := h.waitForHolders(source, 1)[0]
	waiting := &corev1.ContainerStateWaiting{Reason: "CreateContainerError"}
	h.schedule(p)
	h.setStatus(p, inState(corev1.PodPending, corev1.ContainerState{Waiting: waiting}))
	h.waitForProblem(tenant, source, grant.CodeHolderFailed, "")
	h.setStatus(p, inState(corev1.PodRunning, corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}))
	h.waitForProblem(tenant, source, "", "")
	return p
}

func drainedNode(h holding) {
	node := h.newNode()
	node.Spec.Unschedulable = true
	h.must(h.Update(h.Context(), node))
	tenant := h.tenant("tenant", node.Name, "image/example.org/tools")
	h.runObserved(tenant, "image/example.org/tools")
	h.grant(tenant)
	h.waitForHolders("image/example.org/tools", 0)
}

func deadNode(h holding) {
	node := h.newNode()
	h.claim("pod", csiVolume("cephfs", corev1.ReadWriteOncePod))
	h.claim("node", csiVolume("cephfs", corev1.ReadWriteOnce))
	first := h.tenant("first", node.Name, "volume/pod", "volume/node")
	old := []*corev1.Pod{h.runObserved(first, "volume/pod"), h.runObserved(first, "volume/node")}
	h.setReady(node, corev1.ConditionUnknown)
	h.must(h.Delete(h.Context(), first)) // it stays, terminating

	next := h.tenant("next", "a", "volume/pod", "volume/node")
	for _, p := range h.waitForHolders("volume/node", 2) {
		if p.UID != old[1].UID {
			h.schedule(p)
			h.warn("Pod", p, "FailedAttachVolume", `Multi-Attach error for volume "v" Volume is already used by pod(s) `+old[1].Name)
		}
	}
	explained := func() {
		for _, text := range []string{"on the node " + node.Name, corev1.TaintNodeOutOfService} {
			h.waitForProblem(next, "volume/pod", grant.CodeVolumeRefused, text)
			h.waitForProblem(next, "volume/node", grant.CodeHolderFailed, text)
		}
		h.waitForProblem(next, "volume/pod", grant.CodeVolumeRefused, old[0].Name)
		h.waitForProblem(next, "volume/node", grant.CodeHolderFailed, old[1].Name)
	}
	explained()

	// On a node that is out of service, Kubernetes removes the Pods that are terminating.
	h.must(h.Delete(h.Context(), first, client.GracePeriodSeconds(0)))
	h.waitForHolders("volume/pod", 0)
	h.waitForProblem(next, "volume/pod", grant.CodeVolumeRefused, "previous holder")
	explained()
	h.must(h.Delete(h.Context(), old[0], client.GracePeriodSeconds(0)))
	h.waitForHolders("volume/pod", 1)
}

// noHolderOnADeadNode matters because that holder could not end, and would keep its claim.
func noHolderOnADeadNode(h holding) {
	node := h.newNode()
	h.setReady(node, corev1.ConditionUnknown)
	tenant := h.tenant("tenant", node.Name, "image/example.org/tools")
	h.waitForProblem(tenant, "image/example.org/tools", grant.CodeHolderFailed, "is not ready")
	h.waitForHolders("image/example.org/tools", 0)
	h.setReady(node, corev1.ConditionTrue)
	h.waitForHolders("image/example.org/tools", 1)
}
