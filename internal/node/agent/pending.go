package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

// Readers treat the first status for their hash as final, so none is written while a mount is
// pending: see docs/adr/0025. Only a first attempt is pending. During a retry the status
// keeps the last failure, so that other changes are still reported.

const (
	// mountTimeout is how long a mount may be pending, in addition to Config.CloneTimeout for
	// a repository. Mounters fail sooner, with a better message; this covers one that does not.
	mountTimeout = time.Minute
	// progressDelay is how long a status is withheld before an Event says why.
	progressDelay = 5 * time.Second
)

// timeLeft returns how long the job's mount may still be pending.
func (p *pass) timeLeft(w *job) time.Duration {
	timeout := mountTimeout
	if w.mount.Delivery() == grant.DeliveryMaterialize {
		timeout += p.CloneTimeout
	}
	return timeout - p.Clock.Since(w.since)
}

// pendingMounts returns what each pending target waits for, and the time until the first of their
// timeouts. Nothing is pending in a set that is refused as a whole.
func (p *pass) pendingMounts() (pending map[string]string, timeout time.Duration) {
	pending = map[string]string{}
	_, refused := p.failed[grant.WholeSet]
	add := func(target, reason string, left time.Duration) {
		if !refused && left > 0 && p.j.Find(target) == nil { // else it replaces a dead mount, which is reported as dead
			pending[target], timeout = reason, earliest(timeout, left)
		}
	}
	for target, w := range p.jobs {
		if _, isRetry := p.failures[target]; !isRetry {
			add(target, p.ways[w.mount.Delivery()].doing, p.timeLeft(w))
		}
	}
	for target, f := range p.failures {
		if f.code.Transient() {
			add(target, f.message, mountTimeout-p.Clock.Since(f.since))
		}
	}
	return pending, timeout
}

// withhold is called instead of writing the status. It returns when to reconcile again, or 0 if
// nothing is pending and the status is due. kubelet is what kubelet has not done yet, or "".
func (p *pass) withhold(ctx context.Context, kubelet notYetError) (time.Duration, error) {
	pending, again := p.pendingMounts()
	st, reported := statusFor(p.pod.Ready, p.plan.Hash)
	outdated := reported && (len(pending) > 0 || p.overstates(st))
	if len(pending) > 0 {
		again = earliest(again, p.again(kubelet != ""))
	}
	if poll := p.awaitKubelet(); kubelet != "" && poll > 0 {
		pending[grant.WholeSet], again = string(kubelet), earliest(again, poll)
	}
	if len(pending) == 0 {
		return 0, nil
	}
	p.show(phaseWaiting, nil)
	if outdated {
		return again, p.retract(ctx)
	}
	if quiet := progressDelay - p.Clock.Since(p.since); quiet > 0 {
		return min(again, quiet), nil
	}
	if !reported {
		p.reportProgress(pending)
	}
	return again, nil
}

// overstates reports whether st lists a target that is not mounted, as after a reboot.
func (p *pass) overstates(st grant.Status) bool {
	return slices.ContainsFunc(st.Mounted, func(target string) bool {
		e := p.j.Find(target)
		return e == nil || e.State != journal.Mounted
	})
}

// reportProgress emits an Event with what is pending and what has failed so far, once for each change.
func (p *pass) reportProgress(pending map[string]string) {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(pending)) {
		parts = append(parts, subject(key)+": "+pending[key])
	}
	st := status(p.plan.Hash, &p.j, p.failed, p.hidden)
	maps.DeleteFunc(st.Failed, func(key string, _ grant.Code) bool { return pending[key] != "" })
	message := fmt.Sprintf("set %s is pending: %s; %s", p.plan.Hash, strings.Join(parts, "; "), p.describe(st))
	if message != p.progress {
		p.progress = message
		p.Events.Event(p.pod, false, ReasonPending, message)
	}
}

// startRequest is called once for each request, and by a new agent for the current one. A request
// without a status gets a new attempt at each mount, because the cause may have been fixed. A mount
// that the status already reports as failed is retried, and must not become pending again.
func (p *pass) startRequest() {
	p.progress = ""
	st, reported := statusFor(p.pod.Ready, p.plan.Hash)
	if !reported {
		clear(p.failures)
		return
	}
	for _, m := range p.plan.Mounts {
		target := m.Target()
		if _, known := p.failures[target]; !known && st.Failed[target] == grant.CodeMountFailed && p.j.Find(target) == nil {
			p.failures[target] = failure{identity: m.Identity(), code: grant.CodeMountFailed, message: st.Messages[target]}
		}
	}
}

// earliest returns the shorter of two delays, where 0 means never.
func earliest(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return a + b
	}
	return min(a, b)
}
