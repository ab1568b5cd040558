package plan

import "github.com/datalayer/node-mounts/grant"

// Policy is the node's configuration as far as plans depend on it.
type Policy struct {
	Node string
	// MaxPerPod and MaxPerNode cap how many mounts may stand.
	MaxPerPod, MaxPerNode int
	// VolumeName is the name of the gateway volume in a Pod.
	VolumeName string
	// SandboxedRuntimes are prefixes of runtime class names whose Pods are virtual
	// machines (Kata).
	SandboxedRuntimes []string
	// SELinux: the node has it on. Whether the container runtime relabels there, a
	// container tells.
	SELinux bool
	// Credentials: the agent may read the Secrets that grants name.
	Credentials bool
	// ReleaseNamespace is the namespace of the agents' release, "" where `node-mounts install`
	// finds it by itself.
	ReleaseNamespace string
	// EnabledKinds are the kinds this agent can deliver.
	EnabledKinds map[grant.Kind]bool
}
