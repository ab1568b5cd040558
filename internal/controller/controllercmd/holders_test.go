package controllercmd

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// holding is a namespace of a cluster whose controller runs holders. Tests play the scheduler and kubelet.
type holding struct {
	cluster
	ns string
}

// startHolders runs the controller with the chart's permissions, until the returned function is called.
func (c cluster) startHolders(kubeconfig string, args ...string) (kill func()) {
	cmd := exec.Command(os.Args[0], append([]string{
		"--namespace=", "--metrics-listen=0", "--health-listen=0", "--log-level=error", "--holder-image=busybox:1", "--holder-owner=controller",
		"--release-namespace=default", "--shared-volume-claims=shared", "--holder-allow-attach=cephfs", "--max-mounts-per-pod=20",
	}, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), runVariable+"=1", "KUBECONFIG="+kubeconfig), os.Stderr
	c.must(cmd.Start())
	kill = func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }
	c.Cleanup(kill)
	return kill
}

//soak:only mounts
func TestHolders(t *testing.T) {
	t.Parallel()
	s, c := startAPI(t)
	s.User(t, "controller", append(slices.Clone(rights),
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"create", "delete"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"events", "persistentvolumeclaims"}, Verbs: []string{"get", "list", "watch"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"limitranges"}, Verbs: []string{"list"}},
		rbacv1.PolicyRule{APIGroups: []string{"", "storage.k8s.io"}, Resources: []string{"nodes", "persistentvolumes", "storageclasses", "csidrivers"}, Verbs: []string{"get"}},
		rbacv1.PolicyRule{APIGroups: []string{rbacv1.GroupName}, Resources: []string{"roles", "clusterroles"}, ResourceNames: []string{"controller"}, Verbs: []string{"get"}},
		rbacv1.PolicyRule{APIGroups: []string{"coordination.k8s.io"}, Resources: []string{"leases"}, Verbs: []string{"*"}},
	)...)
	for _, name := range []string{"a", "b"} {
		c.must(c.Create(c.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name}}}))
	}
	kubeconfig := s.Kubeconfig(t, "controller")
	kill := c.startHolders(kubeconfig, "--kinds=volume,image")
	for name, test := range map[string]func(holding){
		"tenants share a restricted holder":               sharedHolder,
		"an ending holder is replaced":                    replacedHolder,
		"a pending holder follows its tenants":            pendingHolder,
		"kubelet's reasons are reported and withdrawn":    kubeletReasons,
		"a quota is reported":                             quotaReported,
		"unusable claims are refused":                     refusedClaims,
		"an unbound claim is checked again once bound":    unboundClaim,
		"a deleted claim ends its holder":                 deletedClaim,
		"a ReadWriteOncePod claim has one tenant at once": exclusiveClaim,
		"a killed holder's claim stays with its tenant":   killedExclusiveHolder,
		"a claim that vanishes ends its lingering holder": vanishedClaim,
		"MountBindings grant volumes and images":          holderKindsInMountBindings,
		"cluster-autoscaler neither moves nor evicts one": autoscalerIgnoresHolders,
		"no taint keeps a holder off its node":            taintsDoNotStopHolders,
		"a policy may restrict tolerations":               restrictedTolerations,
		"a holder needs no quota of CPU or memory":        exhaustedComputeQuota,
		"a holder requests what a LimitRange demands":     limitRanges,
		"grace periods are bounded, and outlast tenants":  gracePeriods,
		"no idle holder keeps a claim from another node":  lingering,
		"no idle holder stays on a cordoned node":         drainedNode,
		"a holder on a dead node is named":                deadNode,
		"an image has one holder under any spelling":      imageSpellings,
		"a tag and its digest share a holder":             tagAndDigest,
		"a holder in use by digest counts for its user":   sharedHolderIsCharged,
		"a node keeps the holders that were used last":    idleHoldersOfANode,
		"a user's holders are limited":                    holdersOfAUser,
		"a Pod's holders are limited":                     holdersOfAPod,
		"a dead node gets no holder":                      noHolderOnADeadNode,
	} {
		t.Run(name, func(t *testing.T) { test(c.on(t).newHolding()) })
	}
	t.Run("holders follow --allow-cached-images", func(t *testing.T) {
		const source = "image/example.org/loaded"
		h := c.on(t).newHolding()
		tenant := h.tenant("tenant", "a", source)
		failing := h.waitForHolders(source, 1)[0]
		h.schedule(failing)
		h.setStatus(failing, inState(corev1.PodPending, corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ErrImagePull"}}))
		h.waitForProblem(tenant, source, grant.CodePullFailed, "kinds.image.allowCached")
		for _, allow := range []bool{true, false} {
			kill()
			kill = c.startHolders(kubeconfig, "--kinds=volume,image", fmt.Sprint("--allow-cached-images=", allow))
			h.run(h.waitForHolder(source, func(p *corev1.Pod) bool { return podinfo.ReadHolder(p).MayBeCached == allow }))
			h.waitForProblem(tenant, source, "", "")
		}
	})
	t.Run("a tag expires while its digest is in use", func(t *testing.T) {
		expiredTag(c.on(t).newHolding(), func(args ...string) {
			kill()
			kill = c.startHolders(kubeconfig, append(args, "--kinds=volume,image")...)
		})
	})
	t.Run("a restart cleans up and duplicates nothing", func(t *testing.T) {
		h := c.on(t).newHolding()
		h.claim("data", hostPath("/data"))
		kept, revoked := h.tenant("kept", "a", "volume/data", "image/example.org/tools"), h.tenant("revoked", "b", "volume/absent", "volume/data")
		before := h.run(h.waitForHolders("volume/data", 2)...)
		h.run(h.waitForHolders("image/example.org/tools", 1)...)
		h.waitForProblem(revoked, "volume/absent", grant.CodeVolumeRefused, "does not exist")
		kill()
		h.grant(revoked)
		h.must(h.Create(h.Context(), &rbacv1.Role{ObjectMeta: metav1.ObjectMeta{Namespace: h.ns, Name: "controller"}}))
		h.startHolders(kubeconfig, "--kinds=volume", "--holder-linger=50ms", "--namespace="+h.ns)
		h.waitForProblem(revoked, "volume/absent", "", "")
		h.waitForHolders("image/example.org/tools", 0)
		if after := h.waitForHolders("volume/data", 1)[0]; after.Spec.NodeName != kept.Spec.NodeName || after.UID != before[0].UID && after.UID != before[1].UID {
			t.Errorf("the holder is %s on %s", after.Name, after.Spec.NodeName)
		}
		h.claim("more", hostPath("/more"))
		h.grant(kept, "volume/more")
		h.expectOwner(h.waitForHolders("volume/more", 1)[0], "Role", &rbacv1.Role{})
	})
}

// expectOwner checks that the garbage collector would delete a holder with the controller's role.
func (h holding) expectOwner(p *corev1.Pod, kind string, role client.Object) {
	h.Helper()
	h.must(h.Get(h.Context(), client.ObjectKey{Namespace: h.ns, Name: "controller"}, role))
	if owner := metav1.GetControllerOf(p); len(p.OwnerReferences) != 1 || owner.Kind != kind || owner.Name != "controller" || owner.UID != role.GetUID() {
		h.Errorf("the holder's owners are %+v", p.OwnerReferences)
	}
}

func (c cluster) newHolding() holding {
	ns := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{GenerateName: "holders-", Labels: map[string]string{"pod-security.kubernetes.io/enforce": "restricted"}}}
	c.must(c.Create(c.Context(), ns))
	return holding{c, ns.Name}
}

func (h holding) newTenant(name, node string) *corev1.Pod {
	p := newPod(name, nil)
	p.Namespace, p.Spec.NodeName = h.ns, node
	p.Spec.SecurityContext = &corev1.PodSecurityContext{RunAsNonRoot: new(true), SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}}
	p.Spec.Containers[0].SecurityContext = &corev1.SecurityContext{AllowPrivilegeEscalation: new(false), Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}}}
	return p
}

func (h holding) tenant(name, node string, sources ...string) *corev1.Pod {
	h.Helper()
	return h.launch(h.newTenant(name, node), sources...)
}

func (h holding) launch(p *corev1.Pod, sources ...string) *corev1.Pod {
	h.Helper()
	h.must(h.Create(h.Context(), p))
	h.grant(p, sources...)
	return p
}

// grant replaces a Pod's grant. Sources have the format of holder.Key.Source.
func (h holding) grant(p *corev1.Pod, sources ...string) {
	h.Helper()
	var mounts []grant.Mount
	for i, source := range sources {
		kind, name, _ := strings.Cut(source, "/")
		mounts = append(mounts, grant.Mount{Kind: grant.Kind(kind), Source: name, Target: fmt.Sprint("t", i), Mode: grant.ReadOnly})
	}
	text, err := grant.Merge("", mounts)
	h.must(err)
	h.must(h.Patch(h.Context(), p, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%q}}}`, names.Mounts, text))))
}

func (h holding) waitForHolder(source string, matches func(*corev1.Pod) bool) (found *corev1.Pod) {
	h.Helper()
	h.eventually("the holder of "+source, func() error {
		if found = h.waitForHolders(source, 1)[0]; !matches(found) {
			return fmt.Errorf("it is %v", found)
		}
		return nil
	})
	return found
}

// waitForHolders waits until a source has n holders that are not ending.
func (h holding) waitForHolders(source string, n int) (found []*corev1.Pod) {
	h.Helper()
	h.eventually("the holders of "+source, func() error {
		var list corev1.PodList
		h.must(h.List(h.Context(), &list, client.InNamespace(h.ns), client.HasLabels{holder.Label}))
		found = nil
		for _, p := range list.Items {
			if read := podinfo.ReadHolder(&p); read.Source == source && !read.Ending {
				found = append(found, &p)
			}
		}
		if len(found) != n {
			return fmt.Errorf("there are %d, not %d", len(found), n)
		}
		return nil
	})
	return found
}

func (h holding) waitForProblem(p *corev1.Pod, source string, code grant.Code, text string) {
	h.Helper()
	h.eventually("the problem with "+source, func() error {
		var now corev1.Pod
		h.must(h.Get(h.Context(), client.ObjectKeyFromObject(p), &now))
		if got := holder.DecodeProblems(new(now.Annotations[names.HolderProblems]))[source]; got.Code != code || !strings.Contains(got.Message, text) {
			return fmt.Errorf("it is %+v", got)
		}
		return nil
	})
}

func (h holding) schedule(p *corev1.Pod) {
	h.Helper()
	node := p.Spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms[0].MatchFields[0].Values[0]
	binding := &corev1.Binding{ObjectMeta: metav1.ObjectMeta{Name: p.Name}, Target: corev1.ObjectReference{Name: node}}
	h.must(h.SubResource("binding").Create(h.Context(), p, binding))
}

func (h holding) setStatus(p *corev1.Pod, status corev1.PodStatus) {
	h.Helper()
	before := p.DeepCopy()
	status.QOSClass = p.Status.QOSClass
	p.Status = status
	h.must(h.Status().Patch(h.Context(), p, client.MergeFrom(before)))
}

func inState(phase corev1.PodPhase, state corev1.ContainerState) corev1.PodStatus {
	return corev1.PodStatus{Phase: phase, ContainerStatuses: []corev1.ContainerStatus{{Name: holder.Container, ContainerID: "containerd://1", State: state}}}
}

func (h holding) run(holders ...*corev1.Pod) []*corev1.Pod {
	h.Helper()
	for _, p := range holders {
		h.schedule(p)
		h.setStatus(p, inState(corev1.PodRunning, corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}))
	}
	return holders
}

func (h holding) warn(kind string, o client.Object, reason, message string) {
	h.Helper()
	h.must(h.Create(h.Context(), &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{Namespace: h.ns, GenerateName: "event-"}, Type: corev1.EventTypeWarning, Reason: reason, Message: message,
		InvolvedObject: corev1.ObjectReference{Kind: kind, Namespace: h.ns, Name: o.GetName(), UID: o.GetUID()},
	}))
}

func sharedHolder(h holding) {
	first := h.newTenant("first", "a")
	first.Spec.ServiceAccountName, first.Spec.ImagePullSecrets = "sandbox", []corev1.LocalObjectReference{{Name: "registry"}}
	second := first.DeepCopy()
	second.Name = "second"
	h.launch(first, "image/example.org/tools")
	p := h.run(h.waitForHolders("image/example.org/tools", 1)...)[0]
	key := holder.Key{Namespace: h.ns, Node: "a", ServiceAccount: "sandbox", Kind: grant.KindImage, Name: "example.org/tools", PullSecrets: "registry"}
	if !podinfo.IsHolder(p) || !podinfo.ReadHolder(p).Serves(key, "") || p.Spec.ServiceAccountName != "sandbox" ||
		!slices.Equal(p.Spec.ImagePullSecrets, first.Spec.ImagePullSecrets) {
		h.Errorf("the holder is %v", p)
	}
	h.expectOwner(p, "ClusterRole", &rbacv1.ClusterRole{})
	h.launch(second, "image/example.org/tools")
	h.tenant("unscheduled", "", "image/example.org/tools")
	h.tenant("greedy", "b", slices.Repeat([]string{"image/example.org/tools"}, 21)...)
	h.tenant("without-secret", "a", "image/example.org/tools")
	for _, p := range h.waitForHolders("image/example.org/tools", 2) {
		if len(p.Spec.ImagePullSecrets) == 0 {
			h.Error("admission would give the holder the pull Secrets of its service account")
		}
	}
}

func replacedHolder(h holding) {
	tenant := h.tenant("tenant", "a", "image/example.org/tools")
	first := h.run(h.waitForHolders("image/example.org/tools", 1)...)[0]
	h.must(h.Delete(h.Context(), first))
	second := h.waitForHolders("image/example.org/tools", 1)[0]
	h.schedule(second)
	h.setStatus(second, corev1.PodStatus{Phase: corev1.PodFailed, Reason: "OutOfpods", Message: "Pod was rejected"})
	h.waitForProblem(tenant, "image/example.org/tools", grant.CodeHolderFailed, "OutOfpods: Pod was rejected")
	h.run(h.waitForHolders("image/example.org/tools", 1)...)
	h.waitForProblem(tenant, "image/example.org/tools", "", "")
}

func kubeletReasons(h holding) {
	h.claim("data", hostPath("/data"))
	tenant := h.tenant("tenant", "a", "image/example.org/tools", "volume/data/path")
	image, volume := h.waitForHolders("image/example.org/tools", 1)[0], h.waitForHolders("volume/data", 1)[0]
	h.schedule(image)
	h.schedule(volume)
	h.setStatus(image, inState(corev1.PodPending, corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ErrImagePull", Message: "401 Unauthorized"}}))
	h.warn("Pod", volume, "FailedMount", "access denied by server")
	h.waitForProblem(tenant, "image/example.org/tools", grant.CodePullFailed, "401 Unauthorized")
	h.waitForProblem(tenant, "volume/data", grant.CodeHolderFailed, "access denied by server")
	h.setStatus(volume, inState(corev1.PodRunning, corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}))
	h.waitForProblem(tenant, "volume/data", "", "")
	h.waitForProblem(tenant, "image/example.org/tools", grant.CodePullFailed, "")
	h.grant(tenant)
	h.waitForProblem(tenant, "image/example.org/tools", "", "")
	h.waitForHolders("image/example.org/tools", 0)
	h.waitForHolders("volume/data", 1) // it lingers
}

func quotaReported(h holding) {
	tenant, one := h.tenant("tenant", "a"), corev1.ResourceList{corev1.ResourcePods: resource.MustParse("1")}
	quota := &corev1.ResourceQuota{ObjectMeta: metav1.ObjectMeta{Namespace: h.ns, Name: "q"}, Spec: corev1.ResourceQuotaSpec{Hard: one}}
	h.must(h.Create(h.Context(), quota))
	quota.Status = corev1.ResourceQuotaStatus{Hard: one, Used: one}
	h.must(h.Status().Update(h.Context(), quota))
	h.waitUntilRefused(h.newTenant("probe", "a"))
	h.grant(tenant, "image/example.org/tools")
	h.waitForProblem(tenant, "image/example.org/tools", grant.CodeHolderFailed, "exceeded quota: q")
	h.must(h.Delete(h.Context(), quota))
	h.run(h.waitForHolders("image/example.org/tools", 1)...)
	h.waitForProblem(tenant, "image/example.org/tools", "", "")
}

func holderKindsInMountBindings(h holding) {
	create := func(mounts ...v1alpha1.Mount) error {
		spec := v1alpha1.MountBindingSpec{Pods: v1alpha1.PodSelector{Name: "tenant"}, Mounts: mounts}
		return h.Create(h.Context(), &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: h.ns, Name: "mounts"}, Spec: spec})
	}
	h.claim("data", hostPath("/data"))
	h.tenant("tenant", "a")
	h.must(create(v1alpha1.Mount{Target: "data", PersistentVolumeClaim: &v1alpha1.PersistentVolumeClaimSource{ClaimName: "data", SubPath: "a"}}, v1alpha1.Mount{Target: "tools", Image: &v1alpha1.ImageSource{Reference: "example.org/tools:1"}, CopyOnWrite: &v1alpha1.CopyOnWrite{}}))
	h.waitForHolders("volume/data", 1)
	h.waitForHolders("image/example.org/tools:1", 1)
}

func killedExclusiveHolder(h holding) {
	h.claim("data", csiVolume("cephfs", corev1.ReadWriteOncePod))
	older, owner := h.tenant("a-older", "a"), h.tenant("b-owner", "a", "volume/data")
	first := h.run(h.waitForHolders("volume/data", 1)...)[0]
	status := grant.Status{Hash: grant.Decode(owner.Annotations[names.Mounts]).Hash, State: grant.StateReady, Mounted: []string{"t0"}}
	h.must(h.Patch(h.Context(), owner, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%q}}}`, names.Ready, status.Encode()))))
	h.grant(older, "volume/data")
	h.waitForProblem(older, "volume/data", grant.CodeVolumeRefused, "b-owner uses it")
	h.setStatus(first, corev1.PodStatus{Phase: corev1.PodFailed})
	next := h.waitForHolder("volume/data", func(p *corev1.Pod) bool { return p.UID != first.UID })
	if next.Annotations[holder.TenantAnnotation] != string(owner.UID) {
		h.Error("the claim went to the other Pod, while its owner has it mounted")
	}
}

func vanishedClaim(h holding) {
	claim := h.claim("data", hostPath("/ada"))
	tenant := h.tenant("ada", "a", "volume/data")
	h.run(h.waitForHolders("volume/data", 1)...)
	h.grant(tenant)
	h.must(h.Patch(h.Context(), claim, client.RawPatch(types.MergePatchType, []byte(`{"metadata":{"finalizers":null}}`))))
	h.must(h.Delete(h.Context(), claim))
	h.waitForHolders("volume/data", 0)
}
