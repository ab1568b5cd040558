package agent

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// Reasons of the Events on a Pod, as `kubectl describe pod` shows them.
const (
	ReasonReady       = "NodeMountsReady"
	ReasonDegraded    = "NodeMountsDegraded"
	ReasonFailed      = "NodeMountsFailed"
	ReasonPending     = nodeview.ReasonPending
	ReasonHeld        = "NodeMountHeld"
	ReasonUnmounted   = "NodeMountUnmounted"
	ReasonRemounted   = "NodeMountRemounted"
	ReasonFetching    = "NodeMountFetching"
	ReasonContentLost = "NodeMountContentLost"
	ReasonDiscarded   = "NodeMountChangesDiscarded"
	ReasonNotReserved = "NodeMountSpaceNotReserved"
	ReasonWarning     = "NodeMountWarning"
)

// Events emits Kubernetes Events, on a best-effort basis. *kube.Events implements it.
type Events interface {
	// Event emits an Event about the Pod, of type Warning or Normal.
	Event(p plan.Pod, warning bool, reason, message string)
}

// NoEvents discards all Events.
type NoEvents struct{}

// Event implements Events.
func (NoEvents) Event(plan.Pod, bool, string, string) {}

// emitWarning emits an Event of the type Warning about the Pod.
func (r *reconciler) emitWarning(reason, message string) {
	r.cfg.Events.Event(r.pod, true, reason, message)
}

// emitNormal emits an Event of the type Normal about the Pod.
func (r *reconciler) emitNormal(reason, message string) {
	r.cfg.Events.Event(r.pod, false, reason, message)
}

// emitStatusEvent emits the Event for a status that has been written.
func (r *reconciler) emitStatusEvent(st grant.Status) {
	message := r.state.describe(st)
	switch st.State {
	case grant.StateReady:
		r.emitNormal(ReasonReady, message)
	case grant.StateDegraded:
		r.emitWarning(ReasonDegraded, message)
	case grant.StateFailed:
		r.emitWarning(ReasonFailed, message)
	}
}

// describe formats a status for an Event: its failures and unmounted copies, then its mounts with their sources.
func (s *podState) describe(st grant.Status) string {
	var parts, mounted []string
	for _, key := range slices.Sorted(maps.Keys(st.Failed)) {
		parts = append(parts, fmt.Sprintf("%s: %s (%s)", eventSubject(key), st.Messages[key], st.Failed[key]))
	}
	for _, target := range st.Mounted {
		id := s.mounts.get(target).entry.Identity
		source := cmp.Or(audit.RedactSource(id.Kind, id.Source), string(id.Kind))
		mounted = append(mounted, fmt.Sprintf("%s (%s)", target, source))
	}
	for _, c := range st.Copies {
		if !c.Mounted {
			parts = append(parts, fmt.Sprintf("%s: the unmounted copy %s is kept", c.Target, c.ID))
		}
	}
	if len(mounted) == 0 {
		return strings.Join(append(parts, "nothing is mounted"), "; ")
	}
	return strings.Join(append(parts, "mounted: "+strings.Join(mounted, ", ")), "; ")
}

// eventSubject returns how an Event names a key of Status.Failed.
func eventSubject(key string) string {
	if key == grant.WholeSet {
		return "the set"
	}
	return key
}

// reportRefusedMounts emits an Event for each mount that is about to be unmounted although no user has revoked it, as
// when its kind is turned off. Only the Event shows that, because the status is the same as for a grant that was
// never mounted.
func (r *reconciler) reportRefusedMounts(refused []grant.Refusal) {
	for _, refusal := range refused {
		if r.state.mounts.get(refusal.Key).isAttached() {
			r.emitWarning(ReasonUnmounted, refusal.Key+" was unmounted, and no stored data was deleted: "+refusal.Message)
		}
	}
}

// reportWarning logs and emits a mount's warning, and has it written to the status.
func (a *Agent) reportWarning(m delivery.Attachment, text string) {
	a.cfg.Log.Warn("a mount has a warning", "pod", m.Pod, "target", m.Target, "warning", text)
	a.emitWarning(m.Pod, ReasonWarning, m.Target+": "+text)
	a.cfg.API.Enqueue(m.Pod.UID)
}

// reportDataLoss logs and emits that writes to a mount were lost.
func (a *Agent) reportDataLoss(m delivery.Attachment, reason string) {
	a.cfg.Log.Error("content is lost", "pod", m.Pod, "target", m.Target, "reason", reason)
	a.emitWarning(m.Pod, ReasonContentLost, fmt.Sprintf("%s has stopped, and some writes to it were not stored: %s", m.Target, reason))
}

// emitWarning emits an Event of the type Warning about a Pod, outside of a reconcile.
func (a *Agent) emitWarning(ref plan.Ref, reason, message string) {
	pod := plan.Pod{UID: ref.UID, Namespace: ref.Namespace, Name: ref.Name}
	a.cfg.Events.Event(pod, true, reason, message)
}
