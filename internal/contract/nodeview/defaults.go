package nodeview

// Default settings of the agent. The CLI falls back to them when it cannot query an agent.
const (
	// DefaultNamespace is the namespace whose Pods are served.
	DefaultNamespace = "datalayer-runtimes"
	// DefaultReleaseNamespace is the namespace in which the agents run.
	DefaultReleaseNamespace = "node-mounts-system"
	// DefaultRoot is the agent's state directory on the node.
	DefaultRoot = "/var/lib/datalayer/node-mount-gateway"
	// DefaultSharedRoot is the path at which the agent mounts the shared volume.
	DefaultSharedRoot = "/mnt/shared-fs"
)
