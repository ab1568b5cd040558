package telemetry

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// SetClaims replaces the capacity metrics.
func (r *Recorder) SetClaims(claims []nodeview.Claim) { r.capacity.claims.Store(&claims) }

// capacityCollector exports the capacity of the claims. It emits no sample for an unknown value,
// because 0 would mean that the claim is full.
type capacityCollector struct {
	size, freeBytes, inodes, freeInodes *prometheus.Desc
	claims                              atomic.Pointer[[]nodeview.Claim]
}

func newCapacityCollector(info map[string]Info) *capacityCollector {
	desc := func(name string) *prometheus.Desc {
		return prometheus.NewDesc(name, info[name].Help, info[name].Labels, nil)
	}
	c := &capacityCollector{size: desc(claimSize), freeBytes: desc(claimFreeBytes), inodes: desc(claimInodes), freeInodes: desc(claimFreeInodes)}
	c.claims.Store(new([]nodeview.Claim))
	return c
}

// Describe implements [prometheus.Collector].
func (c *capacityCollector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.size, c.freeBytes, c.inodes, c.freeInodes} {
		to <- d
	}
}

// Collect implements [prometheus.Collector].
func (c *capacityCollector) Collect(to chan<- prometheus.Metric) {
	for _, claim := range *c.claims.Load() {
		emit := func(total, free *prometheus.Desc, v nodeview.Capacity) {
			if v.Total > 0 {
				to <- prometheus.MustNewConstMetric(total, prometheus.GaugeValue, float64(v.Total), claim.DisplayName())
				to <- prometheus.MustNewConstMetric(free, prometheus.GaugeValue, float64(v.Free), claim.DisplayName())
			}
		}
		emit(c.size, c.freeBytes, claim.Bytes)
		emit(c.inodes, c.freeInodes, claim.Inodes)
	}
}
