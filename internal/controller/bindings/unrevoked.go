package bindings

import (
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/k8s/revocation"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// reasonRevocationFailed is the reason of the Event for a Pod that keeps a revoked mount.
const reasonRevocationFailed = "NodeMountRevocationFailed"

// recordRevocation notes whether a Pod still has entries that should be gone. The API server can refuse a revocation
// for reasons that we do not know of, such as a webhook, and an administrator must then learn of it.
func (r *grantReconciler) recordRevocation(pod *corev1.Pod, err error) {
	switch {
	case err == nil:
		r.unrevoked.delete(client.ObjectKeyFromObject(pod))
	case errors.Is(err, revocation.ErrStale):
		// The revocation was based on an outdated grant. The next reconcile repeats it.
	default:
		if _, known := r.unrevoked.get(pod); !known {
			r.unrevoked.set(pod, r.Clock.Now())
		}
		if r.Events != nil {
			r.Events.Event(pod, corev1.EventTypeWarning, reasonRevocationFailed, fmt.Sprintf("the Pod keeps a revoked mount: %.*s", maxEventLength, err.Error()))
		}
	}
}

// unrevokedGauge returns the metric of how long the oldest failing revocation has been failing, in seconds.
func (r *grantReconciler) unrevokedGauge() prometheus.Collector {
	info := telemetry.RevocationFailingMetric()
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: info.Name, Help: info.Help}, func() (longest float64) {
		for _, since := range r.unrevoked.all() {
			longest = max(longest, r.Clock.Since(since).Seconds())
		}
		return longest
	})
}
