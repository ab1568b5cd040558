package client

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
)

// Default container names.
const (
	DefaultCompanion = "companion"
	DefaultBlocker   = "block-cloud-metadata"
)

// volumeLimit is the maximum size of the gateway volume, which holds only mount points.
const volumeLimit = "1Mi"

// Rules configure [CheckTemplate] and [CheckPod]. Zero values select the agent's defaults.
type Rules struct {
	// Names are the keys of the annotations and the label.
	Names grant.Names
	// Volume is the name of the gateway volume.
	Volume string
	// SandboxedRuntimes are prefixes of runtime class names to refuse; nil means
	// grant.DefaultSandboxedRuntimes.
	SandboxedRuntimes []string
	// Trusted lists the containers that run no user code and may hold a token; nil means
	// DefaultCompanion. All other containers are assumed to run user code.
	Trusted []string
	// Blocker is the name of the init container that blocks the metadata service,
	// the only one that may be privileged; empty means DefaultBlocker.
	Blocker string
	// Strict also rejects settings that are risky but break no guarantee, such as a missing seccomp
	// profile. The chart's admission policy admits such Pods.
	Strict bool
}

func (r Rules) withDefaults() Rules {
	if r.Names == (grant.Names{}) {
		r.Names = grant.NamesFor("")
	}
	if r.Volume == "" {
		r.Volume = grant.DefaultVolumeName
	}
	if r.SandboxedRuntimes == nil {
		r.SandboxedRuntimes = grant.DefaultSandboxedRuntimes()
	}
	if r.Trusted == nil {
		r.Trusted = []string{DefaultCompanion}
	}
	if r.Blocker == "" {
		r.Blocker = DefaultBlocker
	}
	return r
}

// CheckTemplate verifies that Pods created from the template can receive mounts, and that user code
// in them can neither grant itself a mount nor bypass a grant's limits. The error is a
// [*TemplateError] that lists every problem.
//
// It inspects only the template, so it cannot detect:
//
//   - a service account token in a Secret or a CSI volume that user code can read;
//   - what a trusted container's image does, for example with its token;
//   - properties of the node: SELinux, an old kernel, kubelet's mount propagation.
func CheckTemplate(rules Rules, template *corev1.PodTemplateSpec) error {
	c := newChecker(rules, template.ObjectMeta, template.Spec)
	c.checkNoStatus()
	c.checkGrant()
	c.check()
	return c.err()
}

// CheckPod is like [CheckTemplate] for an existing Pod, as a last check before the Pod is assigned
// to a user. The Pod may already have a grant and a status.
func CheckPod(rules Rules, pod *corev1.Pod) error {
	c := newChecker(rules, pod.ObjectMeta, pod.Spec)
	c.check()
	return c.err()
}

// checker collects the problems of one Pod.
type checker struct {
	rules      Rules
	meta       metav1.ObjectMeta
	spec       corev1.PodSpec
	volumes    map[string]corev1.Volume
	containers []container
	reasons    map[Reason]ReasonInfo
	problems   []Problem
}

func newChecker(rules Rules, meta metav1.ObjectMeta, spec corev1.PodSpec) *checker {
	c := &checker{
		rules: rules.withDefaults(), meta: meta, spec: spec,
		volumes: make(map[string]corev1.Volume, len(spec.Volumes)), reasons: map[Reason]ReasonInfo{},
	}
	for _, v := range spec.Volumes {
		c.volumes[v.Name] = v
	}
	for _, r := range Reasons() {
		c.reasons[r.Reason] = r
	}
	c.containers = c.listContainers()
	return c
}

// add records a problem. The format describes the offending setting; the reason's explanation is
// appended.
func (c *checker) add(reason Reason, field, format string, args ...any) {
	info := c.reasons[reason]
	c.problems = append(c.problems, Problem{
		Field: field, Reason: reason, Message: fmt.Sprintf(format, args...) + ": " + info.Why, Fix: info.Fix,
	})
}

// addIfStrict records a problem that breaks no guarantee, in strict mode only.
func (c *checker) addIfStrict(reason Reason, field, format string, args ...any) {
	if c.rules.Strict {
		c.add(reason, field, format, args...)
	}
}

func (c *checker) err() error {
	if len(c.problems) == 0 {
		return nil
	}
	return &TemplateError{Problems: c.problems}
}

func (c *checker) check() {
	c.checkMetadata()
	c.checkIsolation()
	c.checkNamespaces()
	c.checkTokenAutomount()
	c.checkDuplicateNames()
	c.checkGatewayVolume()
	c.checkProjections()
	for _, k := range c.containers {
		c.checkContainer(k)
	}
	c.checkInitOrder()
}

func (c *checker) checkNoStatus() {
	if _, ok := c.meta.Annotations[c.rules.Names.Ready]; ok {
		c.add(ReasonStatusInTemplate, mapKeyPath("metadata.annotations", c.rules.Names.Ready), "the template has the ready annotation")
	}
	for _, key := range []string{c.rules.Names.SnapshotRequests, c.rules.Names.SnapshotStatus} {
		if _, ok := c.meta.Annotations[key]; ok {
			c.add(ReasonStatusInTemplate, mapKeyPath("metadata.annotations", key), "the template has another Pod's annotation about snapshots")
		}
	}
}

func (c *checker) checkMetadata() {
	if v, ok := c.meta.Labels[c.rules.Names.Label]; v != "true" {
		what := "the label is missing"
		if ok {
			what = fmt.Sprintf("the label is %q", v)
		}
		c.add(ReasonLabel, mapKeyPath("metadata.labels", c.rules.Names.Label), "%s", what)
	}
	if _, ok := c.meta.Annotations[corev1.MirrorPodAnnotationKey]; ok {
		c.add(ReasonMirror, mapKeyPath("metadata.annotations", corev1.MirrorPodAnnotationKey), "the Pod is a mirror Pod")
	}
}

// checkIsolation finds isolation features that hide or alter the node's mounts.
func (c *checker) checkIsolation() {
	if c.spec.HostUsers != nil && !*c.spec.HostUsers {
		c.add(ReasonUserNamespace, "spec.hostUsers", "the Pod has its own user namespace")
	}
	if class := c.spec.RuntimeClassName; class != nil {
		for _, prefix := range c.rules.SandboxedRuntimes {
			if prefix != "" && strings.HasPrefix(*class, prefix) {
				c.add(ReasonSandboxedRuntime, "spec.runtimeClassName", "the runtime class is %q", *class)
				break
			}
		}
	}
	if c.spec.SecurityContext != nil && c.spec.SecurityContext.SELinuxOptions != nil {
		c.add(ReasonSELinux, "spec.securityContext.seLinuxOptions", "the Pod has its own SELinux context")
	}
}

func (c *checker) checkNamespaces() {
	for _, host := range []struct {
		field string
		on    bool
	}{
		{"hostNetwork", c.spec.HostNetwork},
		{"hostPID", c.spec.HostPID},
		{"hostIPC", c.spec.HostIPC && c.rules.Strict},
	} {
		if host.on {
			c.add(ReasonHostNamespace, "spec."+host.field, "the Pod shares a namespace with the node")
		}
	}
	// Containers with the same uid and PID namespace can ptrace each other, and /proc/<pid>/root
	// leads into the other's mount namespace. That matters only if there is a trusted container.
	trusted := slices.ContainsFunc(c.containers, func(k container) bool { return k.trusted && k.isLongRunning() })
	if shared := c.spec.ShareProcessNamespace; shared != nil && *shared && trusted {
		c.add(ReasonSharedProcesses, "spec.shareProcessNamespace", "the containers share a PID namespace")
	}
}

func (c *checker) checkTokenAutomount() {
	// If the field is unset, the service account decides, and its default is true.
	if auto := c.spec.AutomountServiceAccountToken; auto == nil || *auto {
		c.add(ReasonTokenAutomounted, "spec.automountServiceAccountToken", "it is not false")
	}
}

func (c *checker) checkGatewayVolume() {
	i := slices.IndexFunc(c.spec.Volumes, func(v corev1.Volume) bool { return v.Name == c.rules.Volume })
	if i < 0 {
		c.add(ReasonVolumeMissing, "spec.volumes", "there is no volume %q", c.rules.Volume)
		return
	}
	field := fmt.Sprintf("spec.volumes[%d]", i)
	dir := c.spec.Volumes[i].EmptyDir
	if dir == nil {
		c.add(ReasonVolumeMissing, field, "the volume %q is not an emptyDir", c.rules.Volume)
		return
	}
	if dir.Medium != corev1.StorageMediumMemory {
		c.add(ReasonVolumeOnDisk, field+".emptyDir.medium", "the volume %q is not memory-backed", c.rules.Volume)
	}
	// kubelet treats a limit of zero as no limit.
	switch limit := dir.SizeLimit; {
	case limit == nil || limit.Sign() <= 0:
		c.addIfStrict(ReasonVolumeSize, field+".emptyDir.sizeLimit", "the volume %q has no size limit", c.rules.Volume)
	case limit.Cmp(resource.MustParse(volumeLimit)) > 0:
		c.addIfStrict(ReasonVolumeSize, field+".emptyDir.sizeLimit", "the volume %q has a size limit of %s", c.rules.Volume, limit)
	}
	// checkGatewayMounts reports containers that mount the volume incorrectly.
	if !slices.ContainsFunc(c.containers, func(k container) bool {
		return k.section == sectionContainers && slices.ContainsFunc(k.VolumeMounts, c.isGatewayMount)
	}) {
		c.add(ReasonNotMounted, "spec.containers", "no container mounts the volume %q", c.rules.Volume)
	}
}

func (c *checker) isGatewayMount(m corev1.VolumeMount) bool { return m.Name == c.rules.Volume }

// checkProjections finds volumes that expose the Pod's annotations.
func (c *checker) checkProjections() {
	for i, v := range c.spec.Volumes {
		field := fmt.Sprintf("spec.volumes[%d]", i)
		if v.DownwardAPI != nil {
			c.checkDownwardAPI(field+".downwardAPI", v.DownwardAPI.Items)
		}
		if v.Projected == nil {
			continue
		}
		for j, source := range v.Projected.Sources {
			if source.DownwardAPI != nil {
				c.checkDownwardAPI(fmt.Sprintf("%s.projected.sources[%d].downwardAPI", field, j), source.DownwardAPI.Items)
			}
		}
	}
}

func (c *checker) checkDownwardAPI(field string, items []corev1.DownwardAPIVolumeFile) {
	for i, item := range items {
		if item.FieldRef != nil && c.projectsGrant(item.FieldRef.FieldPath) {
			c.addIfStrict(ReasonAnnotationInReach, fmt.Sprintf("%s.items[%d].fieldRef.fieldPath", field, i), "the volume exposes %s", item.FieldRef.FieldPath)
		}
	}
}

// projectsGrant reports whether a downward API field path exposes the grant, its status or
// the annotations of snapshots.
func (c *checker) projectsGrant(path string) bool {
	rest, ok := strings.CutPrefix(path, "metadata.annotations")
	if !ok {
		return false
	}
	key := strings.TrimSuffix(strings.TrimPrefix(rest, "['"), "']")
	names := c.rules.Names
	return slices.Contains([]string{"", names.Mounts, names.Ready, names.SnapshotRequests, names.SnapshotStatus}, key)
}

// mapKeyPath returns the field path of one key of a map.
func mapKeyPath(field, key string) string { return field + "['" + key + "']" }
