package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// ExportCopyOnWrite adds the gauges of the node's budget. usage is called at each scrape; while it returns
// nil, they are absent.
func (r *Recorder) ExportCopyOnWrite(usage func() *nodeview.CopyOnWrite) {
	descs := map[string]*prometheus.Desc{}
	for _, i := range Metrics() {
		descs[i.Name] = prometheus.NewDesc(i.Name, i.Help, nil, nil)
	}
	r.registry.MustRegister(prometheus.CollectorFunc(func(to chan<- prometheus.Metric) {
		if u := usage(); u != nil {
			to <- prometheus.MustNewConstMetric(descs[cowBudget], prometheus.GaugeValue, float64(u.Budget))
			to <- prometheus.MustNewConstMetric(descs[cowUsed], prometheus.GaugeValue, float64(u.Used))
		}
	}))
}
