package podinfo

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
)

// IsHolder reports whether a Pod has the name and the label of a holder.
func IsHolder(p *corev1.Pod) bool {
	return strings.HasPrefix(p.Name, holder.NamePrefix) && p.Labels[holder.Label] != ""
}

// ReadHolder converts a Pod for which IsHolder is true.
func ReadHolder(p *corev1.Pod) holder.Pod {
	return holder.Pod{
		UID: string(p.UID), Name: p.Name, KeyID: p.Labels[holder.Label], Tenant: p.Annotations[holder.TenantAnnotation],
		Source:      heldSource(p.Spec),
		MayBeCached: slices.ContainsFunc(p.Spec.Volumes, mayBeCached),
		ContainerID: runningIDs(p.Status.ContainerStatuses)[holder.Container],
		Digest:      imageDigest(p.Status),
		Created:     p.CreationTimestamp.Time,
		TagDigest:   p.Annotations[holder.DigestAnnotation],
		TagExpired:  p.Annotations[holder.TagExpiredAnnotation] == "true",
		Ending:      IsTerminating(p),
	}
}

// mayBeCached reports whether a volume is an image that no registry needs to authorize.
func mayBeCached(v corev1.Volume) bool {
	return v.Image != nil && v.Image.PullPolicy != corev1.PullAlways
}

// heldSource returns what the holder's container has at holder.MountPath, or "" unless that is one whole
// claim, or one whole image. The content of a mount therefore never depends on
// metadata, even in a Pod that admission has not checked.
func heldSource(spec corev1.PodSpec) string {
	containerIndex := slices.IndexFunc(spec.Containers, func(c corev1.Container) bool { return c.Name == holder.Container })
	volumeIndex := slices.IndexFunc(spec.Volumes, func(v corev1.Volume) bool { return v.Name == holder.Volume })
	if containerIndex < 0 || volumeIndex < 0 {
		return ""
	}
	mounts := spec.Containers[containerIndex].VolumeMounts
	if len(mounts) != 1 {
		return ""
	}
	isExpectedMount := mounts[0].Name == holder.Volume && mounts[0].MountPath == holder.MountPath
	if !isExpectedMount || hasSubPath(mounts[0]) {
		return ""
	}
	volume := spec.Volumes[volumeIndex]
	switch {
	case volume.PersistentVolumeClaim != nil:
		return holder.Key{Kind: grant.KindVolume, Name: volume.PersistentVolumeClaim.ClaimName}.Source()
	case volume.Image != nil:
		return holder.Key{Kind: grant.KindImage, Name: volume.Image.Reference}.Source()
	}
	return ""
}

// imageDigest returns the digest that kubelet reports with the feature gate ImageVolumeWithDigest, or "".
func imageDigest(st corev1.PodStatus) string {
	for _, c := range st.ContainerStatuses {
		for _, m := range c.VolumeMounts {
			isHeld := c.Name == holder.Container && m.Name == holder.Volume
			if isHeld && m.VolumeStatus != nil && m.VolumeStatus.Image != nil {
				return grant.ImageDigest(m.VolumeStatus.Image.ImageRef)
			}
		}
	}
	return ""
}

// keepHolder copies the fields that only ReadHolder uses to the stripped Pod.
func keepHolder(stripped, p *corev1.Pod) {
	stripped.Labels = map[string]string{holder.Label: p.Labels[holder.Label]}
	for _, name := range []string{holder.TenantAnnotation, holder.DigestAnnotation, holder.TagExpiredAnnotation} {
		if value, ok := p.Annotations[name]; ok {
			stripped.Annotations[name] = value
		}
	}
	stripped.CreationTimestamp = p.CreationTimestamp
	stripped.Spec.Volumes = p.Spec.Volumes
	stripped.Status.ContainerStatuses = p.Status.ContainerStatuses
}
