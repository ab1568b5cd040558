package simnode

import (
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
)

// DefaultPolicy returns the policy of an unconfigured node, which enables the kinds on the shared volume.
func DefaultPolicy(node string) plan.Policy {
	pol := plan.Policy{
		Node: node, MaxPerPod: 32, MaxPerNode: 512,
		VolumeName: grant.DefaultVolumeName, SandboxedRuntimes: grant.DefaultSandboxedRuntimes(),
		Owner: grant.Owner{UID: 1000, GID: 100}, EnabledKinds: make(map[grant.Kind]bool),
	}
	for _, k := range grant.Kinds() {
		pol.EnabledKinds[k.Kind] = k.OnSharedVolume()
	}
	return pol
}
