package agent

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
)

// reserveInterval is how often the agent retries the reservation of a Pod that waits for it.
const reserveInterval = 2 * time.Second

// reserveDisk keeps the disk space that a running, pooled Pod asks for, and returns when to retry, or 0. It must precede
// the publication of the tree: a status file without a problem lets the Pod start. See docs/adr/0044.
func (r *reconciler) reserveDisk() (retry time.Duration) {
	problem := ""
	if p := r.pod; p.Reserve != nil && !p.Finished && !p.Terminating && needsEarlyTree(p, r.cfg.Policy) {
		size, err := reservedSize(p)
		if err == nil {
			err = r.cfg.Mounters.Reserve(p.UID, size)
		}
		if err != nil {
			problem, retry = "the Pod's disk space is not reserved: "+err.Error(), reserveInterval
		}
	}
	if problem != "" && problem != r.state.unreserved {
		r.cfg.Events.Event(r.pod, true, ReasonNotReserved, problem)
	}
	r.state.unreserved = problem
	return retry
}

// reservedSize limits the annotation, which others may change, by the Pod's requests, which are immutable.
func reservedSize(p plan.Pod) (int64, error) {
	size, err := grant.ParseSize(*p.Reserve)
	if err != nil {
		return 0, fmt.Errorf("its reserve annotation is invalid: %w", err)
	}
	if size > p.EphemeralStorage {
		return 0, fmt.Errorf("its containers must request at least those %s as ephemeral-storage, so that the scheduler knows of them: recreate the Pod with that request", grant.FormatSize(size))
	}
	return size, nil
}
