package store

import (
	"context"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/plan"
)

func TestCanceledCallsOnASlowVolumeFailNoOtherPod(t *testing.T) {
	volume, respond := Volume{Threads: &deadline.Budget{}}, make(chan struct{})
	defer close(respond)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for range 2 * maxHungCalls {
		_ = volume.call(canceled, plan.Ref{UID: "a"}, func() error { <-respond; return nil })
	}
	if err := volume.call(t.Context(), plan.Ref{UID: "b"}, func() error { return nil }); err != nil {
		t.Error(err)
	}
}
