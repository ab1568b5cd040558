package client

import (
	"fmt"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// The container lists of a Pod spec.
const (
	sectionInit       = "initContainers"
	sectionContainers = "containers"
	sectionEphemeral  = "ephemeralContainers"
)

// container is an init, regular or ephemeral container.
type container struct {
	corev1.Container
	section string
	field   string // field path, such as "spec.containers[0]"
	// A trusted container runs no user code. The blocker is the init container that blocks the
	// metadata service; it runs no user code either, and exits before any starts.
	trusted, blocker bool
}

// isLongRunning reports whether k runs alongside the Pod's other containers.
func (k container) isLongRunning() bool { return k.section != sectionInit || k.isSidecar() }

// isSidecar reports whether k is an init container that keeps running.
func (k container) isSidecar() bool {
	return k.RestartPolicy != nil && *k.RestartPolicy == corev1.ContainerRestartPolicyAlways
}

func (k container) runsUserCode() bool { return !k.trusted && !k.blocker }

func (c *checker) listContainers() []container {
	var all []container
	add := func(section string, i int, k corev1.Container) {
		all = append(all, container{
			Container: k, section: section, field: fmt.Sprintf("spec.%s[%d]", section, i),
			trusted: section != sectionEphemeral && slices.Contains(c.rules.Trusted, k.Name),
			// The exception is for a container that runs once. With any restart policy of its own
			// it could run longer or again.
			blocker: section == sectionInit && k.Name == c.rules.Blocker && k.RestartPolicy == nil,
		})
	}
	for i, k := range c.spec.InitContainers {
		add(sectionInit, i, k)
	}
	for i, k := range c.spec.Containers {
		add(sectionContainers, i, k)
	}
	for i, k := range c.spec.EphemeralContainers {
		add(sectionEphemeral, i, corev1.Container(k.EphemeralContainerCommon))
	}
	return all
}

func (c *checker) checkContainer(k container) {
	if k.section == sectionEphemeral {
		c.addIfStrict(ReasonEphemeral, k.field, "%q is an ephemeral container", k.Name)
	}
	c.checkUnknownVolumes(k)
	c.checkGatewayMounts(k)
	c.checkEnv(k)
	if !k.blocker {
		c.checkSecurityContext(k)
	}
	if k.runsUserCode() {
		c.checkVolumeAccess(k)
	}
}

// checkGatewayMounts checks how a container mounts the gateway volume.
func (c *checker) checkGatewayMounts(k container) {
	for i, m := range k.VolumeMounts {
		if !c.isGatewayMount(m) {
			continue
		}
		field := fmt.Sprintf("%s.volumeMounts[%d]", k.field, i)
		// Bidirectional would also deliver mounts, but would propagate the container's own mounts
		// to the node.
		if m.MountPropagation == nil || *m.MountPropagation != corev1.MountPropagationHostToContainer {
			c.add(ReasonNoPropagation, field+".mountPropagation", "%q mounts the volume without HostToContainer", k.Name)
		}
		if m.SubPath != "" {
			c.add(ReasonSubPath, field+".subPath", "%q mounts a sub-path of the volume", k.Name)
		}
		if m.SubPathExpr != "" {
			c.add(ReasonSubPath, field+".subPathExpr", "%q mounts a sub-path of the volume", k.Name)
		}
		c.checkMountPath(k, field+".mountPath", m)
		c.checkOverlaps(k, m)
	}
}

// checkOverlaps finds other volumes mounted at, above or beneath m. The kernel allows removing or
// renaming a directory that is a mount point only in another mount namespace, and detaches the
// mount. So with a volume above m, another container of the Pod could remove the grants. A volume
// beneath m is hidden when the agent publishes the tree, and leaves a directory in the gateway
// volume.
func (c *checker) checkOverlaps(k container, m corev1.VolumeMount) {
	for i, other := range k.VolumeMounts {
		if !c.isGatewayMount(other) && (within(other.MountPath, m.MountPath) || within(m.MountPath, other.MountPath)) {
			c.add(ReasonOverlap, fmt.Sprintf("%s.volumeMounts[%d].mountPath", k.field, i), "%q mounts the volume %q at %s and the gateway volume at %s",
				k.Name, other.Name, other.MountPath, m.MountPath)
		}
	}
	for i, device := range k.VolumeDevices {
		if within(device.DevicePath, m.MountPath) {
			c.add(ReasonOverlap, fmt.Sprintf("%s.volumeDevices[%d].devicePath", k.field, i), "%q has the device %q in the gateway volume", k.Name, device.Name)
		}
	}
}

// within reports whether file is dir or is beneath it. Like container runtimes, it resolves
// relative paths from the root.
func within(file, dir string) bool {
	file, dir = path.Clean("/"+file), path.Clean("/"+dir)
	return file == dir || dir == "/" || strings.HasPrefix(file, dir+"/")
}

func (c *checker) checkEnv(k container) {
	for i, e := range k.Env {
		if e.ValueFrom != nil && e.ValueFrom.FieldRef != nil && c.projectsGrant(e.ValueFrom.FieldRef.FieldPath) {
			c.addIfStrict(ReasonAnnotationInReach, fmt.Sprintf("%s.env[%d].valueFrom.fieldRef.fieldPath", k.field, i), "%q has %s in its environment",
				k.Name, e.ValueFrom.FieldRef.FieldPath)
		}
	}
}

// checkSecurityContext checks a container's privileges, capabilities, SELinux options and seccomp
// profile.
func (c *checker) checkSecurityContext(k container) {
	var profile *corev1.SeccompProfile
	if c.spec.SecurityContext != nil {
		profile = c.spec.SecurityContext.SeccompProfile
	}
	field := k.field + ".securityContext"
	if own := k.SecurityContext; own != nil {
		if own.Privileged != nil && *own.Privileged {
			c.add(ReasonPrivileged, field+".privileged", "%q is privileged", k.Name)
		}
		if own.Capabilities != nil {
			for i, added := range own.Capabilities.Add {
				if what, strictOnly := capabilityRisk(added); what != "" && (c.rules.Strict || !strictOnly) {
					c.add(ReasonCapability, fmt.Sprintf("%s.capabilities.add[%d]", field, i), "%q has %s (%s)", k.Name, added, what)
				}
			}
		}
		if own.SELinuxOptions != nil {
			c.add(ReasonSELinux, field+".seLinuxOptions", "%q has its own SELinux context", k.Name)
		}
		if own.SeccompProfile != nil {
			profile = own.SeccompProfile
		}
	}
	// A Localhost profile is a filter that the administrator chose.
	if profile == nil || profile.Type != corev1.SeccompProfileTypeRuntimeDefault && profile.Type != corev1.SeccompProfileTypeLocalhost {
		c.addIfStrict(ReasonSeccomp, field+".seccompProfile", "%q runs without a seccomp filter", k.Name)
	}
}

// capabilityRisk returns why a capability is rejected, or "" if it is allowed. The runtimes'
// default capabilities are allowed. strictOnly is true if the capability has no effect outside the
// Pod.
func capabilityRisk(capability corev1.Capability) (what string, strictOnly bool) {
	switch strings.TrimPrefix(strings.ToUpper(string(capability)), "CAP_") {
	case "ALL":
		return "every capability", false
	case "SYS_ADMIN":
		return "it can mount, and make a read-only grant writable", false
	case "SYS_PTRACE":
		return "it can read the memory and files of other processes", true
	case "DAC_READ_SEARCH":
		// open_by_handle_at(2) opens any file of a filesystem, given one mount of it.
		return "it can open any file on the filesystem of a granted directory", false
	case "SYS_MODULE", "BPF", "PERFMON", "SYS_RAWIO", "SYS_BOOT":
		return "it gives control over the node's kernel", false
	case "NET_ADMIN":
		return "it can unblock the metadata service", true
	}
	return "", false
}

// checkVolumeAccess checks which volumes a container with user code can read.
func (c *checker) checkVolumeAccess(k container) {
	for i, m := range k.VolumeMounts {
		field := fmt.Sprintf("%s.volumeMounts[%d]", k.field, i)
		v := c.volumes[m.Name]
		if v.HostPath != nil && (c.rules.Strict || exposesMounts(v.HostPath.Path)) {
			c.add(ReasonHostPath, field, "%q mounts the node's %s", k.Name, v.HostPath.Path)
		}
		// The companion's token is for the API server, whatever audience the cluster uses.
		if v.Projected != nil && (v.Name == tokenVolume || slices.ContainsFunc(v.Projected.Sources, isAPICredential)) {
			c.add(ReasonTokenInReach, field, "%q mounts the volume %q, which holds a credential for the API", k.Name, m.Name)
		}
	}
}

// exposesMounts reports whether a directory of the node leads to other Pods' mounts,
// on a node with the default directories.
func exposesMounts(hostPath string) bool {
	return slices.ContainsFunc([]string{"/var/lib/kubelet", nodeview.DefaultRoot, "/proc"}, func(dir string) bool {
		return within(hostPath, dir) || within(dir, hostPath)
	})
}

// isAPICredential reports whether the API server would accept a projected source: a token for its
// audience, or a Pod certificate.
func isAPICredential(s corev1.VolumeProjection) bool {
	token := s.ServiceAccountToken
	return token != nil && (token.Audience == "" || strings.Contains(token.Audience, "kubernetes")) || s.PodCertificate != nil
}

// checkInitOrder verifies that no user code runs before the blocker, if the Pod has one.
func (c *checker) checkInitOrder() {
	blocker := slices.IndexFunc(c.containers, func(k container) bool { return k.blocker })
	for i, k := range c.containers {
		if i < blocker && k.runsUserCode() {
			c.addIfStrict(ReasonMetadataOpen, k.field, "%q runs before %q", k.Name, c.rules.Blocker)
		}
	}
}
