package client

import (
	"fmt"
	"strings"
)

// Reason identifies a rule of [CheckTemplate]. Reasons are stable: new ones may be added, but none
// is renamed.
type Reason string

// The reasons, in the order of Reasons.
const (
	ReasonLabel             Reason = "LabelMissing"
	ReasonStatusInTemplate  Reason = "StatusInTemplate"
	ReasonGrantInvalid      Reason = "GrantInvalid"
	ReasonMirror            Reason = "MirrorPod"
	ReasonUserNamespace     Reason = "UserNamespace"
	ReasonSandboxedRuntime  Reason = "SandboxedRuntime"
	ReasonSELinux           Reason = "SELinuxOptions"
	ReasonHostNamespace     Reason = "HostNamespace"
	ReasonSharedProcesses   Reason = "SharedProcesses"
	ReasonEphemeral         Reason = "EphemeralContainer"
	ReasonDuplicateName     Reason = "DuplicateName"
	ReasonVolumeMissing     Reason = "VolumeMissing"
	ReasonVolumeOnDisk      Reason = "VolumeOnDisk"
	ReasonVolumeSize        Reason = "VolumeSize"
	ReasonNotMounted        Reason = "NotMounted"
	ReasonUnknownVolume     Reason = "UnknownVolume"
	ReasonNoPropagation     Reason = "NoPropagation"
	ReasonSubPath           Reason = "SubPath"
	ReasonMountPath         Reason = "MountPath"
	ReasonOverlap           Reason = "OverlappingMounts"
	ReasonTokenAutomounted  Reason = "TokenAutomounted"
	ReasonTokenInReach      Reason = "TokenInReach"
	ReasonAnnotationInReach Reason = "AnnotationInReach"
	ReasonPrivileged        Reason = "Privileged"
	ReasonCapability        Reason = "Capability"
	ReasonSeccomp           Reason = "SeccompMissing"
	ReasonHostPath          Reason = "HostPath"
	ReasonMetadataOpen      Reason = "MetadataOpen"
)

// ReasonInfo explains a Reason to users.
type ReasonInfo struct {
	Reason Reason
	Why    string // the consequence, as a clause that can follow "because"
	Fix    string // the remedy, as one clause
}

// Reasons returns a description of every Reason. The caller owns the returned slice.
func Reasons() []ReasonInfo {
	return append(podReasons(), containerReasons()...)
}

func podReasons() []ReasonInfo {
	return []ReasonInfo{
		{
			ReasonLabel, "the label marks the Pods that can receive mounts",
			`set the label to "true"`,
		},
		{
			ReasonStatusInTemplate, "a status that predates a grant could be mistaken for that grant's status",
			"remove the annotation: the agent writes it",
		},
		{
			ReasonGrantInvalid, "the agent would refuse it in every Pod of the template",
			"write it with grant.Encode, or grant when a Pod is assigned",
		},
		{
			ReasonMirror, "changes to a mirror Pod do not reach the static Pod that runs",
			"create the Pod through the API",
		},
		{
			ReasonUserNamespace, "granted files would have the wrong owners in it",
			"remove hostUsers: false",
		},
		{
			ReasonSandboxedRuntime, "the Pod is a virtual machine, where mounts cannot be revoked",
			"use runc or gVisor",
		},
		{
			ReasonSELinux, "the container runtime would relabel the granted directories whenever a container starts",
			"remove seLinuxOptions",
		},
		{
			ReasonHostNamespace, "user code would have access to the node's processes, sockets or memory, and a container's network changes would affect the node",
			"remove it",
		},
		{
			ReasonSharedProcesses, "user code could reach the companion's token and environment through /proc",
			"remove shareProcessNamespace",
		},
		{
			ReasonEphemeral, "a container added to a running Pod has not been checked, and may share the processes of another",
			"use a Pod without debug containers",
		},
		{
			ReasonDuplicateName, "the API server rejects duplicate names, and one could be mistaken for the other",
			"choose another name",
		},
		{
			ReasonVolumeMissing, "grants are mounted into this volume",
			"add the volume as an emptyDir",
		},
		{
			ReasonVolumeOnDisk, "kubelet deletes a disk-backed volume recursively, which would delete the user's files if an unmount had failed",
			"set emptyDir.medium to Memory",
		},
		{
			ReasonVolumeSize, "the volume holds only mount points, and without a small limit it can be used to fill the node's memory",
			"set emptyDir.sizeLimit to 1Mi",
		},
		{
			ReasonNotMounted, "no container would see the granted mounts",
			"mount it in the runtime container with mountPropagation: HostToContainer",
		},
	}
}

func containerReasons() []ReasonInfo {
	return []ReasonInfo{
		{
			ReasonUnknownVolume, "the API server rejects the Pod",
			"add the volume, or remove the mount",
		},
		{
			ReasonNoPropagation, "mounts added after the container has started would not be visible in it",
			"set mountPropagation to HostToContainer",
		},
		{
			ReasonSubPath, "a sub-path is resolved when the container starts, and no later mount reaches it",
			"mount the whole volume",
		},
		{
			ReasonMountPath, "it would hide files of the image or the runtime, or be hidden by them, and the container would not start",
			"mount it at a dedicated path, such as /mnt/datalayer",
		},
		{
			ReasonOverlap, "one volume would hide the other, and removing a directory between them would remove the mount",
			"mount the other volume elsewhere",
		},
		{
			ReasonTokenAutomounted, "kubelet puts the service account's token into every container, and a token that can patch the Pod can grant any directory",
			"set automountServiceAccountToken to false in the Pod's spec",
		},
		{
			ReasonTokenInReach, "user code could use it to patch the Pod and grant itself any directory",
			"mount the credential only in the companion",
		},
		{
			ReasonAnnotationInReach, "the grant contains paths on the claim and Secret names that the sandbox should not see",
			"project only the annotations that the container needs",
		},
		{
			ReasonPrivileged, "a privileged container can make a read-only grant writable and reach every disk of the node",
			"remove privileged; only the init container that blocks the metadata service may have it",
		},
		{
			ReasonCapability, "the container could bypass the limits of a grant or the Pod's other protections",
			"remove it from capabilities.add",
		},
		{
			ReasonSeccomp, "without a filter user code can create its own namespaces, in which a revoked mount survives",
			"set seccompProfile.type to RuntimeDefault, for the Pod or the container",
		},
		{
			ReasonHostPath, "a host directory is not covered by any grant, and may expose the mounts of all Pods",
			"remove the hostPath volume from the container",
		},
		{
			ReasonMetadataOpen, "user code that runs before the metadata service is blocked can get the node's credentials from it",
			"make the blocking init container the first one",
		},
	}
}

// Problem is one violation of a rule.
type Problem struct {
	// Field is the path of the offending field, such as
	// "spec.containers[0].securityContext.privileged".
	Field  string
	Reason Reason
	// Message describes the setting and why it is rejected, in one sentence.
	Message string
	// Fix describes the remedy.
	Fix string
}

// String formats the problem as one line.
func (p Problem) String() string { return fmt.Sprintf("%s: %s: %s", p.Field, p.Message, p.Fix) }

// TemplateError lists every problem of a Pod or a template, in field order.
type TemplateError struct {
	Problems []Problem
}

// Error returns one line per problem.
func (e *TemplateError) Error() string {
	lines := make([]string, 0, len(e.Problems)+1)
	lines = append(lines, "the Pod cannot safely receive mounts:")
	for _, p := range e.Problems {
		lines = append(lines, "  "+p.String())
	}
	return strings.Join(lines, "\n")
}
