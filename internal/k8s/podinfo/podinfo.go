// Package podinfo extracts from a Kubernetes Pod the fields that the agent needs.
package podinfo

import (
	"cmp"
	"math"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Read converts a Pod to a plan.Pod. volume is the name of the gateway volume. Read validates
// nothing, and keeps no reference to p.
func Read(p *corev1.Pod, names grant.Names, volume string) plan.Pod {
	pod := plan.Pod{
		UID:             string(p.UID),
		Namespace:       p.Namespace,
		Name:            p.Name,
		ResourceVersion: p.ResourceVersion,
		Node:            p.Spec.NodeName,
		Pooled:          p.Labels[names.Label] == "true",
		Finished:        IsFinished(p),
		Disrupted:       slices.ContainsFunc(p.Status.Conditions, isDisruption),
		Grant:           Annotation(p, names.Mounts),
		Ready:           Annotation(p, names.Ready),
		Discards:        Annotation(p, names.Discards),
		Volume:          gatewayVolume(p, volume),
		Containers:      RunningContainers(p.Status),
		SecurityContext: securityContext(p.Spec, volume),
		RuntimeClass:    ptr.Deref(p.Spec.RuntimeClassName, ""),
		HostUsers:       ptr.Deref(p.Spec.HostUsers, true),
		ServiceAccount:  p.Spec.ServiceAccountName,

		SaveRequests:     Annotation(p, names.SaveRequests),
		WorkspaceReports: Annotation(p, names.WorkspaceReports),
		HolderProblems:   Annotation(p, names.HolderProblems),
		Reserve:          Annotation(p, names.Reserve),
	}
	for _, c := range p.Spec.Containers {
		pod.EphemeralStorage += c.Resources.Requests.StorageEphemeral().Value()
	}
	for _, secret := range p.Spec.ImagePullSecrets {
		pod.PullSecrets = append(pod.PullSecrets, secret.Name)
	}
	if p.DeletionTimestamp != nil {
		pod.Terminating = true
		seconds := min(ptr.Deref(p.DeletionGracePeriodSeconds, 0), math.MaxInt32) // More could overflow a Duration.
		pod.GracePeriod = time.Duration(seconds) * time.Second
	}
	_, pod.Mirror = p.Annotations[corev1.MirrorPodAnnotationKey]
	for _, c := range containers(p) {
		takesRoot := slices.ContainsFunc(c.mounts, func(m corev1.VolumeMount) bool { return path.Clean(m.MountPath) == rootfs.StateDir })
		for _, m := range c.mounts {
			allowedByRuntime := pod.HostUsers || m.ReadOnly // see plan.Pod.Unsupported
			isSupported := propagates(m) && allowedByRuntime
			switch {
			case m.Name != volume:
				if !slices.Contains(pod.OtherMountPaths, m.MountPath) {
					pod.OtherMountPaths = append(pod.OtherMountPaths, m.MountPath)
				}
			case !c.ephemeral || isSupported:
				pod.VolumeMounts = append(pod.VolumeMounts, plan.VolumeMount{
					Container:       c.name,
					ContainerID:     c.id,
					Init:            c.init,
					Sidecar:         c.sidecar,
					Path:            m.MountPath,
					SubPath:         hasSubPath(m),
					ReadOnly:        m.ReadOnly,
					HostToContainer: propagates(m),
					TakesRoot:       takesRoot,
				})
			}
		}
	}
	return pod
}

// securityContext returns the IDs of the first regular container that mounts the volume. Its own settings
// override the Pod's.
func securityContext(spec corev1.PodSpec, volume string) plan.SecurityContext {
	pod := ptr.Deref(spec.SecurityContext.DeepCopy(), corev1.PodSecurityContext{})
	ids := plan.SecurityContext{RunAsUser: pod.RunAsUser, RunAsGroup: pod.RunAsGroup, FSGroup: pod.FSGroup, SupplementalGroups: pod.SupplementalGroups}
	for _, c := range spec.Containers {
		if slices.ContainsFunc(c.VolumeMounts, func(m corev1.VolumeMount) bool { return m.Name == volume }) {
			own := ptr.Deref(c.SecurityContext.DeepCopy(), corev1.SecurityContext{})
			ids.RunAsUser = cmp.Or(own.RunAsUser, ids.RunAsUser)
			ids.RunAsGroup = cmp.Or(own.RunAsGroup, ids.RunAsGroup)
			break
		}
	}
	return ids
}

// container holds the common fields of init, regular and ephemeral containers.
type container struct {
	name, id string
	init     bool
	sidecar  bool
	// ephemeral marks a debug container that was added to a running Pod. If it mounts the volume
	// in an unsupported way, Read ignores it: it sees no grants, but must not make the Pod
	// unsupported.
	ephemeral bool
	mounts    []corev1.VolumeMount
}

func containers(p *corev1.Pod) []container {
	var all []container
	ids := runningIDs(p.Status.InitContainerStatuses)
	for _, c := range p.Spec.InitContainers {
		sidecar := ptr.Deref(c.RestartPolicy, "") == corev1.ContainerRestartPolicyAlways
		all = append(all, container{name: c.Name, id: ids[c.Name], init: true, sidecar: sidecar, mounts: c.VolumeMounts})
	}
	ids = runningIDs(p.Status.ContainerStatuses)
	for _, c := range p.Spec.Containers {
		all = append(all, container{name: c.Name, id: ids[c.Name], mounts: c.VolumeMounts})
	}
	ids = runningIDs(p.Status.EphemeralContainerStatuses)
	for _, c := range p.Spec.EphemeralContainers {
		all = append(all, container{name: c.Name, id: ids[c.Name], ephemeral: true, mounts: c.VolumeMounts})
	}
	return all
}

// runningIDs maps the names of running containers to their IDs as they appear in cgroup paths:
// "containerd://<id>" without the scheme.
func runningIDs(statuses []corev1.ContainerStatus) map[string]string {
	ids := make(map[string]string, len(statuses))
	for _, s := range statuses {
		if s.State.Running == nil {
			continue
		}
		id := s.ContainerID
		if _, after, ok := strings.Cut(id, "://"); ok {
			id = after
		}
		ids[s.Name] = id
	}
	return ids
}

// propagates reports whether mounts that the node makes beneath a volume reach the container.
func propagates(m corev1.VolumeMount) bool {
	mode := ptr.Deref(m.MountPropagation, corev1.MountPropagationNone)
	return mode == corev1.MountPropagationHostToContainer || mode == corev1.MountPropagationBidirectional
}

func hasSubPath(m corev1.VolumeMount) bool { return m.SubPath != "" || m.SubPathExpr != "" }

// gatewayVolume returns the emptyDir with that name, or nil. The agent must not publish on a volume
// of any other type.
func gatewayVolume(p *corev1.Pod, name string) *plan.Volume {
	for _, v := range p.Spec.Volumes {
		if v.Name == name && v.EmptyDir != nil {
			_, hinted := p.Annotations[gVisorMountHint(name)]
			return &plan.Volume{
				Memory:       v.EmptyDir.Medium == corev1.StorageMediumMemory,
				KeptByGVisor: hinted && p.Annotations[grant.GVisorForceSharedAnnotation(name)] != "true",
			}
		}
	}
	return nil
}

// gVisorMountHint returns the key of the annotation with which GKE lets gVisor replace a volume.
func gVisorMountHint(volume string) string { return "dev.gvisor.spec.mount." + volume + ".type" }

// Annotation returns the value of a Pod's annotation, or nil if it is absent.
func Annotation(p *corev1.Pod, name string) *string {
	if v, ok := p.Annotations[name]; ok {
		return &v
	}
	return nil
}

// Strip returns only the fields that Read and ReadHolder use, for an informer's store. A full Pod is 5 to 20 kB,
// mostly managedFields, environment and probes, and environment values should not be in the agent's
// memory.
func Strip(p *corev1.Pod, names grant.Names, volume string) *corev1.Pod {
	s := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: p.Name, Namespace: p.Namespace, UID: p.UID, ResourceVersion: p.ResourceVersion,
			DeletionTimestamp: p.DeletionTimestamp, DeletionGracePeriodSeconds: p.DeletionGracePeriodSeconds,
			Annotations: make(map[string]string, 2),
		},
		Spec: corev1.PodSpec{
			NodeName: p.Spec.NodeName, RuntimeClassName: p.Spec.RuntimeClassName, HostUsers: p.Spec.HostUsers,
			ServiceAccountName: p.Spec.ServiceAccountName, ImagePullSecrets: p.Spec.ImagePullSecrets,
		},
		Status: StripStatus(p.Status),
	}
	for _, name := range []string{
		names.Mounts, names.Ready, names.Discards, names.SaveRequests, names.WorkspaceReports,
		names.HolderProblems, names.Reserve,
		corev1.MirrorPodAnnotationKey, gVisorMountHint(volume), grant.GVisorForceSharedAnnotation(volume),
	} {
		if v, ok := p.Annotations[name]; ok {
			s.Annotations[name] = v
		}
	}
	if v, ok := p.Labels[names.Label]; ok {
		s.Labels = map[string]string{names.Label: v}
	}
	for _, v := range p.Spec.Volumes {
		if v.Name == volume {
			s.Spec.Volumes = append(s.Spec.Volumes, v)
		}
	}
	if ids := securityContext(p.Spec, volume); !reflect.ValueOf(ids).IsZero() {
		s.Spec.SecurityContext = &corev1.PodSecurityContext{
			RunAsUser: ids.RunAsUser, RunAsGroup: ids.RunAsGroup, FSGroup: ids.FSGroup, SupplementalGroups: ids.SupplementalGroups,
		}
	}
	for _, c := range p.Spec.InitContainers {
		s.Spec.InitContainers = append(s.Spec.InitContainers, corev1.Container{Name: c.Name, RestartPolicy: c.RestartPolicy, VolumeMounts: c.VolumeMounts})
	}
	for _, c := range p.Spec.Containers {
		kept := corev1.Container{Name: c.Name, VolumeMounts: c.VolumeMounts}
		if size, ok := c.Resources.Requests[corev1.ResourceEphemeralStorage]; ok {
			kept.Resources.Requests = corev1.ResourceList{corev1.ResourceEphemeralStorage: size}
		}
		s.Spec.Containers = append(s.Spec.Containers, kept)
	}
	for _, c := range p.Spec.EphemeralContainers {
		s.Spec.EphemeralContainers = append(s.Spec.EphemeralContainers, corev1.EphemeralContainer{
			EphemeralContainerCommon: corev1.EphemeralContainerCommon{Name: c.Name, VolumeMounts: c.VolumeMounts},
		})
	}
	if IsHolder(p) {
		keepHolder(s, p)
	}
	return s
}

func stripStatuses(statuses []corev1.ContainerStatus) []corev1.ContainerStatus {
	var out []corev1.ContainerStatus
	for _, s := range statuses {
		if s.State.Running != nil {
			out = append(out, corev1.ContainerStatus{
				Name: s.Name, ContainerID: s.ContainerID,
				State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}},
			})
		}
	}
	return out
}
