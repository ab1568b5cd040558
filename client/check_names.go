package client

import (
	"fmt"
	"path"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
)

// checkDuplicateNames finds volumes or containers that share a name. The API server rejects them
// too, but here one would hide the other, and containers are trusted by name.
func (c *checker) checkDuplicateNames() {
	seen := map[string]bool{}
	for i, v := range c.spec.Volumes {
		if seen[v.Name] {
			c.add(ReasonDuplicateName, fmt.Sprintf("spec.volumes[%d].name", i), "another volume is named %q too", v.Name)
		}
		seen[v.Name] = true
	}
	clear(seen)
	for _, k := range c.containers {
		if k.section == sectionEphemeral { // covered by ReasonEphemeral
			continue
		}
		if seen[k.Name] {
			c.add(ReasonDuplicateName, k.field+".name", "another container is named %q too", k.Name)
		}
		seen[k.Name] = true
	}
}

// checkUnknownVolumes finds mounts of volumes that the Pod does not define. A missing gateway
// volume is reported by checkGatewayVolume.
func (c *checker) checkUnknownVolumes(k container) {
	for i, m := range k.VolumeMounts {
		if _, found := c.volumes[m.Name]; !found && !c.isGatewayMount(m) {
			c.add(ReasonUnknownVolume, fmt.Sprintf("%s.volumeMounts[%d].name", k.field, i), "%q mounts the volume %q, which is not defined", k.Name, m.Name)
		}
	}
}

// checkMountPath checks the path at which a container mounts the gateway volume.
func (c *checker) checkMountPath(k container, field string, m corev1.VolumeMount) {
	// The runtime mounts these itself, so they would hide the volume or be hidden by it.
	isBeneath := func(dir string) bool { return within(m.MountPath, dir) }
	// An image cannot start if one of these is hidden.
	essential := []string{"/", "/bin", "/etc", "/lib", "/lib64", "/run", "/sbin", "/usr", "/var"}
	switch {
	case !path.IsAbs(m.MountPath) || path.Clean(m.MountPath) != m.MountPath:
		c.add(ReasonMountPath, field, "%q mounts the volume at %q, which is not a clean absolute path", k.Name, m.MountPath)
	case slices.Contains(essential, m.MountPath), slices.ContainsFunc([]string{"/proc", "/sys", "/dev"}, isBeneath):
		c.add(ReasonMountPath, field, "%q mounts the volume at %s", k.Name, m.MountPath)
	}
}

// checkGrant validates the template's grant annotation, if it has one.
func (c *checker) checkGrant() {
	text, found := c.meta.Annotations[c.rules.Names.Mounts]
	if !found {
		return
	}
	field, set := mapKeyPath("metadata.annotations", c.rules.Names.Mounts), grant.Decode(text)
	if set.Invalid != nil {
		c.add(ReasonGrantInvalid, field, "the grant cannot be parsed (%s)", set.Invalid.Message)
	}
	for _, r := range set.Refused {
		c.add(ReasonGrantInvalid, field, "the grant's entry %q is refused (%s)", r.Key, r.Message)
	}
}
