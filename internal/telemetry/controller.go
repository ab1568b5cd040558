package telemetry

// ControllerMetrics describes the metrics of both controllers.
func ControllerMetrics() []Info {
	return []Info{HoldersMetric(), WorkspacesMetric(), RetainedMetric(), CacheStaleMetric(), UndecodableMetric(), RevocationFailingMetric()}
}

// HoldersMetric describes the controller's gauge of holder Pods.
func HoldersMetric() Info {
	return Info{
		"node_mounts_holders", gauge,
		"Number of holder Pods, by kind and by state: `starting`, `failing`, `used`, `idle` or `ending`. Absent until the first holder.",
		[]string{"kind", "state"},
	}
}

// WorkspacesMetric describes the workspace controller's gauge of Workspaces.
func WorkspacesMetric() Info {
	return Info{
		"node_mounts_workspaces", gauge,
		"Number of Workspaces, by the type and the reason of each of their conditions. `ChangesLost` counts for an hour. Only the leader reports it.",
		[]string{"condition", "reason"},
	}
}

// RetainedMetric describes the workspace controller's gauge of RetainedData.
func RetainedMetric() Info {
	return Info{
		"node_mounts_retained_directories", gauge,
		"Number of workspaces and snapshots that are stored without an object, by the reason of their RetainedData. `NamespaceGone` and `OtherNamespace` wait for an administrator. Only the leader reports it.",
		[]string{"reason"},
	}
}

// CacheStaleMetric describes both controllers' gauge of failing watches.
func CacheStaleMetric() Info {
	return Info{
		"node_mounts_cache_stale_seconds", gauge,
		"Seconds for which the leader's watch of a resource has failed, in the namespace where it has failed longest. 0 while all work.",
		[]string{"resource"},
	}
}

// UndecodableMetric describes both controllers' gauge of objects that they cannot decode.
func UndecodableMetric() Info {
	return Info{
		"node_mounts_undecodable_objects", gauge,
		"Number of objects that the leader cannot decode, by resource. They grant nothing; `node-mounts verify` names them.",
		[]string{"resource"},
	}
}

// RevocationFailingMetric describes the controller's gauge of revocations that the API server refuses.
func RevocationFailingMetric() Info {
	return Info{
		"node_mounts_revocation_failing_seconds", gauge,
		"Seconds for which the leader has failed to remove a revoked mount from a Pod's grant, for the Pod where it has failed longest. 0 if there is none.",
		nil,
	}
}
