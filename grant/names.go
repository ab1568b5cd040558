package grant

import "strings"

const (
	// WholeSet is the key under which a refusal of the whole set is reported.
	WholeSet = "*"

	// MaxEntries is the maximum number of entries in a set. A larger set is refused as a whole,
	// with CodeTooManyMounts.
	MaxEntries = 1000

	// MaxBridges is the maximum number of bridges in a set, because each may fill its own sandbox-only
	// directories on the node's disk. A set with more is refused as a whole, with CodeTooManyMounts.
	MaxBridges = 8

	// MaxAnnotationBytes is the maximum size of an annotation. It equals the Kubernetes limit for
	// all annotations of an object together.
	MaxAnnotationBytes = 256 << 10

	// DefaultPrefix is the default prefix of the annotation and label keys.
	DefaultPrefix = "runtime-pools.datalayer.io"

	// DefaultVolumeName is the default name of the gateway volume in a Pod.
	DefaultVolumeName = "node-mount-gateway"

	// DefaultMountPath is the default path at which containers mount the gateway volume.
	DefaultMountPath = "/mnt/datalayer"
)

// DefaultSandboxedRuntimes returns the name prefixes of the runtime classes that run Pods in
// virtual machines. An unmount on the node does not revoke their access.
func DefaultSandboxedRuntimes() []string { return []string{"kata"} }

// GVisorForceSharedAnnotation returns the key of the annotation that, set to "true", makes gVisor
// use the emptyDir's directory on the node. Without it, gVisor on some platforms (GKE) substitutes an
// internal filesystem.
func GVisorForceSharedAnnotation(volume string) string {
	return "dev.gvisor.empty-dir." + volume + ".force-shared"
}

// Names holds the annotation and label keys of a deployment.
type Names struct {
	Mounts string // the grant annotation, written by clients and the controller
	Ready  string // the ready annotation, written by the agent
	Label  string // the label of Pods that have the gateway volume

	Discards  string // the annotation with Discards, written by clients and the controller
	Snapshots string // the annotation with the snapshots that the Pod's copies started from; only the controller uses it
	Charges   string // the annotation with the node disk that each user has in the Pod; only the controller uses it

	SaveRequests     string // the annotation with SaveRequests, written by the controller
	WorkspaceReports string // the annotation with WorkspaceReports, written by the agent

	HolderProblems string // the annotation with the reasons why volumes and images have no holder, written by the controller

	Reserve string // the annotation of a Pod's template with the node disk space to reserve, in the format of ParseSize
}

// NamesFor returns the keys for a prefix such as "example.org". A trailing slash is ignored, and an
// empty prefix means DefaultPrefix.
func NamesFor(prefix string) Names {
	prefix = strings.TrimRight(prefix, "/")
	if prefix == "" {
		prefix = DefaultPrefix
	}
	base := prefix + "/node-mount-gateway"
	return Names{
		Mounts: base + "-mounts", Ready: base + "-ready", Label: base, Discards: base + "-discards", Snapshots: base + "-snapshots",
		SaveRequests: base + "-save-requests", WorkspaceReports: base + "-workspace-reports",
		HolderProblems: base + "-holder-problems", Reserve: base + "-reserve", Charges: base + "-charges",
	}
}
