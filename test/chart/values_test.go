package chart

import (
	"fmt"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	rbacv1 "k8s.io/api/rbac/v1"
)

func driver(t testing.TB, r rendered) corev1.Container {
	t.Helper()
	for _, c := range agents(t, r).Spec.Template.Spec.Containers {
		if c.Name == "driver" {
			return c
		}
	}
	t.Fatal("the DaemonSet has no container driver")
	return corev1.Container{}
}

// mount is "the volume's host path or claim at the path, propagated so".
func mount(t testing.TB, r rendered, volume string) string {
	t.Helper()
	spec := agents(t, r).Spec.Template.Spec
	source := "nothing"
	for _, v := range spec.Volumes {
		switch {
		case v.Name != volume:
		case v.HostPath != nil:
			source = v.HostPath.Path
		case v.PersistentVolumeClaim != nil:
			source = v.PersistentVolumeClaim.ClaimName
		}
	}
	for _, m := range driver(t, r).VolumeMounts {
		if m.Name == volume && m.MountPropagation != nil {
			return fmt.Sprintf("%s at %s %s", source, m.MountPath, *m.MountPropagation)
		}
	}
	return source + " not mounted"
}

func egress(t testing.TB, r rendered) string {
	t.Helper()
	policy := named[*networkingv1.NetworkPolicy](t, r.objects, fullname)
	last := policy.Spec.Egress[len(policy.Spec.Egress)-1]
	to := "any"
	if len(last.To) > 0 {
		to = last.To[0].IPBlock.CIDR
	}
	for _, p := range last.Ports {
		to += ":" + p.Port.String()
	}
	return to
}

// egresses are the ports of every rule.
func egresses(t testing.TB, r rendered) string {
	t.Helper()
	var rules []string
	for _, rule := range named[*networkingv1.NetworkPolicy](t, r.objects, fullname).Spec.Egress {
		var ports []string
		for _, p := range rule.Ports {
			ports = append(ports, p.Port.String())
		}
		rules = append(rules, fmt.Sprint(ports))
	}
	return strings.Join(rules, " ")
}

// The values that only the agent reads are covered by TestEveryKeyOfTheConfigurationFollowsItsValue.
func TestEveryValueLandsInItsPlace(t *testing.T) {
	t.Parallel()
	type finder = func(testing.TB, rendered) string
	ofMount := func(volume string) finder {
		return func(t testing.TB, r rendered) string { t.Helper(); return mount(t, r, volume) }
	}
	ofAgents := func(field func(corev1.PodTemplateSpec) any) finder {
		return func(t testing.TB, r rendered) string {
			t.Helper()
			return fmt.Sprint(field(agents(t, r).Spec.Template))
		}
	}
	ofAnnotation := func(key string) finder {
		return ofAgents(func(p corev1.PodTemplateSpec) any { return p.Annotations[key] })
	}
	image := ofAgents(func(p corev1.PodTemplateSpec) any { return p.Spec.Containers[0].Image })
	lastVariable := ofAgents(func(p corev1.PodTemplateSpec) any { env := p.Spec.Containers[0].Env; return env[len(env)-1].Name })
	const claim, root, ports = "shared-fs at /mnt/shared-fs HostToContainer", "/var/lib/datalayer/node-mount-gateway", "443:6443:8443:16443"
	digest, defaults := "sha256:"+strings.Repeat("a", 64), must(t, least)
	for _, p := range []struct {
		values               string
		find                 finder
		byDefault, withValue string
	}{
		{"sharedVolume.claimName: other", ofMount("shared"), claim, "other at /mnt/shared-fs HostToContainer"},
		{"sharedVolume.mountPath: /other", ofMount("shared"), claim, "shared-fs at /other HostToContainer"},
		{"agent.root: /data/nm/", ofMount("root"), root + " at " + root + " Bidirectional", "/data/nm at /data/nm Bidirectional"},
		{"agent.kubeletDir: /data/kubelet", ofMount("kubelet"), "/var/lib/kubelet at /var/lib/kubelet Bidirectional", "/data/kubelet at /data/kubelet Bidirectional"},
		{"kinds.git.enabled: true", egresses, "[53 53] [53 53] [443 6443 8443 16443]", "[53 53] [53 53] [443 22] [443 6443 8443 16443]"},
		{"kinds.git: {enabled: true, ports: [3128]}", egresses, "[53 53] [53 53] [443 6443 8443 16443]", "[53 53] [53 53] [3128] [443 6443 8443 16443]"},
		{"apiServer.port: 7443", egress, "any:" + ports, "any:7443"},
		{"apiServer.cidr: 10.0.0.1/32", egress, "any:" + ports, "10.0.0.1/32:" + ports},
		{"agent.healthPort: 99", ofAnnotation("prometheus.io/port"), "9808", "99"},
		{"monitoring.annotations: false", ofAnnotation("prometheus.io/scrape"), "true", ""},
		{`agent.podAnnotations: {prometheus.io/scrape: "false"}`, ofAnnotation("prometheus.io/scrape"), "true", "false"},
		{"agent.extraEnv: [{name: A, value: b}]", lastVariable, "NODE_IP", "A"},
		{"agent.priorityClassName: mine", ofAgents(func(p corev1.PodTemplateSpec) any { return p.Spec.PriorityClassName }), "system-node-critical", "mine"},
		{"agent.tolerations: []", ofAgents(func(p corev1.PodTemplateSpec) any { return p.Spec.Tolerations }), "[{ Exists   <nil>}]", "[]"},
		{"image: {repository: r.example/n, tag: t}", image, defaultImage, "r.example/n:t"},
		{`image: {tag: t, digest: "` + digest + `"}`, image, defaultImage, "ghcr.io/datalayer/node-mounts@" + digest},
		{"monitoring.prometheusRule: true", func(_ testing.TB, r rendered) string { return fmt.Sprint(r.rules != nil) }, "false", "true"},
		{"sharedVolume.keepMounted: true", func(_ testing.TB, r rendered) string { return fmt.Sprint(len(all[*appsv1.DaemonSet](r.objects))) }, "1", "2"},
	} {
		if before, after := p.find(t, defaults), p.find(t, must(t, least, p.values)); before != p.byDefault || after != p.withValue {
			t.Errorf("%s changes %q to %q, want %q to %q", p.values, before, after, p.byDefault, p.withValue)
		}
	}
}

const defaultImage = "ghcr.io/datalayer/node-mounts:0.1.0"

func TestTheAgentsPodHasOnlyThePrivilegesItNeeds(t *testing.T) {
	t.Parallel()
	set := agents(t, must(t, least))
	spec, c := set.Spec.Template.Spec, driver(t, must(t, least))
	if !spec.HostPID || spec.HostNetwork || spec.HostIPC || spec.ShareProcessNamespace != nil {
		t.Errorf("of the node it shares more than its processes, or less: %+v", spec)
	}
	if sc := c.SecurityContext; !*sc.Privileged || *sc.RunAsUser != 0 || !*sc.ReadOnlyRootFilesystem || sc.AppArmorProfile.Type != corev1.AppArmorProfileTypeUnconfined {
		t.Errorf("security context %+v", sc)
	}
	if len(spec.Containers) != 1 || len(spec.InitContainers) != 0 {
		t.Errorf("%d containers", len(spec.Containers)+len(spec.InitContainers))
	}
	update := set.Spec.UpdateStrategy.RollingUpdate
	if update.MaxSurge.IntValue() != 0 {
		t.Errorf("it rolls with %+v", update)
	}
	for _, probe := range []*corev1.Probe{c.LivenessProbe, c.ReadinessProbe} {
		if probe.HTTPGet.Port.StrVal != "health" {
			t.Errorf("a probe asks %v", probe.HTTPGet)
		}
	}
	if c.LivenessProbe.HTTPGet.Path != "/healthz" || c.ReadinessProbe.HTTPGet.Path != "/readyz" {
		t.Errorf("it lives by %s and is ready by %s", c.LivenessProbe.HTTPGet.Path, c.ReadinessProbe.HTTPGet.Path)
	}
	if ref := c.Env[0]; ref.Name != "NODE_ID" || ref.ValueFrom.FieldRef.FieldPath != "spec.nodeName" {
		t.Errorf("it knows its node by %+v", ref)
	}
}

func TestTheProfileIsAnAnnotationBeforeItIsAField(t *testing.T) {
	t.Parallel()
	r, err := renderFor(t, cluster{"v1.29.4-eks-1"}, least, "admission: {grants: {enabled: false}}")
	if err != nil {
		t.Fatal(err)
	}
	if got := agents(t, r).Spec.Template.Annotations["container.apparmor.security.beta.kubernetes.io/driver"]; got != "unconfined" {
		t.Errorf("the annotation is %q", got)
	}
	if p := driver(t, r).SecurityContext.AppArmorProfile; p != nil {
		t.Errorf("the field is set, which this API server does not know: %v", p)
	}
	if strings.Contains(r.text, "ValidatingAdmissionPolicy") {
		t.Error("a policy is rendered that this API server does not know")
	}
	if !strings.Contains(r.notes, "WARNING: admission.grants denies nothing") {
		t.Errorf("the notes do not warn: %s", r.notes)
	}
}

func TestThePodsThatKeepTheClaimMountedAreUnprivileged(t *testing.T) {
	t.Parallel()
	r := must(t, least, "sharedVolume.keepMounted: true")
	set := named[*appsv1.DaemonSet](t, r.objects, fullname+"-keep-mounted")
	spec := set.Spec.Template.Spec
	c := spec.Containers[0]
	if set.Spec.UpdateStrategy.Type != appsv1.OnDeleteDaemonSetStrategyType {
		t.Errorf("it rolls with the agents: %v", set.Spec.UpdateStrategy)
	}
	if spec.HostPID || *spec.AutomountServiceAccountToken || !*spec.SecurityContext.RunAsNonRoot || *c.SecurityContext.AllowPrivilegeEscalation ||
		c.SecurityContext.Privileged != nil || c.SecurityContext.Capabilities.Drop[0] != "ALL" || !c.VolumeMounts[0].ReadOnly {
		t.Errorf("it may more than hold a claim: %+v", spec)
	}
	if claim := spec.Volumes[0].PersistentVolumeClaim.ClaimName; claim != "shared-fs" {
		t.Errorf("it holds %s", claim)
	}
}

func TestMonitoringReachesTheAgentsAndTenantsDoNot(t *testing.T) {
	t.Parallel()
	policy := named[*networkingv1.NetworkPolicy](t, must(t, least).objects, fullname)
	from := policy.Spec.Ingress[0].From
	if len(policy.Spec.Ingress) != 1 || len(from) != 1 || from[0].NamespaceSelector == nil {
		t.Fatalf("ingress %+v", policy.Spec.Ingress)
	}
	if e := from[0].NamespaceSelector.MatchExpressions[0]; e.Operator != "NotIn" || e.Values[0] != runtimes {
		t.Errorf("the namespace of the sandboxes is not left out: %+v", e)
	}
	if port := policy.Spec.Ingress[0].Ports[0].Port.IntValue(); port != 9808 {
		t.Errorf("port %d", port)
	}
}

func TestNotesEndInTheVerifyCommand(t *testing.T) {
	t.Parallel()
	notes := strings.TrimSpace(must(t, least).notes)
	if !strings.HasSuffix(notes, "\n  node-mounts verify") {
		t.Errorf("they end in %q", notes[max(0, len(notes)-60):])
	}
}

// Names that are numbers or words of YAML stay names.
func TestNamesThatLookLikeOtherThings(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"123", "1e3", "0x1f", "true", "no", "null", "y"} {
		t.Run(name, func(t *testing.T) {
			r := must(t, fmt.Sprintf(`
fullnameOverride: "%[1]s"
image: {repository: "%[1]s", tag: "30"}
imagePullSecrets: [{name: "%[1]s"}]
agent: {priorityClassName: "%[1]s", nodeSelector: {pool: "%[1]s"}}
sharedVolume: {claimName: "%[1]s", keepMounted: true}
namespaces: ["%[1]s"]
credentials: true
kinds: {git: {enabled: true, caConfigMap: "%[1]s"}, bucket: {enabled: true, caConfigMap: "%[1]s"}}
relay: {caConfigMap: "%[1]s"}
monitoring: {prometheusRule: true, runbookBaseUrl: "https://books.example.org"}
`, name))
			if c := configIn(t, r); c.SharedVolume.ClaimName != name || c.Namespaces[0] != name {
				t.Errorf("the agent has the claim %q and the namespaces %q", c.SharedVolume.ClaimName, c.Namespaces)
			}
			for _, role := range all[*rbacv1.RoleBinding](r.objects) {
				if role.Namespace != name && role.Namespace != namespace {
					t.Errorf("%s is in the namespace %q", role.Name, role.Namespace)
				}
			}
			for _, ds := range all[*appsv1.DaemonSet](r.objects) {
				if !strings.HasPrefix(ds.Name, name) || ds.Spec.Template.Spec.Containers[0].Image != name+":30" {
					t.Errorf("%s runs %s", ds.Name, ds.Spec.Template.Spec.Containers[0].Image)
				}
			}
		})
	}
}
