package telemetry

// HoldersMetric describes the controller's gauge of holder Pods.
func HoldersMetric() Info {
	return Info{
		"node_mounts_holders", gauge,
		"Number of holder Pods, by kind and by state: `starting`, `failing`, `used`, `idle` or `ending`. Absent until the first holder.",
		[]string{"kind", "state"},
	}
}
