package controllercmd

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/retry"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/contract/cachereport"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

const (
	// staleAfterIntervals is how long a watch may fail before it is reported, in intervals of cacheReporter. Watches
	// fail briefly at every start, and whenever an API server restarts.
	staleAfterIntervals = 3
	// maxErrorLength limits an error in the report, in characters.
	maxErrorLength = 500
)

// cacheReporter keeps a cachereport.Report in the leader election Lease. It runs only in the leader.
type cacheReporter struct {
	cache    *informers.Cache
	lease    client.ObjectKey
	interval time.Duration
	reader   client.Reader // uncached
	writer   client.Writer
	log      *slog.Logger
}

// Start implements manager.Runnable. Its first write replaces the report of the previous leader.
func (r *cacheReporter) Start(ctx context.Context) error {
	var written string
	wait.UntilWithContext(ctx, func(ctx context.Context) {
		report := encodeReport(r.cache.Report(staleAfterIntervals * r.interval))
		if report == written {
			return
		}
		if err := r.write(ctx, report); err != nil {
			r.log.Warn("failed to write the report on the cache, retrying", "error", err)
			return
		}
		written = report
	}, r.interval)
	return nil
}

func (r *cacheReporter) write(ctx context.Context, report string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return retry.RetryOnConflict(retry.DefaultRetry, func() error { // the leader election renews the Lease every two seconds
		var lease coordinationv1.Lease
		if err := r.reader.Get(ctx, r.lease, &lease); err != nil {
			return fmt.Errorf("getting the Lease %s: %w", r.lease, err)
		}
		if lease.Annotations[cachereport.Annotation] == report {
			return nil
		}
		metav1.SetMetaDataAnnotation(&lease.ObjectMeta, cachereport.Annotation, report)
		if err := r.writer.Update(ctx, &lease); err != nil {
			return fmt.Errorf("updating the Lease %s: %w", r.lease, err)
		}
		return nil
	})
}

// encodeReport returns JSON whose size is limited, whatever tenants have written.
func encodeReport(report cachereport.Report) string {
	report.Stale = report.Stale[:min(len(report.Stale), cachereport.MaxEntries)]
	report.Undecodable = report.Undecodable[:min(len(report.Undecodable), cachereport.MaxEntries)]
	for i, stale := range report.Stale {
		report.Stale[i].Error = fmt.Sprintf("%.*s", maxErrorLength, stale.Error)
	}
	text, _ := json.Marshal(report) // cannot fail for this type
	return string(text)
}

// cacheMetrics has one series of each metric for each watched resource.
func cacheMetrics(cache *informers.Cache) prometheus.CollectorFunc {
	describe := func(info telemetry.Info) *prometheus.Desc {
		return prometheus.NewDesc(info.Name, info.Help, info.Labels, nil)
	}
	staleDesc := describe(telemetry.CacheStaleMetric())
	undecodableDesc := describe(telemetry.UndecodableMetric())
	return func(out chan<- prometheus.Metric) {
		report := cache.Report(0)
		staleSeconds, undecodable := map[string]float64{}, map[string]float64{}
		for _, watch := range report.Stale {
			staleSeconds[watch.Resource] = max(staleSeconds[watch.Resource], time.Since(watch.Since).Seconds())
		}
		for _, object := range report.Undecodable {
			undecodable[object.Resource]++
		}
		for _, resource := range cache.Resources() {
			out <- prometheus.MustNewConstMetric(staleDesc, prometheus.GaugeValue, staleSeconds[resource], resource)
			out <- prometheus.MustNewConstMetric(undecodableDesc, prometheus.GaugeValue, undecodable[resource], resource)
		}
	}
}
