package telemetry

import (
	"math"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/datalayer/node-mounts/grant"
)

// Metric names are API: alerts depend on them.
const (
	prefix = "datalayer_mount_gateway_"

	leakedTotal   = prefix + "leaked_total"
	leaked        = prefix + "leaked"
	held          = prefix + "held"
	failedTotal   = prefix + "failed_total"
	mounts        = prefix + "mounts"
	mountsByKind  = prefix + "mounts_by_kind"
	pods          = prefix + "pods"
	grantedTotal  = prefix + "granted_total"
	revokedTotal  = prefix + "revoked_total"
	releasedTotal = prefix + "released_total"
	grantDuration = prefix + "grant_duration_seconds"
	readySeconds  = prefix + "ready_seconds"
	panicsTotal   = prefix + "filesystem_panics_total"
	buildInfo     = prefix + "build_info"

	claimSize       = prefix + "claim_size_bytes"
	claimFreeBytes  = prefix + "claim_free_bytes"
	claimInodes     = prefix + "claim_inodes"
	claimFreeInodes = prefix + "claim_free_inodes"

	cowBudget = prefix + "cow_budget_bytes"
	cowUsed   = prefix + "cow_used_bytes"

	bridges      = "datalayer_local_csi_bridges"
	disconnected = "datalayer_local_csi_disconnected"
)

// Metric types, as named by the exposition format.
const (
	counter   = "counter"
	gauge     = "gauge"
	histogram = "histogram"
)

// Info describes one metric. The standard go_* and process_* metrics are served too, but have no
// Info.
type Info struct {
	Name, Type, Help string
	// Labels are the label names. Their values come from fixed tables or the configuration, and never
	// contain a UID, a path or a URL.
	Labels []string
}

// Metrics returns the agent's metrics.
func Metrics() []Info {
	return []Info{
		{leakedTotal, counter, "Total number of mounts that failed to unmount. Each keeps its Pod in Terminating.", nil},
		{leaked, gauge, "Number of mounts that currently cannot be unmounted.", nil},
		{held, gauge, "Number of revoked mounts that a process may still be using. They are unmounted and do not keep a Pod in Terminating.", nil},
		{failedTotal, counter, "Total number of grants reported as failed, by code. Each is a sandbox running without a requested mount.", []string{"code"}},
		{mounts, gauge, "Number of mounted grants.", nil},
		{mountsByKind, gauge, "Number of mounted grants, by kind.", []string{"kind"}},
		{pods, gauge, "Number of Pods that have a tree on this node.", nil},
		{grantedTotal, counter, "Total number of grants mounted.", nil},
		{revokedTotal, counter, "Total number of grants revoked.", nil},
		{releasedTotal, counter, "Total number of Pods released.", nil},
		{grantDuration, histogram, "Time to mount one grant, by kind.", []string{"kind"}},
		{readySeconds, histogram, "Time from when the agent first sees a new grant annotation until it reports all its mounts ready. Each annotation counts once; remounts after a failure do not count.", nil},
		{panicsTotal, counter, "Total number of panics in the FUSE processes of buckets and bridges since the supervisor started. Each is a bug that failed a request with EIO or crashed a process; the supervisor's log has the stack. Absent while the supervisor is unreachable.", nil},
		{claimSize, gauge, "Size of a claim's filesystem. The first claim is called default. Updated every 30 seconds, and absent while the claim does not respond.", []string{"claim"}},
		{claimFreeBytes, gauge, "Bytes that users can still write to a claim.", []string{"claim"}},
		{claimInodes, gauge, "Number of inodes of a claim's filesystem. Absent if the filesystem reports none.", []string{"claim"}},
		{claimFreeInodes, gauge, "Number of free inodes of a claim's filesystem. Absent if the filesystem reports none.", []string{"claim"}},
		{cowBudget, gauge, "Disk space that the node's copy-on-write mounts may reserve: what they have, and what the disk can still give. Absent if that mode is not enabled.", nil},
		{cowUsed, gauge, "Part of that budget that is reserved: the mounts' sizes, and the unpacked snapshots that they use.", nil},
		{bridges, gauge, "Number of mounted bridges (users' local folders).", nil},
		{disconnected, gauge, "Number of mounted bridges that are unreachable.", nil},
		{buildInfo, gauge, "Always 1. The labels give the agent, Go and kernel versions.", []string{"version", "goversion", "kernel"}},
	}
}

// plainKind is the label value for the kind "", because Prometheus treats an empty label as absent.
const plainKind = "plain"

// grantBuckets spans from a bind mount (20 to 45 µs) to the checkout timeout (300 s).
func grantBuckets() []float64 {
	return []float64{
		20e-6, 50e-6, 100e-6, 250e-6, 500e-6,
		1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 50e-3, 100e-3, 250e-3, 500e-3,
		1, 2.5, 5, 10, 30, 60, 120, 300,
	}
}

// readyBuckets starts at the duration of an API server round trip.
func readyBuckets() []float64 {
	return []float64{1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 50e-3, 100e-3, 250e-3, 500e-3, 1, 2.5, 5, 10, 30, 60, 120, 300}
}

// Recorder records the agent's metrics. It is safe for concurrent use.
type Recorder struct {
	registry *prometheus.Registry

	leakedTotal, granted, revoked, released prometheus.Counter
	leaked, held, mounts, pods              prometheus.Gauge
	bridges, disconnected                   gaugeSum
	panics                                  remoteCounter
	capacity                                *capacityCollector
	ready                                   prometheus.Observer
	failed                                  map[grant.Code]prometheus.Counter
	durations                               map[grant.Kind]prometheus.Observer
	mountsByKind                            map[grant.Kind]prometheus.Gauge
}

// NewRecorder returns a Recorder with its own registry. The series of every code and kind start at
// 0, so that rate() sees the first increment. version and kernel are labels of build_info.
func NewRecorder(version, kernel string) *Recorder {
	help := make(map[string]Info)
	for _, i := range Metrics() {
		help[i.Name] = i
	}
	r := &Recorder{
		registry:     prometheus.NewRegistry(),
		capacity:     newCapacityCollector(help),
		failed:       make(map[grant.Code]prometheus.Counter),
		durations:    make(map[grant.Kind]prometheus.Observer),
		mountsByKind: make(map[grant.Kind]prometheus.Gauge),
	}
	count := func(name string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help[name].Help})
		r.registry.MustRegister(c)
		return c
	}
	measure := func(name string) prometheus.Gauge {
		g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help[name].Help})
		r.registry.MustRegister(g)
		return g
	}
	r.leakedTotal, r.granted, r.revoked, r.released = count(leakedTotal), count(grantedTotal), count(revokedTotal), count(releasedTotal)
	r.leaked, r.held, r.mounts, r.pods = measure(leaked), measure(held), measure(mounts), measure(pods)
	r.registry.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: bridges, Help: help[bridges].Help}, r.bridges.value),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: disconnected, Help: help[disconnected].Help}, r.disconnected.value))

	r.panics.desc = prometheus.NewDesc(panicsTotal, help[panicsTotal].Help, nil, nil)
	r.registry.MustRegister(&r.panics, r.capacity)

	failed := prometheus.NewCounterVec(prometheus.CounterOpts{Name: failedTotal, Help: help[failedTotal].Help}, help[failedTotal].Labels)
	for _, c := range grant.Codes() {
		r.failed[c.Code] = failed.WithLabelValues(string(c.Code))
	}
	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: grantDuration, Help: help[grantDuration].Help, Buckets: grantBuckets(),
	}, help[grantDuration].Labels)
	byKind := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: mountsByKind, Help: help[mountsByKind].Help}, help[mountsByKind].Labels)
	for _, k := range grant.Kinds() {
		r.mountsByKind[k.Kind] = byKind.WithLabelValues(kindLabel(k.Kind))
		r.durations[k.Kind] = durations.WithLabelValues(kindLabel(k.Kind))
	}
	ready := prometheus.NewHistogram(prometheus.HistogramOpts{Name: readySeconds, Help: help[readySeconds].Help, Buckets: readyBuckets()})
	r.ready = ready
	info := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: buildInfo, Help: help[buildInfo].Help}, help[buildInfo].Labels)
	info.WithLabelValues(version, runtime.Version(), kernel).Set(1)

	r.registry.MustRegister(failed, durations, byKind, ready, info,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

func kindLabel(k grant.Kind) string {
	if k == grant.KindPlain {
		return plainKind
	}
	return string(k)
}

// Gatherer returns the registry, for [Deps].
func (r *Recorder) Gatherer() prometheus.Gatherer { return r.registry }

// Granted records a mounted grant and how long mounting took.
func (r *Recorder) Granted(kind grant.Kind, took time.Duration) {
	r.granted.Inc()
	// Unknown kinds get no series, which keeps cardinality fixed.
	if d, ok := r.durations[kind]; ok {
		d.Observe(took.Seconds())
	}
}

// Failed counts a grant that was reported as failed. An unknown code counts as CodeMountFailed,
// which keeps cardinality fixed.
func (r *Recorder) Failed(code grant.Code) {
	c, ok := r.failed[code]
	if !ok {
		c = r.failed[grant.CodeMountFailed]
	}
	c.Inc()
}

// Revoked counts a revoked grant.
func (r *Recorder) Revoked() { r.revoked.Inc() }

// Released counts a Pod whose mounts and state were all removed from the node.
func (r *Recorder) Released() { r.released.Inc() }

// Leaked counts a mount that failed to unmount.
func (r *Recorder) Leaked() { r.leakedTotal.Inc() }

// SetMounts sets the number of mounted grants of every kind. An unknown kind counts only toward the total.
func (r *Recorder) SetMounts(byKind map[grant.Kind]int) {
	total := 0
	for _, n := range byKind {
		total += n
	}
	r.mounts.Set(float64(total))
	for kind, g := range r.mountsByKind {
		g.Set(float64(byKind[kind]))
	}
}

// SetPods sets the number of Pods that have a tree.
func (r *Recorder) SetPods(n int) { r.pods.Set(float64(n)) }

// SetLeaked sets the number of mounts that cannot be unmounted.
func (r *Recorder) SetLeaked(n int) { r.leaked.Set(float64(n)) }

// SetHeld sets how many revoked mounts are still in use.
func (r *Recorder) SetHeld(n int) { r.held.Set(float64(n)) }

// CountBridges adds a source of the bridge gauges. count is called at each scrape, and the results
// of all sources are summed.
func (r *Recorder) CountBridges(count func() (mounted, unreachable int)) {
	r.bridges.add(func() float64 { mounted, _ := count(); return float64(mounted) })
	r.disconnected.add(func() float64 { _, unreachable := count(); return float64(unreachable) })
}

// gaugeSum is a gauge whose value is the sum of several sources.
type gaugeSum struct {
	mu    sync.Mutex // guards parts; held while they are called
	parts []func() float64
}

func (s *gaugeSum) add(part func() float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.parts = append(s.parts, part)
}

func (s *gaugeSum) value() (all float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, part := range s.parts {
		all += part()
	}
	return all
}

// Ready records the time from first seeing a grant annotation to reporting all its mounts ready.
func (r *Recorder) Ready(took time.Duration) { r.ready.Observe(math.Max(0, took.Seconds())) }

// KernelRelease returns the running kernel's release, or "unknown" if it cannot be read.
func KernelRelease() string {
	text, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(text))
}
