package snapshots

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// collectMetrics counts the workspaces in the cache by their conditions.
func (r *shared) collectMetrics(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	var all v1alpha1.WorkspaceList
	_ = r.cache.List(ctx, &all, client.UnsafeDisableDeepCopy) // there are none until the cache has synced
	info := telemetry.WorkspacesMetric()
	gauge := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: info.Name, Help: info.Help}, info.Labels)
	for i := range all.Items {
		for _, c := range all.Items[i].Status.Conditions {
			// That condition stays until its user acts, and the alert on it should not.
			isOldLoss := c.Type == v1alpha1.ConditionChangesLost && r.clock.Since(c.LastTransitionTime.Time) >= time.Hour
			if !isOldLoss {
				gauge.WithLabelValues(c.Type, c.Reason).Inc()
			}
		}
	}
	gauge.Collect(out)
}
