package telemetry

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
)

// CountPanics sets the source of the number of panics in filesystem processes. It is called at each
// scrape. Without a source the number is 0.
func (r *Recorder) CountPanics(read func() (uint64, error)) { r.panics.read.Store(&read) }

// remoteCounter exports a counter of another process. It emits no sample while that process is
// unreachable, because Prometheus would read a 0 as a reset and the next sample as an increase.
type remoteCounter struct {
	desc *prometheus.Desc
	read atomic.Pointer[func() (uint64, error)]
}

// Describe implements [prometheus.Collector].
func (c *remoteCounter) Describe(to chan<- *prometheus.Desc) { to <- c.desc }

// Collect implements [prometheus.Collector].
func (c *remoteCounter) Collect(to chan<- prometheus.Metric) {
	var n uint64
	if read := c.read.Load(); read != nil {
		var err error
		if n, err = (*read)(); err != nil {
			return
		}
	}
	to <- prometheus.MustNewConstMetric(c.desc, prometheus.CounterValue, float64(n))
}
