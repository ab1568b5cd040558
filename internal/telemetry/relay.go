package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
)

const (
	relayPrefix = "datalayer_mount_relay_"

	relayBridges     = relayPrefix + "bridges"
	relayConnections = relayPrefix + "connections"
	relayBytesTotal  = relayPrefix + "bytes_total"
	relayRefused     = relayPrefix + "refused_total"
)

// RelayMetrics is the table of the relay's own metrics.
func RelayMetrics() []Info {
	return []Info{
		{relayBridges, gauge, "Bridges that count now, whether somebody is connected or not.", nil},
		{relayConnections, gauge, "Connections now, by role: `client` shares a folder, `mount` mounts it.", []string{"role"}},
		{relayBytesTotal, counter, "Bytes passed from one end to the other.", nil},
		{relayRefused, counter, "Connections and requests refused, by reason: `token` is none or a wrong one, `ended` a bridge that was revoked or has expired, `person` the limit of one person or bridge, `full` a limit of the whole relay.", []string{"reason"}},
	}
}

// RefusalReason is why a relay refuses somebody.
type RefusalReason string

// The refusals.
const (
	RefusedToken  RefusalReason = "token"
	RefusedEnded  RefusalReason = "ended"
	RefusedPerson RefusalReason = "person"
	RefusedFull   RefusalReason = "full"
)

// Relay counts what a relay does. Its methods may be called from any goroutine.
type Relay struct {
	registry    *prometheus.Registry
	bytes       prometheus.Counter
	connections *prometheus.GaugeVec
	refused     *prometheus.CounterVec
}

// NewRelay makes a Relay with a registry of its own. bridges is asked at each scrape.
func NewRelay(bridges func() int) *Relay {
	help := make(map[string]Info)
	for _, i := range RelayMetrics() {
		help[i.Name] = i
	}
	r := &Relay{
		registry:    prometheus.NewRegistry(),
		bytes:       prometheus.NewCounter(prometheus.CounterOpts{Name: relayBytesTotal, Help: help[relayBytesTotal].Help}),
		connections: prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: relayConnections, Help: help[relayConnections].Help}, help[relayConnections].Labels),
		refused:     prometheus.NewCounterVec(prometheus.CounterOpts{Name: relayRefused, Help: help[relayRefused].Help}, help[relayRefused].Labels),
	}
	for _, role := range []string{"client", "mount"} {
		r.connections.WithLabelValues(role)
	}
	for _, reason := range []RefusalReason{RefusedToken, RefusedEnded, RefusedPerson, RefusedFull} {
		r.refused.WithLabelValues(string(reason))
	}
	r.registry.MustRegister(r.bytes, r.connections, r.refused,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: relayBridges, Help: help[relayBridges].Help}, func() float64 { return float64(bridges()) }),
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// Gatherer gives the metrics to a handler.
func (r *Relay) Gatherer() prometheus.Gatherer { return r.registry }

// Connected counts a connection, whose role is client or mount.
func (r *Relay) Connected(role string) { r.connections.WithLabelValues(role).Inc() }

// Disconnected counts it no more.
func (r *Relay) Disconnected(role string) { r.connections.WithLabelValues(role).Dec() }

// Forwarded counts bytes that one end has said to the other.
func (r *Relay) Forwarded(bytes int) { r.bytes.Add(float64(bytes)) }

// Refused counts somebody who was refused.
func (r *Relay) Refused(reason RefusalReason) { r.refused.WithLabelValues(string(reason)).Inc() }
