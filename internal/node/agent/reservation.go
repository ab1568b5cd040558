package agent

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
)

// reserveInterval is how often the agent retries the reservation of a Pod that waits for it.
const reserveInterval = 2 * time.Second

// reserveDisk reserves the disk space that a running, pooled Pod requests, and returns when to retry, or 0. It must run
// before the tree is published, because a status file that reports no problem lets the Pod start. See
// docs/design/mounts.md#reservations.
func (r *reconciler) reserveDisk() (retry time.Duration) {
	err := r.tryReserveDisk()
	if err == nil {
		r.state.unreserved = ""
		return 0
	}
	problem := "the Pod's disk space is not reserved: " + err.Error()
	if problem != r.state.unreserved {
		r.emitWarning(ReasonNotReserved, problem)
	}
	r.state.unreserved = problem
	return reserveInterval
}

// tryReserveDisk makes the reservation, if the Pod needs one. The text of its error is shown to users.
func (r *reconciler) tryReserveDisk() error {
	pod := r.pod
	isRunning := !pod.Finished && !pod.Terminating
	needsReservation := pod.Reserve != nil && isRunning && needsEarlyTree(pod, r.cfg.Policy)
	if !needsReservation {
		return nil
	}
	size, err := reservedSize(pod)
	if err != nil {
		return err
	}
	return r.cfg.Mounters.Reserve(pod.UID, size)
}

// reservedSize returns the size in the Pod's reserve annotation. It must not exceed the Pod's requests for ephemeral
// storage: those are immutable, whereas any writer of the Pod can raise the annotation.
func reservedSize(p plan.Pod) (int64, error) {
	size, err := grant.ParseSize(*p.Reserve)
	if err != nil {
		return 0, fmt.Errorf("its reserve annotation is invalid: %w", err)
	}
	if size > p.EphemeralStorage {
		return 0, fmt.Errorf("its containers must request at least those %s as ephemeral-storage, "+
			"so that the scheduler knows of them: recreate the Pod with that request", grant.FormatSize(size))
	}
	return size, nil
}
