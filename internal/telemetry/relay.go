package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

const (
	relayPrefix = "datalayer_mount_relay_"

	relayBridges     = relayPrefix + "bridges"
	relayConnections = relayPrefix + "connections"
	relayBytesTotal  = relayPrefix + "bytes_total"
	relayRefused     = relayPrefix + "refused_total"
)

// RelayMetrics returns the relay's metrics.
func RelayMetrics() []Info {
	return []Info{
		{relayBridges, gauge, "Number of bridges that are neither revoked nor expired, connected or not.", nil},
		{relayConnections, gauge, "Number of open connections, by role: `client` shares a folder, `mount` mounts it.", []string{"role"}},
		{relayBytesTotal, counter, "Total bytes forwarded between the ends of bridges.", nil},
		{relayRefused, counter, "Total number of refused connections and requests, by reason: `token` (missing or invalid token), `ended` (revoked or expired bridge), `person` (per-user or per-bridge limit), `full` (relay-wide limit).", []string{"reason"}},
	}
}

// RefusalReason is the reason label of a refused connection or request.
type RefusalReason string

// The refusal reasons. [RelayMetrics] describes them.
const (
	RefusedToken  RefusalReason = "token"
	RefusedEnded  RefusalReason = "ended"
	RefusedPerson RefusalReason = "person"
	RefusedFull   RefusalReason = "full"
)

// Relay records the relay's metrics. It is safe for concurrent use.
type Relay struct {
	registry
	bytes       prometheus.Counter
	connections *prometheus.GaugeVec
	refused     *prometheus.CounterVec
}

// NewRelay returns a Relay with its own registry. bridges is called at each scrape.
func NewRelay(bridges func() int) *Relay {
	m := newRegistry(RelayMetrics())
	r := &Relay{
		registry:    m,
		bytes:       m.counter(relayBytesTotal).WithLabelValues(),
		connections: m.gauge(relayConnections),
		refused:     m.counter(relayRefused),
	}
	// The series start at 0, so that rate() sees the first increment.
	for _, role := range []string{"client", "mount"} {
		r.connections.WithLabelValues(role)
	}
	for _, reason := range []RefusalReason{RefusedToken, RefusedEnded, RefusedPerson, RefusedFull} {
		r.refused.WithLabelValues(string(reason))
	}
	promauto.With(m.all).NewGaugeFunc(prometheus.GaugeOpts{Name: relayBridges, Help: m.table[relayBridges].Help}, func() float64 { return float64(bridges()) })
	return r
}

// Connected counts a new connection. role is "client" or "mount".
func (r *Relay) Connected(role string) { r.connections.WithLabelValues(role).Inc() }

// Disconnected undoes Connected.
func (r *Relay) Disconnected(role string) { r.connections.WithLabelValues(role).Dec() }

// Forwarded counts bytes forwarded from one end of a bridge to the other.
func (r *Relay) Forwarded(bytes int) { r.bytes.Add(float64(bytes)) }

// Refused counts a refused connection or request.
func (r *Relay) Refused(reason RefusalReason) { r.refused.WithLabelValues(string(reason)).Inc() }
