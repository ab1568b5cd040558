package telemetry

import (
	"cmp"
	"math"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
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

	volumeSize       = prefix + "shared_volume_size_bytes"
	volumeFreeBytes  = prefix + "shared_volume_free_bytes"
	volumeInodes     = prefix + "shared_volume_inodes"
	volumeFreeInodes = prefix + "shared_volume_free_inodes"

	cowBudget = prefix + "cow_budget_bytes"
	cowUsed   = prefix + "cow_used_bytes"

	workspaceOperations = prefix + "workspace_operations_total"
	workspaceOpens      = prefix + "workspace_opens_total"
	workspaceDuration   = prefix + "workspace_duration_seconds"
	workspacePhases     = prefix + "workspace_phase_seconds_total"
	workspaceUnsaved    = prefix + "workspace_unsaved_seconds"
	workspaceFinalSaves = prefix + "workspace_final_saves"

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

// registry creates and registers the metrics of a table, by their names.
type registry struct {
	all   *prometheus.Registry
	table map[string]Info
}

func newRegistry(table []Info) registry {
	r := registry{prometheus.NewRegistry(), map[string]Info{}}
	for _, i := range table {
		r.table[i.Name] = i
	}
	r.all.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// Gatherer returns the registry, for [Deps].
func (r registry) Gatherer() prometheus.Gatherer { return r.all }

func (r registry) counter(name string) *prometheus.CounterVec {
	return promauto.With(r.all).NewCounterVec(prometheus.CounterOpts{Name: name, Help: r.table[name].Help}, r.table[name].Labels)
}

func (r registry) gauge(name string) *prometheus.GaugeVec {
	return promauto.With(r.all).NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: r.table[name].Help}, r.table[name].Labels)
}

func (r registry) histogram(name string, buckets []float64) *prometheus.HistogramVec {
	return promauto.With(r.all).NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: r.table[name].Help, Buckets: buckets}, r.table[name].Labels)
}

// emitFunc reports one sample of a counter or a gauge.
type emitFunc func(name string, value float64, labels ...string)

// onScrape calls collect once now, and then at each scrape.
func (r registry) onScrape(collect func(emitFunc)) {
	types := map[string]prometheus.ValueType{counter: prometheus.CounterValue, gauge: prometheus.GaugeValue}
	r.all.MustRegister(prometheus.CollectorFunc(func(to chan<- prometheus.Metric) {
		collect(func(name string, value float64, labels ...string) {
			i := r.table[name]
			to <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, i.Help, i.Labels, nil), types[i.Type], value, labels...)
		})
	}))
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
		{volumeSize, gauge, "Size of a shared volume. The first one is called default. Updated every 30 seconds, and absent while the volume does not respond.", []string{"volume"}},
		{volumeFreeBytes, gauge, "Bytes that users can still write to a shared volume.", []string{"volume"}},
		{volumeInodes, gauge, "Number of inodes of a shared volume. Absent if the filesystem reports none.", []string{"volume"}},
		{volumeFreeInodes, gauge, "Number of free inodes of a shared volume. Absent if the filesystem reports none.", []string{"volume"}},
		{cowBudget, gauge, "Disk space that the node's writable copies may reserve: what they have, and what the disk can still give. Absent if copies are not enabled.", nil},
		{cowUsed, gauge, "Part of that budget that is reserved: the copies' sizes, and the unpacked layers that they use.", nil},
		{workspaceOperations, counter, "Total number of saves, restores, updates, resumes and checked scans of workspaces, by success or failure. A restore fills a new disk image, an update changes the files of one, and a resume finds it current. A scan fails if the last save of a mount finds changes that earlier saves would have missed, which is a bug.", []string{"operation", "result"}},
		{workspaceOpens, counter, "Total number of mounts of workspaces with stored files, by what the node had of those: `copy`, `outdated_copy`, `packs` (of the workspace or its parent) or `nothing`.", []string{"found"}},
		{workspaceDuration, histogram, "Time that the node takes for a successful `mount`, `save`, `release`, `rewind` or `promotion` of a workspace. A release includes the final save.", []string{"operation"}},
		{workspacePhases, counter, "Total time of those operations, by phase.", []string{"operation", "phase"}},
		{workspaceUnsaved, gauge, "Time since a save found the oldest change to a workspace that is still not stored, or 0.", nil},
		{workspaceFinalSaves, gauge, "Number of unmounted workspaces that the node has not saved and released yet. Removing the node would lose their changes.", nil},
		{bridges, gauge, "Number of mounted bridges (users' local folders).", nil},
		{disconnected, gauge, "Number of mounted bridges that are unreachable.", nil},
		{buildInfo, gauge, "Always 1. The labels give the agent, Go and kernel versions.", []string{"version", "goversion", "kernel"}},
	}
}

// plainKind is the label value for the kind "", because Prometheus treats an empty label as absent.
const plainKind = "plain"

// grantBuckets spans from a bind mount (20 to 45 µs) to the checkout timeout (300 s).
func grantBuckets() []float64 {
	return append([]float64{20e-6, 50e-6, 100e-6, 250e-6, 500e-6}, readyBuckets()...)
}

// readyBuckets starts at the duration of an API server round trip.
func readyBuckets() []float64 {
	return []float64{1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 50e-3, 100e-3, 250e-3, 500e-3, 1, 2.5, 5, 10, 30, 60, 120, 300}
}

// Recorder records the agent's metrics. It is safe for concurrent use.
type Recorder struct {
	registry

	leakedTotal, granted, revoked, released prometheus.Counter
	leaked, held, mounts, pods              prometheus.Gauge
	ready                                   prometheus.Observer
	failed                                  map[grant.Code]prometheus.Counter
	durations                               map[grant.Kind]prometheus.Observer
	mountsByKind                            map[grant.Kind]prometheus.Gauge
	workspaceDurations                      *prometheus.HistogramVec
	workspacePhases                         *prometheus.CounterVec

	mu      sync.Mutex // guards sources; not held while they are called
	sources sources
}

// NewRecorder returns a Recorder with its own registry. The series of every code and kind start at
// 0, so that rate() sees the first increment. version and kernel are labels of build_info.
func NewRecorder(version, kernel string) *Recorder {
	r := &Recorder{
		registry:     newRegistry(Metrics()),
		failed:       make(map[grant.Code]prometheus.Counter),
		durations:    make(map[grant.Kind]prometheus.Observer),
		mountsByKind: make(map[grant.Kind]prometheus.Gauge),
	}
	count := func(name string) prometheus.Counter { return r.counter(name).WithLabelValues() }
	measure := func(name string) prometheus.Gauge { return r.gauge(name).WithLabelValues() }
	r.leakedTotal = count(leakedTotal)
	r.granted = count(grantedTotal)
	r.revoked = count(revokedTotal)
	r.released = count(releasedTotal)
	r.leaked = measure(leaked)
	r.held = measure(held)
	r.mounts = measure(mounts)
	r.pods = measure(pods)
	r.ready = r.histogram(readySeconds, readyBuckets()).WithLabelValues()
	r.gauge(buildInfo).WithLabelValues(version, runtime.Version(), kernel).Set(1)

	failed := r.counter(failedTotal)
	durations := r.histogram(grantDuration, grantBuckets())
	byKind := r.gauge(mountsByKind)
	for _, c := range grant.Codes() {
		r.failed[c.Code] = failed.WithLabelValues(string(c.Code))
	}
	for _, k := range grant.Kinds() {
		label := cmp.Or(string(k.Kind), plainKind)
		r.mountsByKind[k.Kind] = byKind.WithLabelValues(label)
		r.durations[k.Kind] = durations.WithLabelValues(label)
	}
	r.workspaceDurations = r.histogram(workspaceDuration, []float64{0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300})
	r.workspacePhases = r.counter(workspacePhases)
	for _, o := range timing.Operations() {
		r.workspaceDurations.WithLabelValues(string(o))
		r.workspacePhases.WithLabelValues(string(o), string(timing.Queue))
	}
	r.sources.panics = func() (uint64, error) { return 0, nil }
	r.sources.copyOnWrite = func() *nodeview.CopyOnWrite { return nil }
	r.onScrape(r.collect)
	return r
}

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

// Ready records the time from first seeing a grant annotation to reporting all its mounts ready.
func (r *Recorder) Ready(took time.Duration) { r.ready.Observe(math.Max(0, took.Seconds())) }

// ObserveWorkspace records an operation on a workspace.
func (r *Recorder) ObserveWorkspace(result timing.Result) {
	operation := string(result.Operation)
	r.workspaceDurations.WithLabelValues(operation).Observe(result.Took().Seconds())
	for _, step := range result.Steps {
		r.workspacePhases.WithLabelValues(operation, string(step.Phase)).Add(step.Took.Seconds())
	}
}

// KernelRelease returns the running kernel's release, or "unknown" if it cannot be read.
func KernelRelease() string {
	text, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(text))
}

// sources provide the metrics that are read at each scrape.
type sources struct {
	volumes     []nodeview.SharedVolume
	bridges     []func() (mounted, unreachable int)
	panics      func() (uint64, error)
	copyOnWrite func() *nodeview.CopyOnWrite
}

// SetSharedVolumes replaces the capacity metrics.
func (r *Recorder) SetSharedVolumes(volumes []nodeview.SharedVolume) {
	r.locked(func() { r.sources.volumes = volumes })
}

// CountBridges adds a source of the bridge gauges. The results of all sources are summed.
func (r *Recorder) CountBridges(count func() (mounted, unreachable int)) {
	r.locked(func() { r.sources.bridges = append(r.sources.bridges, count) })
}

// CountPanics sets the source of the number of panics in filesystem processes. Without one the number is 0.
func (r *Recorder) CountPanics(read func() (uint64, error)) {
	r.locked(func() { r.sources.panics = read })
}

// ExportCopyOnWrite sets the source of the metrics of the node's budget and its workspaces. It may return nil.
func (r *Recorder) ExportCopyOnWrite(usage func() *nodeview.CopyOnWrite) {
	r.locked(func() { r.sources.copyOnWrite = usage })
}

func (r *Recorder) locked(do func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	do()
}

// collect emits no sample for an unknown value: 0 would mean that a shared volume is full, or that a counter was
// reset.
func (r *Recorder) collect(emit emitFunc) {
	var s sources
	r.locked(func() { s = r.sources })
	var mounted, unreachable int
	for _, count := range s.bridges {
		m, u := count()
		mounted += m
		unreachable += u
	}
	emit(bridges, float64(mounted))
	emit(disconnected, float64(unreachable))
	if n, err := s.panics(); err == nil {
		emit(panicsTotal, float64(n))
	}
	for _, c := range s.volumes {
		if c.Bytes.Total > 0 {
			emit(volumeSize, float64(c.Bytes.Total), c.DisplayName())
			emit(volumeFreeBytes, float64(c.Bytes.Free), c.DisplayName())
		}
		if c.Inodes.Total > 0 {
			emit(volumeInodes, float64(c.Inodes.Total), c.DisplayName())
			emit(volumeFreeInodes, float64(c.Inodes.Free), c.DisplayName())
		}
	}
	if u := s.copyOnWrite(); u != nil {
		w := u.Workspaces
		emit(cowBudget, float64(u.Budget))
		emit(cowUsed, float64(u.Used))
		emit(workspaceUnsaved, w.UnsavedSeconds)
		emit(workspaceFinalSaves, float64(w.FinalSaves))
		for operation, n := range map[string]nodeview.Results{"save": w.Saves, "restore": w.Restores, "update": w.Updates, "resume": w.Resumes, "scan": w.Scans} {
			emit(workspaceOperations, float64(n.Successes), operation, "success")
			emit(workspaceOperations, float64(n.Failures), operation, "failure")
		}
		f := w.Found
		for found, n := range map[string]int{"copy": f.Copy, "outdated_copy": f.OutdatedCopy, "packs": f.Packs, "nothing": f.Nothing} {
			emit(workspaceOpens, float64(n), found)
		}
	}
}
