package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

// aNodeFullOfCopiesEvictsNothing uses the defaults of the chart and of kubelet.
func aNodeFullOfCopiesEvictsNothing(t *testing.T, w *cowWorld, pods tenants) {
	p, repository := pods[0], w.app()
	repository.Mode, repository.Size = grant.ReadOnly, 0
	mounts := []grant.Mount{repository, scratch("work")}
	w.mustGrant(t, p, mounts...)
	w.in(t, p, "sh", "-c", "echo kept >"+inPod+"/work/file")
	for size := int64(16 << 30); size >= grant.MinSize; {
		next := scratch(fmt.Sprint("copy-", len(mounts), "-", size))
		next.Size = size
		switch status := w.grant(t, p, append(mounts, next)...); {
		case status.State == grant.StateReady:
			mounts = append(mounts, next)
		case status.Failed[next.Target] == grant.CodeNoSpace:
			t.Log(status.Messages[next.Target])
			size /= 2
		default:
			t.Fatalf("the status is %+v", status)
		}
	}
	w.mustGrant(t, p, mounts[1:]...)
	w.in(t, p, "dd", "if=/dev/zero", "of=/tmp/elsewhere", "bs=1M", "count=700")

	// kubelet measures the disk, and checks its thresholds, every 10 s.
	samples := map[string]bool{}
	must(t, node.Until(within(t, 2*time.Minute), "four measurements of kubelet", func(ctx context.Context) error {
		var summary struct {
			Node struct {
				Fs struct{ Time string }
			}
		}
		raw, err := w.api.CoreV1().RESTClient().Get().AbsPath("/api/v1/nodes", w.Name(), "proxy/stats/summary").DoRaw(ctx)
		must(t, err)
		must(t, json.Unmarshal(raw, &summary))
		now, err := w.api.CoreV1().Nodes().Get(ctx, w.Name(), metav1.GetOptions{})
		must(t, err)
		for _, c := range now.Status.Conditions {
			if c.Type == corev1.NodeDiskPressure && c.Status != corev1.ConditionFalse {
				t.Fatalf("the node has the condition %+v", c)
			}
		}
		if samples[summary.Node.Fs.Time] = true; len(samples) < 4 {
			return fmt.Errorf("there are %d", len(samples))
		}
		return nil
	}))
	w.in(t, p, "sh", "-c", "grep kept "+inPod+"/work/file && rm /tmp/elsewhere")
	if left, err := os.ReadDir(w.Path(agentRoot, "checkouts/ready")); err != nil || len(left) > 0 {
		t.Errorf("the unused checkouts %v have not given way: %v", left, err)
	}
}
