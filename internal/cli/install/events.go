package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// maxEventsInError is how many of the newest events a timeout error includes.
const maxEventsInError = 10

// reportEvents prints each event of the release's unready objects once, until stop is
// called. stop returns the newest events of the objects that are still not ready, as errors.
func (c Cluster) reportEvents(ctx context.Context, agent *appsv1.DaemonSet) (stop func() []error) {
	printed := map[string]bool{}
	poll := func(ctx context.Context) []corev1.Event {
		events, err := c.unreadyEvents(ctx, agent)
		if err != nil && ctx.Err() == nil && !printed["error"] {
			printed["error"] = true
			c.progressf("warning: events may be missing: %v", err)
		}
		for _, e := range events {
			if !printed[eventKey(e)] {
				printed[eventKey(e)] = true
				c.progressf("%s", formatEvent(e))
				if hint := eventHint(e); hint != "" {
					c.progressf("hint: %s", hint)
				}
			}
		}
		return events
	}
	pollCtx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		wait.UntilWithContext(pollCtx, func(ctx context.Context) { poll(ctx) }, c.interval())
	}()
	return func() []error {
		cancel()
		<-done
		events := poll(ctx)
		var errs []error
		for _, e := range events[max(0, len(events)-maxEventsInError):] {
			errs = append(errs, cmdline.WithHint(errors.New(formatEvent(e)), eventHint(e)))
		}
		return errs
	}
}

// unreadyEvents returns the events of the release's unready objects, oldest first and
// without duplicates. Of a claim it includes Normal events: if the provisioner never
// responds, ExternalProvisioning is the only one. The result is usable with an error.
func (c Cluster) unreadyEvents(ctx context.Context, agent *appsv1.DaemonSet) ([]corev1.Event, error) {
	unready, exits, err := c.unreadyObjects(ctx, agent)
	var events []corev1.Event
	for _, selector := range []string{"type=Warning", "type=Normal,involvedObject.kind=PersistentVolumeClaim"} {
		list, listErr := c.Client.CoreV1().Events(agent.Namespace).List(ctx, metav1.ListOptions{FieldSelector: selector})
		if listErr != nil {
			return exits, listErr
		}
		events = append(events, list.Items...)
	}
	at := func(e corev1.Event) time.Time { return cmp.Or(e.LastTimestamp.Time, e.EventTime.Time) }
	slices.SortStableFunc(events, func(a, b corev1.Event) int { return at(a).Compare(at(b)) })
	seen := map[string]bool{}
	return slices.DeleteFunc(append(events, exits...), func(e corev1.Event) bool {
		if !unready[e.InvolvedObject.UID] || seen[eventKey(e)] {
			return true
		}
		seen[eventKey(e)] = true
		return false
	}), err
}

// unreadyObjects returns the UIDs of the release's unready Pods, of its workloads that lack
// Pods, and of its unbound claims. It also returns a synthetic event for each crashed
// container, because kubelet's BackOff event omits the termination message.
func (c Cluster) unreadyObjects(ctx context.Context, agent *appsv1.DaemonSet) (unready map[types.UID]bool, exits []corev1.Event, err error) {
	ours := metav1.ListOptions{LabelSelector: agentclient.NameLabel + "=" + agentclient.Name}
	pods, podsErr := c.Client.CoreV1().Pods(agent.Namespace).List(ctx, ours)
	daemonSets, daemonSetsErr := c.Client.AppsV1().DaemonSets(agent.Namespace).List(ctx, ours)
	replicaSets, replicaSetsErr := c.Client.AppsV1().ReplicaSets(agent.Namespace).List(ctx, ours)
	claims, claimsErr := c.Client.CoreV1().PersistentVolumeClaims(agent.Namespace).List(ctx, metav1.ListOptions{})
	unready = map[types.UID]bool{}
	for _, p := range pods.Items { // client-go returns an empty list with an error
		unready[p.UID] = p.DeletionTimestamp == nil && !agentclient.PodReady(p)
		for _, s := range p.Status.ContainerStatuses {
			if exit := cmp.Or(s.State.Terminated, s.LastTerminationState.Terminated); exit != nil && exit.ExitCode != 0 && !s.Ready {
				exits = append(exits, corev1.Event{
					InvolvedObject: corev1.ObjectReference{Kind: "Pod", Name: p.Name, UID: p.UID}, Reason: cmp.Or(exit.Reason, "Error"),
					Message: fmt.Sprintf("container %s exited with code %d: %s", s.Name, exit.ExitCode, lastError(exit.Message)),
				})
			}
		}
	}
	for _, d := range daemonSets.Items {
		unready[d.UID] = d.Status.CurrentNumberScheduled < d.Status.DesiredNumberScheduled || d.Status.ObservedGeneration < d.Generation
	}
	for _, r := range replicaSets.Items {
		unready[r.UID] = r.Spec.Replicas != nil && r.Status.Replicas < *r.Spec.Replicas
	}
	for _, claim := range claims.Items {
		used := slices.Contains(claimNames(agent), claim.Name) || claim.Labels[agentclient.NameLabel] == agentclient.Name
		unready[claim.UID] = used && claim.Status.Phase != corev1.ClaimBound
	}
	return unready, exits, cmp.Or(podsErr, daemonSetsErr, replicaSetsErr, claimsErr)
}

// lastError shortens a termination message, which is the tail of the container's log, to
// the final "error:" line and its hint, or else to the last line.
func lastError(message string) string {
	message = "\n" + strings.TrimSpace(message)
	if i := strings.LastIndex(message, "\nerror: "); i >= 0 {
		return strings.ReplaceAll(message[i+len("\nerror: "):], "\n", "; ")
	}
	return message[strings.LastIndex(message, "\n")+1:]
}

// eventKey is equal for events that differ only in their object, so that a problem on all
// nodes is printed once.
func eventKey(e corev1.Event) string {
	o := e.InvolvedObject
	return o.Kind + " " + e.Reason + " " + strings.NewReplacer(o.Name, "", string(o.UID), "").Replace(e.Message)
}

func formatEvent(e corev1.Event) string {
	object := e.InvolvedObject.Kind + " " + e.InvolvedObject.Name
	if e.Source.Host != "" {
		object += " on " + e.Source.Host
	}
	return object + ": " + e.Reason + ": " + strings.Join(strings.Fields(e.Message), " ")
}

// eventHint returns the fix for a well-known event, or "".
func eventHint(e corev1.Event) string {
	switch {
	case verify.IsPrivateMountError(e.Message):
		return "the node's mounts are private: run " + verify.SharedMountsHint
	case e.Reason == "ErrImageNeverPull", e.Reason == "InspectFailed", strings.HasPrefix(e.Message, "Failed to pull image"):
		return "check image.repository, image.tag and imagePullSecrets; delete failing supervisor and claim holder Pods afterwards, because upgrades do not replace them"
	case e.Reason == "ProvisioningFailed", e.Reason == "FailedBinding":
		return "recreate the claim with a storageClassName that supports its access mode (`kubectl get storageclass`)"
	case e.Reason == "ExternalProvisioning":
		return "if the claim stays Pending, check that the provisioner of its storage class is running"
	case e.Reason == "Unhealthy" && strings.Contains(e.Message, "statuscode: 503"):
		return "`node-mounts verify` shows why an agent is not ready"
	}
	return ""
}
