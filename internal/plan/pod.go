package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
)

// Pod holds the fields of a Kubernetes Pod that the agent uses.
type Pod struct {
	UID, Namespace, Name string
	ResourceVersion      string
	Node                 string // spec.nodeName
	Pooled               bool   // has the gateway's label
	Finished             bool   // phase Succeeded or Failed
	// Terminating is true if the Pod has a deletion timestamp, and GracePeriod is its
	// metadata.deletionGracePeriodSeconds. The timestamp itself is omitted because it comes from
	// the API server's clock, which may differ from the node's.
	Terminating bool
	GracePeriod time.Duration
	// Disrupted is true if the Pod has the condition DisruptionTarget. In a graceful node shutdown or an eviction by
	// kubelet, it gets no deletion timestamp.
	Disrupted bool
	// Grant and Ready are the values of the grant and ready annotations, or nil if absent.
	Grant, Ready *string
	// SaveRequests and WorkspaceReports are the values of those annotations, or nil if absent.
	SaveRequests, WorkspaceReports *string
	// Discards and HolderProblems are the values of those annotations, or nil if absent.
	Discards, HolderProblems *string
	// Reserve is the value of the annotation that reserves node disk space for the Pod's copies, or nil if absent.
	Reserve *string
	// EphemeralStorage is the sum of the containers' requests for it, in bytes.
	EphemeralStorage int64
	// ServiceAccount and PullSecrets are spec.serviceAccountName and the names in spec.imagePullSecrets.
	ServiceAccount string
	PullSecrets    []string
	// Containers identifies the running containers, in the format of grant.Status.Containers.
	Containers []string

	Volume          *Volume       // the gateway volume, or nil if the Pod has none
	VolumeMounts    []VolumeMount // every volumeMount of the gateway volume, in every container
	OtherMountPaths []string      // mount paths of the containers' other volumes
	SecurityContext SecurityContext
	RuntimeClass    string
	HostUsers       bool // false: the Pod has a user namespace of its own
	Mirror          bool // the mirror of a static Pod
}

// Volume is the gateway volume as the Pod's spec declares it.
type Volume struct {
	// Memory is true for an emptyDir with medium Memory. kubelet deletes any other emptyDir
	// recursively when the Pod is deleted, including the contents of anything mounted in it.
	Memory bool
	// KeptByGVisor is true if the Pod's annotations make gVisor replace the volume with a filesystem of
	// its own. It stores that in the volume, so no container could start on the read-only tree.
	KeptByGVisor bool
}

// VolumeMount is one container's mount of the gateway volume.
type VolumeMount struct {
	Container string
	// ContainerID is the ID of the running container without the runtime's scheme, or "" if the
	// container is not running. It changes when the container restarts.
	ContainerID     string
	Init            bool // an init container or a sidecar
	Sidecar         bool // an init container that keeps running
	Path            string
	SubPath         bool
	ReadOnly        bool
	HostToContainer bool // mountPropagation HostToContainer or Bidirectional
	TakesRoot       bool // the container mounts a volume at rootfs.StateDir
}

// RunsOnce reports whether the container exits before the Pod's application starts.
func (m VolumeMount) RunsOnce() bool { return m.Init && !m.Sidecar }

// Unsupported returns the reason why the Pod cannot receive mounts, as a sentence for the Pod's
// author, or "" if it can. It checks only the spec; the agent checks the node's side when it opens
// the volume.
func (p Pod) Unsupported(pol Policy) string {
	switch {
	case p.Mirror:
		return "a static Pod's mirror cannot receive mounts: the node's agent does not own its volumes"
	case p.Volume == nil:
		return fmt.Sprintf("the Pod has no emptyDir volume named %q: docs/getting-started/first-mount.md explains how to create a Pod with it", pol.VolumeName)
	case !p.Volume.Memory:
		return fmt.Sprintf("the volume %q is not memory-backed (emptyDir.medium: Memory): kubelet would delete the mounted files along with the Pod", pol.VolumeName)
	case p.Volume.KeptByGVisor:
		return fmt.Sprintf("gVisor does not share the volume with the node: create the Pod with the annotation %s: \"true\"", grant.GVisorForceSharedAnnotation(pol.VolumeName))
	case !p.HostUsers && slices.ContainsFunc(p.VolumeMounts, func(m VolumeMount) bool { return !m.ReadOnly }):
		return fmt.Sprintf("with hostUsers: false, runc can start a container only if it mounts the volume %q with readOnly: true, which leaves grants writable", pol.VolumeName)
	case slices.ContainsFunc(pol.SandboxedRuntimes, func(s string) bool { return s != "" && strings.HasPrefix(p.RuntimeClass, s) }):
		return fmt.Sprintf("the runtime class %q makes the Pod a virtual machine, where mounts cannot be revoked", p.RuntimeClass)
	}
	return unsupportedVolumeMounts(p.VolumeMounts, pol.VolumeName)
}

func unsupportedVolumeMounts(mounts []VolumeMount, volume string) string {
	for _, m := range mounts {
		if m.SubPath {
			return fmt.Sprintf("container %q mounts the volume %q with a subPath, which no later mount reaches", m.Container, volume)
		}
		if !m.HostToContainer {
			return fmt.Sprintf("container %q mounts the volume %q without mountPropagation: HostToContainer, so no later mount reaches it", m.Container, volume)
		}
	}
	inRegularContainer := slices.ContainsFunc(mounts, func(m VolumeMount) bool { return !m.Init })
	if !inRegularContainer {
		return fmt.Sprintf("no container mounts the volume %q with mountPropagation: HostToContainer", volume)
	}
	return ""
}

// Ref identifies a Pod. Namespace and Name are empty if the agent found only the Pod's tree.
type Ref struct {
	UID, Namespace, Name string
}

// Ref returns the Pod's reference.
func (p Pod) Ref() Ref { return Ref{UID: p.UID, Namespace: p.Namespace, Name: p.Name} }
