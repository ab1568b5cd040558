package telemetry

// HoldersMetric describes the controller's gauge of holder Pods.
func HoldersMetric() Info {
	return Info{
		"node_mounts_holders", gauge,
		"Number of holder Pods, by kind and by state: `starting`, `failing`, `used`, `idle` or `ending`. Absent until the first holder.",
		[]string{"kind", "state"},
	}
}

// WorkspacesMetric describes the snapshot controller's gauge of Workspaces.
func WorkspacesMetric() Info {
	return Info{
		"node_mounts_workspaces", gauge,
		"Number of Workspaces, by the type and the reason of each of their conditions. `ChangesLost` counts for an hour. Every replica reports all.",
		[]string{"condition", "reason"},
	}
}
