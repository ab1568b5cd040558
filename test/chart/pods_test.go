package chart

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/client"
)

// shape is a change of the pooled Pod and the text of the policies' refusal or warning, "" if
// there is neither.
type shape struct {
	what    string
	change  func(*corev1.Pod)
	message string
}

const (
	notMemory  = "emptyDir with medium: Memory"
	unreached  = "with options that block new mounts"
	privileged = "is privileged or adds a capability"
	hasToken   = "mounts the token of a service account"
	onTheHost  = "container runtime mounts a hostPath"

	unlimited = "uses memory and holds only mount points"
	projects  = "annotations are projected into a container"
	noSeccomp = "hide a mount from revocation"
)

func (s shape) isWarning() bool {
	return s.message == unlimited || s.message == projects || s.message == noSeccomp
}

func hostPath(path string) func(*corev1.Pod) {
	return func(p *corev1.Pod) {
		addVolume(p, "host", corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: path}}, "/host")
	}
}

// tokenOf mounts a token of a service account into the container of user code.
func tokenOf(account, audience string) func(*corev1.Pod) {
	return func(p *corev1.Pod) {
		p.Spec.ServiceAccountName = account
		addVolume(p, "own-token", corev1.VolumeSource{Projected: &corev1.ProjectedVolumeSource{Sources: []corev1.VolumeProjection{{
			ServiceAccountToken: &corev1.ServiceAccountTokenProjection{Path: "token", Audience: audience},
		}}}}, "/var/run/secrets/token")
	}
}

func volumeOf(p *corev1.Pod) *corev1.Volume     { return &p.Spec.Volumes[0] }
func runtimeOf(p *corev1.Pod) *corev1.Container { return &p.Spec.Containers[0] }
func mountOf(p *corev1.Pod) *corev1.VolumeMount { return &p.Spec.Containers[0].VolumeMounts[0] }
func addVolume(p *corev1.Pod, name string, s corev1.VolumeSource, path string) {
	p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: name, VolumeSource: s})
	c := runtimeOf(p)
	c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: name, MountPath: path})
}

func field(path string) *corev1.ObjectFieldSelector {
	return &corev1.ObjectFieldSelector{FieldPath: path}
}

func downward(path string) corev1.VolumeSource {
	return corev1.VolumeSource{DownwardAPI: &corev1.DownwardAPIVolumeSource{Items: []corev1.DownwardAPIVolumeFile{{Path: "x", FieldRef: field(path)}}}}
}

func projected(path string) corev1.VolumeSource {
	return corev1.VolumeSource{Projected: &corev1.ProjectedVolumeSource{Sources: []corev1.VolumeProjection{{
		DownwardAPI: &corev1.DownwardAPIProjection{Items: []corev1.DownwardAPIVolumeFile{{Path: "x", FieldRef: field(path)}}},
	}}}}
}

func adds(capabilities ...corev1.Capability) *corev1.SecurityContext {
	return &corev1.SecurityContext{Capabilities: &corev1.Capabilities{Add: capabilities}}
}

func capability(c corev1.Capability) func(*corev1.Pod) {
	return func(p *corev1.Pod) { runtimeOf(p).SecurityContext = adds(c) }
}

func shapes() []shape {
	grantKey := "metadata.annotations['" + names.Mounts + "']"
	return []shape{
		{"the pooled Pod of the reference, which has no seccomp profile", func(p *corev1.Pod) { p.Spec.SecurityContext = nil }, noSeccomp},
		{"that Pod with a profile", func(*corev1.Pod) {}, ""},
		{"no label, and nothing fits", func(p *corev1.Pod) { p.Labels, p.Spec.HostPID = nil, true }, ""},

		{"no gateway volume", func(p *corev1.Pod) { p.Spec.Volumes, runtimeOf(p).VolumeMounts = p.Spec.Volumes[1:], nil }, notMemory},
		{"a volume on the node's disk", func(p *corev1.Pod) { volumeOf(p).EmptyDir.Medium = "" }, notMemory},
		{"a volume that is a claim", func(p *corev1.Pod) {
			volumeOf(p).VolumeSource = corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "c"}}
		}, notMemory},
		{"a volume without a limit", func(p *corev1.Pod) { volumeOf(p).EmptyDir.SizeLimit = nil }, unlimited},
		{"a limit of nothing, which is none", func(p *corev1.Pod) { volumeOf(p).EmptyDir.SizeLimit = ptr.To(resource.MustParse("0")) }, unlimited},
		{"a volume of a gigabyte", func(p *corev1.Pod) { volumeOf(p).EmptyDir.SizeLimit = ptr.To(resource.MustParse("1Gi")) }, unlimited},
		{"the limit in bytes", func(p *corev1.Pod) { volumeOf(p).EmptyDir.SizeLimit = ptr.To(resource.MustParse("1048576")) }, ""},
		{"no container mounts it", func(p *corev1.Pod) { runtimeOf(p).VolumeMounts = nil }, "no container mounts the volume"},

		{"no propagation", func(p *corev1.Pod) { mountOf(p).MountPropagation = nil }, "container runtime " + "mounts the volume node-mount-gateway " + unreached},
		{"propagation None", func(p *corev1.Pod) { mountOf(p).MountPropagation = ptr.To(corev1.MountPropagationNone) }, unreached},
		{"a subPath", func(p *corev1.Pod) { mountOf(p).SubPath = "x" }, unreached},
		{"a subPathExpr", func(p *corev1.Pod) {
			runtimeOf(p).Env = []corev1.EnvVar{{Name: "A", Value: "b"}}
			mountOf(p).SubPathExpr = "$(A)"
		}, unreached},
		{"Bidirectional", func(p *corev1.Pod) {
			mountOf(p).MountPropagation = ptr.To(corev1.MountPropagationBidirectional)
			runtimeOf(p).SecurityContext = &corev1.SecurityContext{Privileged: ptr.To(true)}
		}, unreached},
		{"a second container with it", func(p *corev1.Pod) {
			p.Spec.Containers[1].VolumeMounts = append(p.Spec.Containers[1].VolumeMounts, *mountOf(p))
		}, ""},
		{"a second container with it and no propagation", func(p *corev1.Pod) {
			m := *mountOf(p)
			m.MountPropagation = nil
			p.Spec.Containers[1].VolumeMounts = append(p.Spec.Containers[1].VolumeMounts, m)
		}, "container companion mounts the volume"},
		{"an init container with it and no propagation", func(p *corev1.Pod) {
			m := *mountOf(p)
			m.MountPropagation = nil
			p.Spec.InitContainers = append(p.Spec.InitContainers, corev1.Container{Name: "prepare", Image: "x", VolumeMounts: []corev1.VolumeMount{m}})
		}, "container prepare mounts the volume"},
		{"another volume inside it", func(p *corev1.Pod) {
			addVolume(p, "cache", corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}, "/mnt/datalayer/cache")
		}, "mounts another volume inside or above the volume"},
		{"another volume above it", func(p *corev1.Pod) {
			addVolume(p, "cache", corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}, "/mnt/")
		}, "mounts another volume inside or above the volume"},
		{"another volume beside it", func(p *corev1.Pod) {
			addVolume(p, "cache", corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}, "/mnt/datalayer-cache")
		}, ""},

		{"a user namespace without readOnly", func(p *corev1.Pod) {
			p.Spec.HostUsers = ptr.To(false)
			p.Spec.InitContainers = nil
		}, "hostUsers: false"},
		{"a user namespace", func(p *corev1.Pod) {
			p.Spec.HostUsers = ptr.To(false)
			for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
				for i := range c.VolumeMounts {
					c.VolumeMounts[i].ReadOnly = true
				}
			}
		}, ""},
		{"hostUsers true", func(p *corev1.Pod) { p.Spec.HostUsers = ptr.To(true) }, ""},
		{"SELinux options of the Pod", func(p *corev1.Pod) { p.Spec.SecurityContext.SELinuxOptions = &corev1.SELinuxOptions{Level: "s0"} }, "seLinuxOptions"},
		{"SELinux options of a container", func(p *corev1.Pod) {
			runtimeOf(p).SecurityContext = &corev1.SecurityContext{SELinuxOptions: &corev1.SELinuxOptions{Level: "s0"}}
		}, "seLinuxOptions"},

		{"the node's processes", func(p *corev1.Pod) { p.Spec.HostPID = true }, "hostPID and hostNetwork"},
		{"the node's network", func(p *corev1.Pod) { p.Spec.HostNetwork = true }, "hostPID and hostNetwork"},
		{"the node's IPC", func(p *corev1.Pod) { p.Spec.HostIPC = true }, ""},
		{"a privileged container", func(p *corev1.Pod) { runtimeOf(p).SecurityContext = &corev1.SecurityContext{Privileged: ptr.To(true)} }, "container runtime " + privileged},
		{"another privileged init container", func(p *corev1.Pod) { p.Spec.InitContainers[0].Name = "prepare" }, "container prepare " + privileged},
		{"the privileged init container as a sidecar", func(p *corev1.Pod) {
			p.Spec.InitContainers[0].RestartPolicy = ptr.To(corev1.ContainerRestartPolicyAlways)
		}, privileged},
		{"a container of the privileged one's name", func(p *corev1.Pod) {
			p.Spec.Containers[1].Name = "block-cloud-metadata"
			p.Spec.Containers[1].VolumeMounts = nil
			p.Spec.Containers[1].SecurityContext, p.Spec.InitContainers = p.Spec.InitContainers[0].SecurityContext, nil
		}, privileged},
		{"SYS_ADMIN", capability("SYS_ADMIN"), privileged},
		{"SYS_ADMIN in a user namespace", func(p *corev1.Pod) {
			p.Spec.HostUsers, p.Spec.InitContainers = ptr.To(false), nil
			runtimeOf(p).VolumeMounts[0].ReadOnly, runtimeOf(p).SecurityContext = true, adds("SYS_ADMIN")
		}, privileged},
		{"cap_sys_module", capability("cap_sys_module"), privileged},
		{"SYS_PTRACE", capability("SYS_PTRACE"), ""},
		{"DAC_READ_SEARCH", capability("DAC_READ_SEARCH"), privileged},
		{"every capability", capability("ALL"), privileged},
		{"NET_ADMIN", capability("NET_ADMIN"), ""},
		{"an init container before the privileged one, as Zero to JupyterHub orders them", func(p *corev1.Pod) {
			p.Spec.InitContainers = append([]corev1.Container{{Name: "prepare", Image: "x"}}, p.Spec.InitContainers...)
		}, ""},
		{"an init container behind it", func(p *corev1.Pod) {
			p.Spec.InitContainers = append(p.Spec.InitContainers, corev1.Container{Name: "prepare", Image: "x"})
		}, ""},
		{"NET_BIND_SERVICE", capability("NET_BIND_SERVICE"), ""},
		{"the node's root", hostPath("/"), onTheHost},
		{"a parent of kubelet's directory", hostPath("/var/lib/"), onTheHost},
		{"kubelet's directory", hostPath("/var/lib/kubelet"), onTheHost},
		{"the agent's trees", hostPath("/var/lib/datalayer/node-mount-gateway/pods"), onTheHost},
		{"the node's /proc", hostPath("/proc"), onTheHost},
		{"another directory of the node", hostPath("/var/lib/kubelet-models"), ""},
		{"a folder of the node for the companion", func(p *corev1.Pod) {
			p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: "host", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/"}}})
			p.Spec.Containers[1].VolumeMounts = append(p.Spec.Containers[1].VolumeMounts, corev1.VolumeMount{Name: "host", MountPath: "/x"})
		}, ""},

		{"a token for another audience, as IRSA projects it", tokenOf("datalayer-runtimes-sa", "sts.amazonaws.com"), ""},
		{"a token for the API server by its name", tokenOf("datalayer-runtimes-sa", "https://kubernetes.default.svc"), hasToken},
		{"a token of an account without rights", tokenOf("dask", ""), ""},
		{"a token of an account that may create MountBindings", tokenOf("mounter", ""), hasToken},
		{"a token of a writer", tokenOf("writer", ""), hasToken},
		{"a token as the account's default would put it", func(p *corev1.Pod) {
			runtimeOf(p).VolumeMounts = append(runtimeOf(p).VolumeMounts, corev1.VolumeMount{Name: "token", MountPath: "/var/run/secrets/kubernetes.io/serviceaccount"})
		}, "container runtime " + hasToken},
		{"a token in an init container", func(p *corev1.Pod) {
			p.Spec.InitContainers = append(p.Spec.InitContainers, corev1.Container{
				Name: "prepare", Image: "x", VolumeMounts: []corev1.VolumeMount{{Name: "token", MountPath: "/t"}},
			})
		}, "container prepare " + hasToken},
		{"a Pod that leaves automount to its account", func(p *corev1.Pod) { p.Spec.AutomountServiceAccountToken = nil }, ""},
		{"shared processes with a token", func(p *corev1.Pod) { p.Spec.ShareProcessNamespace = ptr.To(true) }, "shareProcessNamespace"},
		{"shared processes without one", func(p *corev1.Pod) {
			p.Spec.ShareProcessNamespace = ptr.To(true)
			p.Spec.Volumes, p.Spec.Containers = p.Spec.Volumes[:1], p.Spec.Containers[:1]
		}, ""},

		{"all annotations in a volume", func(p *corev1.Pod) { addVolume(p, "d", downward("metadata.annotations"), "/d") }, projects},
		{"the grant in a volume", func(p *corev1.Pod) { addVolume(p, "d", downward(grantKey), "/d") }, projects},
		{"all annotations in a projected volume", func(p *corev1.Pod) { addVolume(p, "d", projected("metadata.annotations"), "/d") }, projects},
		{"the grant in a projected volume", func(p *corev1.Pod) { addVolume(p, "d", projected(grantKey), "/d") }, projects},
		{"the grant in an environment", func(p *corev1.Pod) {
			runtimeOf(p).Env = []corev1.EnvVar{{Name: "A", ValueFrom: &corev1.EnvVarSource{FieldRef: field(grantKey)}}}
		}, projects},
		{"another annotation by its name", func(p *corev1.Pod) { addVolume(p, "d", downward("metadata.annotations['example.org/x']"), "/d") }, ""},
		{"the Pod's name in an environment", func(p *corev1.Pod) {
			runtimeOf(p).Env = []corev1.EnvVar{{Name: "A", ValueFrom: &corev1.EnvVarSource{FieldRef: field("metadata.name")}}, {Name: "B", Value: "c"}}
		}, ""},

		{"seccomp profiles of the containers", func(p *corev1.Pod) {
			for i := range p.Spec.Containers {
				p.Spec.Containers[i].SecurityContext = &corev1.SecurityContext{SeccompProfile: p.Spec.SecurityContext.SeccompProfile}
			}
			p.Spec.SecurityContext = nil
		}, ""},
		{"a container without the Pod's profile", func(p *corev1.Pod) {
			runtimeOf(p).SecurityContext = &corev1.SecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeUnconfined}}
		}, noSeccomp},
	}
}

// podsOfTheDocs are the Pods in the YAML of the task pages.
func podsOfTheDocs(t *testing.T) map[string]*corev1.Pod {
	pages, err := filepath.Glob("../../docs/*/*.md")
	ok(t, err)
	shown := map[string]*corev1.Pod{}
	for _, page := range pages {
		text, err := os.ReadFile(page)
		ok(t, err)
		for i, block := range strings.Split(string(text), "\n```yaml\n")[1:] {
			p := &corev1.Pod{}
			block, _, _ = strings.Cut(block, "\n```")
			if err := yaml.Unmarshal([]byte(block), p); err == nil && len(p.Spec.Containers) > 0 {
				shown[fmt.Sprintf("%s, block %d", filepath.Base(page), i+1)] = p
			}
		}
	}
	return shown
}

// A Pod with the label must be able to receive folders safely.
func podsWithTheLabel(t *testing.T, j *judge) {
	for _, s := range shapes() {
		t.Run(s.what, func(t *testing.T) {
			p := gatewayPod()
			s.change(p)
			warning, err := j.admit(t.Context(), p)
			if s.isWarning() {
				if err != nil || !strings.Contains(warning, s.message) {
					t.Errorf("got %v and the warning %q; want it admitted with the warning %q", err, warning, s.message)
				}
				return
			}
			verdict(t, err, s.message)
			if s.message == "" && warning != "" {
				t.Errorf("it is admitted with the warning %q", warning)
			}
		})
	}
	t.Run("the Pods of the documentation", func(t *testing.T) {
		shown := podsOfTheDocs(t)
		if len(shown) < 2 {
			t.Errorf("found %d", len(shown))
		}
		for page, p := range shown {
			p.Name, p.Namespace = "sandbox", ""
			if err := j.create(t.Context(), j.admin, runtimes, p, true); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	})
	t.Run("a sandboxed runtime class", func(t *testing.T) {
		// A class must exist before a Pod may name it.
		runtimeClasses(t, j, "kata-fast", "gvisor")
		for class, message := range map[string]string{"kata-fast": "the runtime class kata-fast runs the Pod in a virtual machine", "gvisor": ""} {
			p := gatewayPod()
			p.Spec.RuntimeClassName = &class
			verdict(t, j.create(t.Context(), j.admin, runtimes, p, true), message)
		}
	})
	t.Run("in another namespace everything passes", func(t *testing.T) {
		p := gatewayPod()
		volumeOf(p).EmptyDir.Medium = ""
		verdict(t, j.create(t.Context(), j.admin, "elsewhere", p, true), "")
	})
	t.Run("the label on a Pod that is there already", func(t *testing.T) {
		p := pod("")
		verdict(t, j.patch(t.Context(), j.admin, j.put(t, runtimes, p, ""), labels(names.Label, "true")), notMemory)
	})
	t.Run("a Pod with the label goes on changing", func(t *testing.T) {
		verdict(t, j.patch(t.Context(), j.admin, j.put(t, runtimes, gatewayPod(), ""), labels("a", "b")), "")
	})
	debugging(t, j)
}

func podsWithOtherValues(t *testing.T, j *judge) {
	admits := func(change func(*corev1.Pod)) func(context.Context) error {
		p := gatewayPod()
		change(p)
		return func(ctx context.Context) error { return j.create(ctx, j.admin, runtimes, p, true) }
	}
	j.apply(t, must(t, least, "admission: {pods: {requireSeccomp: true}, grants: {enabled: false}}"))
	unconfined := admits(func(p *corev1.Pod) { p.Spec.SecurityContext = nil })
	verdict(t, unconfined(t.Context()), noSeccomp)
	// Without the grants policy, any token may be one that grants.
	verdict(t, admits(tokenOf("dask", ""))(t.Context()), hasToken)
}

// The policy admits the Pods of client.PodTemplate.
func operatorsTemplates(t *testing.T, j *judge) {
	for name, r := range map[string]client.Runtime{
		"alone":            {Image: "sandbox"},
		"with a companion": {Image: "sandbox", Companion: &client.Companion{Image: "companion"}},
		"with links":       {Image: "sandbox", Links: true},
	} {
		t.Run(name, func(t *testing.T) {
			template, err := client.PodTemplate(r)
			ok(t, err)
			p := &corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec}
			p.Name = "made"
			verdict(t, j.create(t.Context(), j.admin, runtimes, p, true), "")
		})
	}
}

// Each rule of a policy is one that some request breaks: without the rule that
// request would pass, and its test be red.
func TestEveryRuleOfThePoliciesRefusesSomething(t *testing.T) {
	t.Parallel()
	expected := map[string][]string{"grants": {onlyController, onlyOwnAnnotations}, "pods": {"the runtime class "}}
	for _, r := range slices.Concat(requests(), saveRequests()) {
		expected["grants"] = append(expected["grants"], r.refusal)
	}
	for _, s := range shapes() {
		expected["pods"] = append(expected["pods"], s.message)
	}
	expected["pod-warnings"] = expected["pods"]
	r := must(t, least)
	for suffix, texts := range expected {
		policy := named[*admissionv1.ValidatingAdmissionPolicy](t, r.objects, fullname+"-"+suffix)
		for i, v := range policy.Spec.Validations {
			if !slices.ContainsFunc(texts, func(message string) bool { return producedBy(v, message) }) {
				t.Errorf("no request breaks rule %d of %s: %s", i, policy.Name, v.Message+v.MessageExpression)
			}
		}
	}
}

// producedBy reports whether message can come from the rule. A message expression is matched
// by its string literals, because the rest depends on the request.
func producedBy(v admissionv1.Validation, message string) bool {
	if message == "" {
		return false
	}
	if v.Message != "" {
		return strings.Contains(v.Message, message)
	}
	for i, literal := range strings.Split(v.MessageExpression, `"`) {
		if i%2 == 0 {
			continue // between literals
		}
		words := strings.Fields(message)
		for n := range min(3, len(words)) { // "container NAME" comes first
			if tail := strings.Join(words[n:], " "); len(tail) > 8 && strings.Contains(literal, tail) {
				return true
			}
		}
		if trimmed := strings.TrimSpace(literal); len(trimmed) > 8 && strings.Contains(message, trimmed) {
			return true
		}
	}
	return false
}

func debugging(t *testing.T, j *judge) {
	gatewayMount := *mountOf(gatewayPod())
	closed := gatewayMount
	closed.MountPropagation = nil
	for name, test := range map[string]struct {
		container corev1.EphemeralContainerCommon
		message   string
	}{
		"a debugging container":                {corev1.EphemeralContainerCommon{}, ""},
		"kubectl debug's general profile":      {corev1.EphemeralContainerCommon{SecurityContext: adds("SYS_PTRACE")}, ""},
		"kubectl debug's netadmin profile":     {corev1.EphemeralContainerCommon{SecurityContext: adds("NET_ADMIN", "NET_RAW")}, ""},
		"one that sees the folders":            {corev1.EphemeralContainerCommon{VolumeMounts: []corev1.VolumeMount{gatewayMount}}, ""},
		"one that would keep the folders":      {corev1.EphemeralContainerCommon{VolumeMounts: []corev1.VolumeMount{closed}}, unreached},
		"one that is privileged":               {corev1.EphemeralContainerCommon{SecurityContext: &corev1.SecurityContext{Privileged: ptr.To(true)}}, privileged},
		"one that reads the companion's token": {corev1.EphemeralContainerCommon{VolumeMounts: []corev1.VolumeMount{{Name: "token", MountPath: "/t"}}}, hasToken},
	} {
		t.Run(name, func(t *testing.T) {
			made := j.put(t, runtimes, gatewayPod(), "")
			test.container.Name, test.container.Image, test.container.TerminationMessagePolicy = "debug", "x", corev1.TerminationMessageReadFile
			body, err := json.Marshal(map[string]any{"spec": map[string]any{"ephemeralContainers": []any{corev1.EphemeralContainer{EphemeralContainerCommon: test.container}}}})
			ok(t, err)
			_, err = j.admin.CoreV1().Pods(runtimes).Patch(t.Context(), made.Name, types.StrategicMergePatchType, body, metav1.PatchOptions{}, "ephemeralcontainers")
			verdict(t, err, test.message)
		})
	}
}
