package install

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// reasons finds out why agents are not ready where their Pods do not say it.
func (c Cluster) reasons(ctx context.Context, set *appsv1.DaemonSet, pods []corev1.Pod, before rollout, now *rollout) {
	// Failed is an image's or a container's, whose state says more.
	warnings := c.newest(ctx, set.Namespace, "type=Warning,reason!=Failed,reason!=MissingClusterDNS")
	if row, found := c.unbound(ctx, set); found {
		now.concerns(before, row)
		return
	}
	if refused := warnings[set.UID].Message; refused != "" && len(pods) == 0 {
		now.concerns(before, newRow(rowAgent, "", verify.Fail, refused, ""))
		return
	}
	said := map[string]string{} // by node; "" is a Pod that has none yet
	ask := map[string]bool{}
	for i := range pods {
		p := &pods[i]
		since, fails := now.since[p.Spec.NodeName]
		switch {
		case p.DeletionTimestamp != nil, agentclient.PodReady(*p):
		case !fails:
			said[p.Spec.NodeName] = warnings[p.UID].Message
		case time.Since(since) > c.patience()/3: // kubelet looks whether it is ready every 5 seconds
			ask[p.Spec.NodeName] = true
		}
	}
	for _, answer := range c.unready(ctx, ask) {
		if answer.View != nil {
			said[answer.Node] = answer.View.Reason
		}
	}
	for i, row := range now.rows {
		if row.Status == verify.Fail && row.Detail == "" {
			now.rows[i].Detail = cmp.Or(said[row.Node], said[""])
		}
	}
}

// unready asks the agents of these nodes.
func (c Cluster) unready(ctx context.Context, nodes map[string]bool) []agentclient.Response {
	if c.Agents == nil || len(nodes) == 0 {
		return nil
	}
	found, err := c.Agents.List(ctx)
	if err != nil {
		return nil
	}
	of := slices.DeleteFunc(found.Agents, func(a agentclient.Agent) bool { return !nodes[a.Node] })
	return agentclient.DescribeAll(ctx, c.Agents, of, agentclient.DefaultTimeout)
}

// fault is what keeps a Pod's container from running and does not pass by itself, with
// what to do. "" is that nothing is known to be wrong.
func fault(p *corev1.Pod) (reason, hint string) {
	for _, s := range p.Status.ContainerStatuses {
		wait, end := s.State.Waiting, cmp.Or(s.State.Terminated, s.LastTerminationState.Terminated)
		switch {
		case s.Ready:
		case wait != nil && verify.IsPrivateMountError(wait.Message), end != nil && verify.IsPrivateMountError(end.Message):
			return "the node's mounts are private: no agent can start there", verify.SharedMountsHint
		case wait != nil && strings.Contains(wait.Reason, "Image"):
			return fmt.Sprintf("the image %s cannot be pulled: %s", s.Image, cmp.Or(wait.Message, wait.Reason)),
				"set image.repository and image.tag to an image that the nodes reach, and imagePullSecrets where it needs a password"
		case end != nil && end.ExitCode != 0:
			return lastWords(*end)
		case wait != nil && wait.Reason != "ContainerCreating" && wait.Reason != "PodInitializing":
			return strings.TrimSuffix(wait.Reason+": "+wait.Message, ": "), ""
		}
	}
	return "", ""
}

// lastWords are the error that an agent has ended with, and its hint.
func lastWords(end corev1.ContainerStateTerminated) (reason, hint string) {
	for line := range strings.Lines(end.Message) {
		line = strings.TrimSpace(line)
		if text, is := strings.CutPrefix(line, "hint: "); is {
			hint = text
		} else if line != "" {
			reason = strings.TrimPrefix(line, "error: ")
		}
	}
	return fmt.Sprintf("its agent ends with %d: %s", end.ExitCode, cmp.Or(reason, end.Reason)), hint
}

// unbound tells of a claim that cannot be bound. One that waits for its first consumer
// is well.
func (c Cluster) unbound(ctx context.Context, set *appsv1.DaemonSet) (row Row, found bool) {
	for _, name := range claimNames(set) {
		claim, err := c.Client.CoreV1().PersistentVolumeClaims(set.Namespace).Get(ctx, name, metav1.GetOptions{})
		reason := "it does not exist"
		switch {
		case notfound.IsConfirmed(err, "persistentvolumeclaims", name):
		case err != nil || claim.Status.Phase == corev1.ClaimBound:
			continue
		default:
			// ExternalProvisioning comes every 15 seconds, whatever the provisioner says.
			last := c.newest(ctx, set.Namespace, "reason!=ExternalProvisioning,involvedObject.uid="+string(claim.UID))[claim.UID]
			if last.Type != corev1.EventTypeWarning && last.Reason != "FailedBinding" {
				continue
			}
			reason = last.Message
		}
		return newRow(
			rowClaim, "", verify.Fail, fmt.Sprintf("the claim %s cannot be bound: %s", name, reason),
			"make the claim anew, with a storageClassName that can be ReadWriteMany (`kubectl get storageclass`); on a cluster of one node ReadWriteOnce will do",
		), true
	}
	return row, false
}

// newest are the last events about objects, by the object. Who may not read events
// gets none.
func (c Cluster) newest(ctx context.Context, namespace, selector string) map[types.UID]corev1.Event {
	out := map[types.UID]corev1.Event{}
	list, err := c.Client.CoreV1().Events(namespace).List(ctx, metav1.ListOptions{FieldSelector: selector})
	if err != nil {
		return out
	}
	at := func(e corev1.Event) time.Time { return cmp.Or(e.LastTimestamp.Time, e.EventTime.Time) }
	slices.SortStableFunc(list.Items, func(a, b corev1.Event) int {
		// Of one second, the warning: a provisioner that begins may fail at once.
		return cmp.Or(at(a).Compare(at(b)), cmp.Compare(a.Type, b.Type))
	})
	for _, e := range list.Items {
		out[e.InvolvedObject.UID] = e
	}
	return out
}
