package client

import (
	"fmt"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/nodeview"
)

// The lists of containers that a Pod's spec has.
const (
	sectionInit       = "initContainers"
	sectionContainers = "containers"
	sectionEphemeral  = "ephemeralContainers"
)

// container is one container of any list.
type container struct {
	corev1.Container
	section string
	field   string // its path
	// trusted: it runs no user code. blocker: it is the init container that blocks
	// the metadata service, which runs none either and has ended before any runs.
	trusted, blocker bool
}

// isLongRunning tells whether it runs beside the Pod's other containers.
func (k container) isLongRunning() bool { return k.section != sectionInit || k.isSidecar() }

// isSidecar tells whether it is a sidecar: an init container that does not end.
func (k container) isSidecar() bool {
	return k.RestartPolicy != nil && *k.RestartPolicy == corev1.ContainerRestartPolicyAlways
}

// runsUserCode tells whether what runs in it is the user's.
func (k container) runsUserCode() bool { return !k.trusted && !k.blocker }

func (c *checker) listContainers() []container {
	var all []container
	add := func(section string, i int, k corev1.Container) {
		all = append(all, container{
			Container: k, section: section, field: fmt.Sprintf("spec.%s[%d]", section, i),
			trusted: section != sectionEphemeral && slices.Contains(c.rules.Trusted, k.Name),
			// A restart policy of its own makes it run longer, or again, whichever
			// it is: the exception is for a container that runs once, and first.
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

// checkGatewayMounts is about how a container mounts the gateway volume.
func (c *checker) checkGatewayMounts(k container) {
	for i, m := range k.VolumeMounts {
		if !c.isGatewayMount(m) {
			continue
		}
		field := fmt.Sprintf("%s.volumeMounts[%d]", k.field, i)
		// Bidirectional would carry mounts as well, and those of the container out to
		// the node.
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

// checkOverlaps finds other volumes at, above or beneath the mount m. The kernel lets
// a folder be removed or renamed that is a mount point in another mount namespace
// only, and the mount goes with it: so a volume above is one that another
// container of the Pod can pull from under the grants. One beneath is hidden by
// the publication, and leaves a folder in the gateway volume.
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

// within tells whether the path is the folder or lies in it. A relative path is
// one from the container's root, as the runtimes take it.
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

// checkSecurityContext is about what the kernel lets a container do.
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
			c.add(ReasonSELinux, field+".seLinuxOptions", "%q has an SELinux context of its own", k.Name)
		}
		if own.SeccompProfile != nil {
			profile = own.SeccompProfile
		}
	}
	// A Localhost profile is the deployment's own choice of a filter.
	if profile == nil || profile.Type != corev1.SeccompProfileTypeRuntimeDefault && profile.Type != corev1.SeccompProfileTypeLocalhost {
		c.addIfStrict(ReasonSeccomp, field+".seccompProfile", "%q runs without a seccomp filter", k.Name)
	}
}

// capabilityRisk says what a capability is refused for, "" where it is not. Those that
// the runtimes give to every container are not here. strictOnly is true for one
// that has no effect outside the Pod.
func capabilityRisk(capability corev1.Capability) (what string, strictOnly bool) {
	switch strings.TrimPrefix(strings.ToUpper(string(capability)), "CAP_") {
	case "ALL":
		return "all of them", false
	case "SYS_ADMIN":
		return "it mounts, and makes a read-only grant writable", false
	case "SYS_PTRACE":
		return "it reads the memory and the files of other processes", true
	case "DAC_READ_SEARCH":
		// open_by_handle_at(2) takes a handle on any file of the filesystem, and a
		// grant is enough to name the filesystem.
		return "it opens any file of the filesystem that a granted folder is on", false
	case "SYS_MODULE", "BPF", "PERFMON", "SYS_RAWIO", "SYS_BOOT":
		return "it is power over the node's kernel", false
	case "NET_ADMIN":
		return "it takes the block of the metadata service away", true
	}
	return "", false
}

// checkVolumeAccess is about what a container's user code can read.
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

// isAPICredential tells whether a projected source is one that the API server takes:
// a token for its audience, or a certificate in the Pod's name.
func isAPICredential(s corev1.VolumeProjection) bool {
	token := s.ServiceAccountToken
	return token != nil && (token.Audience == "" || strings.Contains(token.Audience, "kubernetes")) || s.PodCertificate != nil
}

// checkInitOrder sees to it that nothing of the user's runs before the metadata service
// is blocked, in a Pod that blocks it.
func (c *checker) checkInitOrder() {
	blocker := slices.IndexFunc(c.containers, func(k container) bool { return k.blocker })
	for i, k := range c.containers {
		if i < blocker && k.runsUserCode() {
			c.addIfStrict(ReasonMetadataOpen, k.field, "%q runs before %q", k.Name, c.rules.Blocker)
		}
	}
}
