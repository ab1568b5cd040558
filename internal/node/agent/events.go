package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/nodeview"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Reasons of the events on a Pod, as `kubectl describe pod` shows them.
const (
	ReasonReady       = "NodeMountsReady"
	ReasonDegraded    = "NodeMountsDegraded"
	ReasonFailed      = "NodeMountsFailed"
	ReasonPending     = nodeview.ReasonPending
	ReasonHeld        = "NodeMountHeld"
	ReasonFetching    = "NodeMountFetching"
	ReasonContentLost = "NodeMountContentLost"
)

// Events tells people what happens to a Pod's mounts. Losing one loses nothing
// else. *kube.Events is one.
type Events interface {
	// Event is about one Pod. warning marks what somebody should look at.
	Event(p plan.Pod, warning bool, reason, message string)
}

// NoEvents tells nobody.
type NoEvents struct{}

// Event implements Events.
func (NoEvents) Event(plan.Pod, bool, string, string) {}

// tell makes an event of an answer that has been written.
func (p *pass) tell(st grant.Status) {
	reason := map[grant.State]string{grant.StateReady: ReasonReady, grant.StateDegraded: ReasonDegraded, grant.StateFailed: ReasonFailed}[st.State]
	p.Events.Event(p.pod, st.State != grant.StateReady, reason, p.describe(st))
}

// describe formats a status for an Event: its failures, then its mounts with their sources.
func (s *podState) describe(st grant.Status) string {
	var parts, mounted []string
	for _, key := range slices.Sorted(maps.Keys(st.Failed)) {
		parts = append(parts, fmt.Sprintf("%s: %s (%s)", subject(key), st.Messages[key], st.Failed[key]))
	}
	for _, target := range st.Mounted {
		id := s.j.Find(target).Identity
		mounted = append(mounted, fmt.Sprintf("%s (%s)", target, audit.RedactSource(id.Kind, id.Source)))
	}
	if len(mounted) == 0 {
		return strings.Join(append(parts, "nothing is mounted"), "; ")
	}
	return strings.Join(append(parts, "mounted: "+strings.Join(mounted, ", ")), "; ")
}

// subject is how an Event names a key of Status.Failed.
func subject(key string) string {
	if key == grant.WholeSet {
		return "the set"
	}
	return key
}
