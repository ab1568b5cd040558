//go:build bench

package e2e_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/bench/results"
	"github.com/datalayer/node-mounts/test/node"
)

const firstGrantTurns, laterGrantTurns = 7, 31

// holderCost has the measurements of one source.
type holderCost struct {
	what   string
	mount  grant.Mount
	volume corev1.VolumeSource

	cold, first, bind, later []time.Duration
}

// TestHoldersAreMeasured measures both sides of each comparison alternately.
func TestHoldersAreMeasured(t *testing.T) {
	r := newReport("Volumes and images", "make bench BENCH=Holders")
	w := newHolderWorld(t)
	w.upgrade(t, "profile=sandboxes")
	w.createClaims(t, testClaim{name: "timed-local"}, testClaim{name: "timed-fuse", driver: fuseDriver})
	costs := []*holderCost{
		{what: "`local` volume", mount: claimMount("timed-local"), volume: claimSource("timed-local")},
		{what: "CSI volume served by FUSE", mount: claimMount("timed-fuse"), volume: claimSource("timed-fuse")},
		{
			what: "image", mount: imageMount(w.tools.reference, "tools", grant.ReadOnly),
			volume: corev1.VolumeSource{Image: &corev1.ImageVolumeSource{Reference: w.tools.reference, PullPolicy: corev1.PullAlways}},
		},
	}
	warm := w.runTenants(t, "timed", func(r *client.Runtime) { r.RuntimeClass = ""; withPullSecret(r) })
	timeGrant := func(m grant.Mount) time.Duration {
		start := time.Now()
		w.mustGrant(t, warm[0], m)
		took := time.Since(start)
		w.discardAll(t, warm[0])
		return took
	}
	for _, c := range costs {
		for range firstGrantTurns {
			c.cold = append(c.cold, w.timeColdPod(t, c.volume))
			w.noHolderLeft(t)
			c.first = append(c.first, timeGrant(c.mount))
			w.noHolderLeft(t)
		}
		w.mustGrant(t, warm[1], c.mount) // keeps the holder
		for range laterGrantTurns {
			c.bind, c.later = append(c.bind, timeGrant(home("ada"))), append(c.later, timeGrant(c.mount))
		}
		w.discardAll(t, warm[1])
	}
	w.removeAll(t, warm[:]...)
	w.noHolderLeft(t)
	r.holderCosts(costs)
	r.submit(t, "holders", "Volumes and images, on a real node")
}

// timeColdPod returns the time from the creation of a Pod with this volume until a watcher has it Ready.
func (w *holderWorld) timeColdPod(t *testing.T, volume corev1.VolumeSource) time.Duration {
	t.Helper()
	_, changes := apiserver.WatchPods(within(t, time.Minute), t, w.api.CoreV1().Pods(runtimes), metav1.ListOptions{FieldSelector: "metadata.name=cold"})
	defer changes.Stop()
	start := time.Now()
	p := w.create(t, coldPod(t, "cold", volume))
	defer w.removeAll(t, p)
	for change := range changes.ResultChan() {
		if now, ok := change.Object.(*corev1.Pod); ok && node.Ready(now) == nil {
			return time.Since(start)
		}
	}
	t.Fatal("the cold Pod did not become Ready")
	return 0
}

func (r *report) holderCosts(costs []*holderCost) {
	compare := func(what string, took, base []time.Duration, target float64) {
		ratio := float64(median(took)) / float64(median(base))
		r.row(what, spread(took), spread(base), fmt.Sprintf("%.2f", ratio), map[bool]string{true: "yes", false: "**no**"}[ratio <= target])
	}
	r.printf(`
The first grant starts a holder. It is timed until a watcher has the status, and a new Pod with the same volume until a
watcher has it Ready. Both ask the registry for an image whose layers are on the node. Milliseconds, the median of %d
turns (minimum to maximum).
`, firstGrantTurns)
	r.table("Source", "first grant", "new Pod", "ratio", "within 1.2")
	for _, c := range costs {
		compare(c.what, c.first, c.cold, 1.2)
		r.compare("Mount: "+strings.ReplaceAll(c.what, "`", ""), results.Median("new Pod", c.cold),
			results.Median("first grant on a node", c.first), results.Median("further grants of it", c.later))
	}
	r.printf("\nWith the holder running, beside a bind of a home folder; %d turns.\n", laterGrantTurns)
	r.table("Source", "grant", "bind", "ratio", "within 1.5")
	for _, c := range costs {
		compare(c.what, c.later, c.bind, 1.5)
	}
}
