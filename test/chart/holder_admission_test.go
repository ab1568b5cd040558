package chart

import (
	"context"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/contract/holder"
)

const (
	reservedName   = "are reserved for the controller"
	reservedKeys   = "are reserved for the holders"
	immutable      = "cannot be changed"
	onlyController = "only the controller reports on holders"
	killing        = "breaks the mounts of other Pods"
)

// holderPod returns an unscheduled holder of a claim.
func holderPod(suffix string) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: holder.NamePrefix + suffix, Labels: map[string]string{holder.Label: "id"},
			Annotations:     map[string]string{holder.TenantAnnotation: "uid"},
			OwnerReferences: []metav1.OwnerReference{{APIVersion: "rbac.authorization.k8s.io/v1", Kind: "Role", Name: "holders", UID: "role", Controller: new(true)}},
			Finalizers:      []string{"example.org/keep"},
		},
		Spec: corev1.PodSpec{
			ServiceAccountName: "default", AutomountServiceAccountToken: new(false), TerminationGracePeriodSeconds: new(int64(1 << 24)),
			SecurityContext: &corev1.PodSecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}},
			Containers: []corev1.Container{{
				Name: holder.Container, Image: "ghcr.io/datalayer/node-mounts:older", Command: []string{"/bin/sh", "-c", holder.Script},
				VolumeMounts: []corev1.VolumeMount{{Name: holder.Volume, MountPath: holder.MountPath}},
				Resources:    corev1.ResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("1m")}},
			}},
			Volumes: []corev1.Volume{{Name: holder.Volume, VolumeSource: corev1.VolumeSource{
				PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data"},
			}}},
		},
	}
}

// holderCluster has a holder on a node, an unscheduled one, and an ordinary Pod. Tests only send dry runs.
type holderCluster struct {
	*judge
	// tenant may do everything in the served namespace, and controller has the rights of the chart.
	tenant, controller, kubelet kubernetes.Interface
	running, pending, ordinary  string
}

func dryRun() []string { return []string{metav1.DryRunAll} }

func podsOf(c kubernetes.Interface) typedcorev1.PodInterface { return c.CoreV1().Pods(runtimes) }

func dryPatch(ctx context.Context, c kubernetes.Interface, name, patch string, subresource ...string) error {
	_, err := podsOf(c).Patch(ctx, name, types.StrategicMergePatchType, []byte(patch), metav1.PatchOptions{DryRun: dryRun()}, subresource...)
	return err
}

func binding(name string) *corev1.Binding {
	return &corev1.Binding{ObjectMeta: metav1.ObjectMeta{Name: name}, Target: corev1.ObjectReference{Kind: "Node", Name: nodeOne}}
}

func newHolderCluster(t *testing.T) holderCluster {
	t.Helper()
	ctx, j := t.Context(), newJudge(t, withHolders, "holders: {injectedImages: [example.org/csi/]}")
	admin, err := client.New(j.config, client.Options{Scheme: scheme.Scheme})
	ok(t, err)
	for _, o := range must(t, least, withHolders).objects {
		if o.GetObjectKind().GroupVersionKind().Group == rbacv1.GroupName {
			ok(t, admin.Create(ctx, o.(client.Object)))
		}
	}
	// A resize is checked against the node's capacity first.
	ok(t, admin.Create(ctx, &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: nodeOne},
		Status:     corev1.NodeStatus{Capacity: corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("1"), corev1.ResourceMemory: resource.MustParse("1Gi")}},
	}))
	j.bind(t, runtimes, rbacv1.Subject{Kind: rbacv1.UserKind, Name: "tenant"}, everything())
	c := holderCluster{
		judge: j, tenant: j.withOwnRights(t, user{name: "tenant"}), controller: j.withOwnRights(t, serviceAccount(namespace, fullname+"-controller", "")),
		kubelet: j.as(t, user{name: "system:node:" + nodeOne, groups: []string{"system:nodes"}}),
		running: holder.NamePrefix + "running", pending: holder.NamePrefix + "pending", ordinary: j.put(t, runtimes, pod(""), "").Name,
	}
	ok(t, j.create(ctx, c.controller, runtimes, holderPod("running"), false))
	ok(t, j.create(ctx, c.controller, runtimes, holderPod("pending"), false))
	ok(t, podsOf(j.withOwnRights(t, user{name: "system:kube-scheduler"})).Bind(ctx, binding(c.running), metav1.CreateOptions{}))
	_, err = podsOf(c.kubelet).Patch(ctx, c.running, types.MergePatchType, []byte(`{"status":{"phase":"Running"}}`), metav1.PatchOptions{}, "status")
	ok(t, err)
	return c
}

func TestHoldersOnARealAPIServer(t *testing.T) {
	t.Parallel()
	c := newHolderCluster(t)
	t.Run("a tenant who may create Pods cannot pass off a Pod as a holder", c.forging)
	t.Run("not even an admin can change a holder", c.changing)
	t.Run("the cluster's components can update a holder", c.components)
	t.Run("not even an admin can connect to a holder", c.connecting)
	t.Run("a tenant can delete a holder only gracefully", c.deleting)
	t.Run("the controller can create and delete only holders", c.confinement)
	t.Run("the controller cannot run its own code in a holder", c.program)
	t.Run("only the controller reports problems", c.problems)
	t.Run("only its node's agent reports a digest, and only the controller expires a tag", c.digests)
	t.Run("no holder can be planted while the kinds are off", func(t *testing.T) {
		c.apply(t, must(t, least))
		verdict(t, c.create(t.Context(), c.controller, runtimes, holderPod("a"), true), reservedName)
		verdict(t, c.create(t.Context(), c.tenant, runtimes, holderPod("a"), true), reservedName)
	})
}

func (c holderCluster) forging(t *testing.T) {
	ctx := t.Context()
	// The controllers of workloads derive a Pod's name from their object's, and copy the template's metadata.
	creators := []kubernetes.Interface{c.tenant, c.admin, c.as(t, serviceAccount("elsewhere", fullname+"-controller", ""))}
	for _, name := range []string{"replicaset", "job", "statefulset"} {
		creators = append(creators, c.as(t, serviceAccount("kube-system", name+"-controller", "")))
	}
	for _, test := range []struct {
		meta    metav1.ObjectMeta
		refusal string
	}{
		{holderPod("a").ObjectMeta, reservedName},
		{metav1.ObjectMeta{Name: holder.NamePrefix + "0"}, reservedName},
		{metav1.ObjectMeta{GenerateName: holder.NamePrefix}, reservedName},
		{metav1.ObjectMeta{GenerateName: holder.NamePrefix + "5d8f-"}, reservedName},
		{metav1.ObjectMeta{Name: "a", Labels: map[string]string{holder.Label: "id"}}, reservedKeys},
		{metav1.ObjectMeta{Name: "a", Annotations: map[string]string{holder.TenantAnnotation: "uid"}}, reservedKeys},
		{metav1.ObjectMeta{GenerateName: "my-" + holder.NamePrefix}, ""},
	} {
		p := holderPod("")
		p.ObjectMeta = test.meta
		for _, creator := range creators {
			verdict(t, c.create(ctx, creator, runtimes, p, true), test.refusal)
		}
	}
	for _, api := range []kubernetes.Interface{c.tenant, c.admin} {
		verdict(t, dryPatch(ctx, api, c.ordinary, fmt.Sprintf(`{"metadata":{"labels":{%q:"id"}}}`, holder.Label)), reservedKeys)
	}
	verdict(t, dryPatch(ctx, c.tenant, c.ordinary, fmt.Sprintf(`{"metadata":{"labels":{%q:"id"}}}`, holder.Label), "status"), reservedKeys)
	labelled := binding(c.pending)
	labelled.Labels = map[string]string{holder.Label: "other"}
	verdict(t, podsOf(c.admin).Bind(ctx, labelled, metav1.CreateOptions{DryRun: dryRun()}), reservedKeys)
	verdict(t, podsOf(c.tenant).Bind(ctx, binding(c.pending), metav1.CreateOptions{DryRun: dryRun()}), "only a scheduler")
	verdict(t, c.tenant.CoreV1().RESTClient().Post().Namespace(runtimes).Resource("bindings").Param("dryRun", metav1.DryRunAll).
		Body(binding(c.pending)).Do(ctx).Error(), "only a scheduler")
	verdict(t, dryPatch(ctx, c.tenant, c.running, `{"status":{"containerStatuses":[{"name":"holder","containerID":"containerd://mine"}]}}`, "status"), "only kubelet")
}

func (c holderCluster) changing(t *testing.T) {
	for patch, subresource := range map[string][]string{
		`{"spec":{"containers":[{"name":"holder","image":"other"}]}}`:                       nil,
		`{"spec":{"activeDeadlineSeconds":1}}`:                                              nil,
		`{"metadata":{"labels":{"a":"b"}}}`:                                                 nil,
		`{"metadata":{"labels":null}}`:                                                      {"status"},
		`{"metadata":{"annotations":null}}`:                                                 nil,
		`{"metadata":{"ownerReferences":null}}`:                                             nil,
		`{"metadata":{"finalizers":["example.org/forever"]}}`:                               nil,
		`{"spec":{"ephemeralContainers":[{"name":"debug","image":"sh"}]}}`:                  {"ephemeralcontainers"},
		`{"spec":{"containers":[{"name":"holder","resources":{"requests":{"cpu":"2m"}}}]}}`: {"resize"},
	} {
		t.Run(patch, func(t *testing.T) {
			verdict(t, dryPatch(t.Context(), c.admin, c.running, patch, subresource...), immutable)
		})
	}
	p, err := podsOf(c.admin).Get(t.Context(), c.running, metav1.GetOptions{})
	ok(t, err)
	p.Spec.Tolerations = append(p.Spec.Tolerations, corev1.Toleration{Operator: corev1.TolerationOpExists})
	verdict(t, dryPatch(t.Context(), c.controller, c.running, `{"metadata":{"labels":null}}`), "node-mounts") // either of two policies
	_, err = podsOf(c.admin).Update(t.Context(), p, metav1.UpdateOptions{DryRun: dryRun()})
	verdict(t, err, immutable)
}

func (c holderCluster) components(t *testing.T) {
	ctx := t.Context()
	const condition = `{"status":{"conditions":[{"type":"DisruptionTarget","status":"True"}]}}`
	verdict(t, dryPatch(ctx, c.kubelet, c.running, `{"status":{"phase":"Succeeded"}}`, "status"), "")
	verdict(t, dryPatch(ctx, c.withOwnRights(t, user{name: "system:kube-scheduler"}), c.pending, condition, "status"), "")
	verdict(t, dryPatch(ctx, c.withOwnRights(t, serviceAccount("kube-system", "pod-garbage-collector", "")), c.running, condition, "status"), "")
	verdict(t, dryPatch(ctx, c.withOwnRights(t, serviceAccount("kube-system", "generic-garbage-collector", "")), c.running, `{"metadata":{"ownerReferences":null}}`), "")
	verdict(t, dryPatch(ctx, c.tenant, c.running, `{"metadata":{"annotations":{"cni.projectcalico.org/podIP":"10.0.0.1/32"}}}`, "status"), "")
	verdict(t, dryPatch(ctx, c.tenant, c.running, `{"metadata":{"finalizers":null}}`), "")
}

func (c holderCluster) connecting(t *testing.T) {
	connect := func(name, subresource string) error {
		return c.admin.CoreV1().RESTClient().Post().Namespace(runtimes).Resource("pods").Name(name).SubResource(subresource).Do(t.Context()).Error()
	}
	for _, subresource := range []string{"exec", "attach", "portforward", "proxy"} {
		verdict(t, connect(c.running, subresource), "accepts no exec")
		if err := connect(c.ordinary, subresource); isPolicy(err) {
			t.Errorf("%s of an ordinary Pod: %v", subresource, err)
		}
	}
	verdict(t, connect("https:"+c.running+":443", "proxy"), "accepts no exec")
}

func (c holderCluster) deleting(t *testing.T) {
	ctx := t.Context()
	graceful, forced := metav1.DeleteOptions{DryRun: dryRun()}, metav1.DeleteOptions{DryRun: dryRun(), GracePeriodSeconds: new(int64(0))}
	evict := func(api kubernetes.Interface, options metav1.DeleteOptions) error {
		return podsOf(api).EvictV1(ctx, &policyv1.Eviction{ObjectMeta: metav1.ObjectMeta{Name: c.running}, DeleteOptions: &options})
	}
	verdict(t, podsOf(c.tenant).Delete(ctx, c.running, graceful), "")
	verdict(t, podsOf(c.tenant).Delete(ctx, c.pending, graceful), "")
	verdict(t, podsOf(c.tenant).Delete(ctx, c.ordinary, forced), "")
	verdict(t, evict(c.tenant, graceful), "")
	for _, seconds := range []int64{-1, 0, 3600} {
		short := metav1.DeleteOptions{DryRun: dryRun(), GracePeriodSeconds: &seconds}
		verdict(t, podsOf(c.tenant).Delete(ctx, c.running, short), killing)
		verdict(t, podsOf(c.tenant).DeleteCollection(ctx, short, metav1.ListOptions{}), killing)
		verdict(t, evict(c.tenant, short), killing)
	}
	verdict(t, evict(c.admin, forced), "")
	for _, api := range []kubernetes.Interface{c.admin, c.kubelet, c.withOwnRights(t, serviceAccount("kube-system", "pod-garbage-collector", ""))} {
		verdict(t, podsOf(api).Delete(ctx, c.running, forced), "")
	}
	verdict(t, podsOf(c.withOwnRights(t, serviceAccount("kube-system", "namespace-controller", ""))).DeleteCollection(ctx, forced, metav1.ListOptions{}), "")
}

func (c holderCluster) confinement(t *testing.T) {
	const onlyHolders, credentials, privileges = "only holders", "no token, Secret", "no privileged container"
	token := corev1.VolumeSource{Projected: &corev1.ProjectedVolumeSource{Sources: []corev1.VolumeProjection{{ServiceAccountToken: &corev1.ServiceAccountTokenProjection{Path: "token"}}}}}
	hostPath := corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/"}}
	sidecar := func(source corev1.VolumeSource, context *corev1.SecurityContext) func(*corev1.Pod) {
		return func(p *corev1.Pod) {
			p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: "extra", VolumeSource: source})
			p.Spec.InitContainers = []corev1.Container{{Name: "sidecar", Image: "example.org/csi/sidecar", SecurityContext: context, VolumeMounts: []corev1.VolumeMount{{Name: "extra", MountPath: "/extra"}}}}
		}
	}
	emptyDir := corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}
	for name, test := range map[string]struct {
		change  func(*corev1.Pod)
		refusal string
	}{
		"an image": {func(p *corev1.Pod) {
			p.Spec.Volumes[0].VolumeSource = corev1.VolumeSource{Image: &corev1.ImageVolumeSource{Reference: "tools"}}
		}, ""},
		"a generated name":   {func(p *corev1.Pod) { p.Name, p.GenerateName = "", holder.NamePrefix }, ""},
		"a harmless sidecar": {sidecar(emptyDir, nil), ""},
		"an unmounted token": {func(p *corev1.Pod) {
			p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: "token", VolumeSource: token})
		}, ""},
		"an ordinary Pod":    {func(p *corev1.Pod) { p.ObjectMeta = metav1.ObjectMeta{Name: "a"} }, onlyHolders},
		"no label":           {func(p *corev1.Pod) { p.Labels = nil }, onlyHolders},
		"no mount":           {func(p *corev1.Pod) { p.Spec.Containers[0].VolumeMounts = nil }, "no other mount"},
		"an automatic token": {func(p *corev1.Pod) { p.Spec.AutomountServiceAccountToken = new(true) }, credentials},
		"a mounted token":    {sidecar(token, nil), credentials},
		"a Secret":           {sidecar(corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{SecretName: "a"}}, nil), credentials},
		"a hostPath":         {sidecar(hostPath, nil), credentials},
		"a hostPath source":  {func(p *corev1.Pod) { p.Spec.Volumes[0].VolumeSource = hostPath }, credentials},
		"privileges":         {sidecar(emptyDir, &corev1.SecurityContext{Privileged: new(true)}), privileges},
		"a capability":       {sidecar(emptyDir, &corev1.SecurityContext{Capabilities: &corev1.Capabilities{Add: []corev1.Capability{"NET_ADMIN"}}}), privileges},
		"the host's network": {func(p *corev1.Pod) { p.Spec.HostNetwork = true }, privileges},
		"no seccomp profile": {func(p *corev1.Pod) { p.Spec.SecurityContext = nil }, privileges},
		"a Secret's variables": {func(p *corev1.Pod) {
			p.Spec.Containers[0].EnvFrom = []corev1.EnvFromSource{{SecretRef: &corev1.SecretEnvSource{LocalObjectReference: corev1.LocalObjectReference{Name: "a"}}}}
		}, credentials},
	} {
		t.Run(name, func(t *testing.T) {
			p := holderPod("new")
			test.change(p)
			verdict(t, c.create(t.Context(), c.controller, runtimes, p, true), test.refusal)
		})
	}
	verdict(t, podsOf(c.controller).Delete(t.Context(), c.running, metav1.DeleteOptions{DryRun: dryRun()}), "")
	verdict(t, podsOf(c.controller).Delete(t.Context(), c.ordinary, metav1.DeleteOptions{DryRun: dryRun()}), onlyHolders)
}

func (c holderCluster) program(t *testing.T) {
	exec := &corev1.ExecAction{Command: []string{"/source/run"}}
	probe := &corev1.Probe{ProbeHandler: corev1.ProbeHandler{Exec: exec}}
	for name, change := range map[string]func(*corev1.Container){
		"an image":  func(c *corev1.Container) { c.Image = "ghcr.io/datalayer/node-mounts-2:1" },
		"a command": func(c *corev1.Container) { c.Command = exec.Command },
		"arguments": func(c *corev1.Container) { c.Args = exec.Command },
		"a probe":   func(c *corev1.Container) { c.StartupProbe = probe },
		"a hook": func(c *corev1.Container) {
			c.Lifecycle = &corev1.Lifecycle{PreStop: &corev1.LifecycleHandler{Exec: exec}}
		},
		"a library":    func(c *corev1.Container) { c.Env = []corev1.EnvVar{{Name: "LD_PRELOAD", Value: "/source/a.so"}} },
		"a mount path": func(c *corev1.Container) { c.VolumeMounts[0].MountPath = "/bin" },
	} {
		p := holderPod("new")
		change(&p.Spec.Containers[0])
		t.Run(name, func(t *testing.T) { verdict(t, c.create(t.Context(), c.controller, runtimes, p, true), "runs only") })
	}
	p := holderPod("new")
	p.Spec.Containers[0].Env = []corev1.EnvVar{{Name: "HTTPS_PROXY", Value: "from a webhook"}}
	verdict(t, c.create(t.Context(), c.controller, runtimes, p, true), "")
	p.Spec.InitContainers = []corev1.Container{{Name: "reader", Image: "evil.example/reader"}}
	verdict(t, c.create(t.Context(), c.controller, runtimes, p, true), "holders.injectedImages")
}

func (c holderCluster) problems(t *testing.T) {
	ctx, patch := t.Context(), fmt.Sprintf(`{"metadata":{"annotations":{%q:"{}"}}}`, names.HolderProblems)
	verdict(t, dryPatch(ctx, c.controller, c.ordinary, patch), "")
	verdict(t, dryPatch(ctx, c.tenant, c.ordinary, patch, "status"), onlyController)
	for _, api := range []kubernetes.Interface{c.tenant, c.admin, c.as(t, agentOn(nodeOne))} {
		verdict(t, dryPatch(ctx, api, c.ordinary, patch), onlyController)
	}
	p := pod("a")
	p.Annotations = map[string]string{names.HolderProblems: "{}"}
	verdict(t, c.create(ctx, c.as(t, serviceAccount("kube-system", "job-controller", "")), runtimes, p, true), onlyController)
}

func (c holderCluster) digests(t *testing.T) {
	ctx, agent := t.Context(), c.as(t, agentOn(nodeOne))
	for key, writer := range map[string]kubernetes.Interface{holder.DigestAnnotation: agent, holder.TagExpiredAnnotation: c.controller} {
		patch := fmt.Sprintf(`{"metadata":{"annotations":{%q:"true"}}}`, key)
		for _, api := range []kubernetes.Interface{agent, c.controller, c.tenant, c.admin, c.as(t, agentOn("another-node"))} {
			refusal := "node-mounts" // either of two policies
			if api == writer {
				refusal = ""
			}
			verdict(t, dryPatch(ctx, api, c.running, patch), refusal)
		}
		verdict(t, dryPatch(ctx, c.tenant, c.running, patch, "status"), immutable)
	}
}
