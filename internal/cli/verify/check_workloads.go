package verify

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

// workload is the status of a DaemonSet or a Deployment of the chart.
type workload struct {
	metav1.ObjectMeta

	desired, ready int32
	// needed is how many ready Pods it takes to serve every node.
	needed int32
	// rollingOut is true while Pods of an earlier spec remain, unless they are replaced only by hand.
	rollingOut bool
	// failure is why Pods cannot be created, if the status has it.
	failure string
}

func daemonSetWorkload(ds appsv1.DaemonSet) workload {
	s := ds.Status
	outdated := s.UpdatedNumberScheduled < s.DesiredNumberScheduled && ds.Spec.UpdateStrategy.Type != appsv1.OnDeleteDaemonSetStrategyType
	return workload{
		ObjectMeta: ds.ObjectMeta, desired: s.DesiredNumberScheduled, ready: s.NumberReady, needed: max(s.DesiredNumberScheduled, 1),
		rollingOut: outdated || s.ObservedGeneration < ds.Generation,
	}
}

func deploymentWorkload(d appsv1.Deployment) workload {
	s := d.Status
	w := workload{
		ObjectMeta: d.ObjectMeta, desired: ptr.Deref(d.Spec.Replicas, 1), ready: s.ReadyReplicas, needed: 1,
		rollingOut: s.UpdatedReplicas < s.Replicas || s.ObservedGeneration < d.Generation,
	}
	for _, c := range s.Conditions {
		if c.Type == appsv1.DeploymentReplicaFailure && c.Status == corev1.ConditionTrue {
			w.failure = c.Reason + ": " + c.Message
		}
	}
	return w
}

func checkDaemonSet(f Facts) []Result {
	switch {
	case f.DaemonSets.Err != nil:
		return readFailure("the agents' DaemonSet", f.DaemonSets.Err)
	case f.Configs.Err != nil:
		return single(Fail, oneLine(f.Configs.Err))
	case len(f.DaemonSets.Value) == 0:
		return single(Fail, "no DaemonSet has the labels "+agentclient.Selector+" in namespace "+strings.Join(f.SearchedNamespaces, ", ")+" (--agent-namespace selects another)")
	}
	var all []Result
	for _, ds := range f.DaemonSets.Value {
		r := f.checkWorkload(daemonSetWorkload(ds))
		if len(f.DaemonSets.Value) > 1 || r.Status != OK {
			r.Detail = ds.Namespace + "/" + ds.Name + ": " + r.Detail
		}
		all = append(all, r)
	}
	return all
}

func checkComponents(f Facts) []Result {
	if err := firstError(f.OtherDaemonSets.Err, f.Deployments.Err); err != nil {
		return readFailure("the release's workloads", err)
	}
	var workloads []workload
	for _, ds := range f.OtherDaemonSets.Value {
		workloads = append(workloads, daemonSetWorkload(ds))
	}
	for _, d := range f.Deployments.Value {
		workloads = append(workloads, deploymentWorkload(d))
	}
	if len(workloads) == 0 {
		return single(Skip, "there are no other components")
	}
	var all []Result
	for _, w := range workloads {
		r := f.checkWorkload(w)
		r.Detail = w.Labels[agentclient.ComponentLabel] + ": " + r.Detail
		all = append(all, r)
	}
	return all
}

func (f Facts) checkWorkload(w workload) Result {
	r := Result{Status: OK, Detail: fmt.Sprintf("%d/%d ready", w.ready, w.desired)}
	switch {
	case w.ready < w.needed:
		r.Status = Fail
	case w.rollingOut:
		r.Status, r.Detail = Warn, r.Detail+", rolling out"
	case w.ready < w.desired:
		r.Status = Warn
	default:
		return r
	}
	if reason := f.whyNotReady(w); reason != "" {
		r.Detail += ": " + reason
		r.Hint = startHint(reason)
	}
	return r
}

// whyNotReady returns what Kubernetes reports about one unready Pod of a workload, or else about the
// workload itself.
func (f Facts) whyNotReady(w workload) string {
	for _, p := range f.ReleasePods {
		isOwn := p.Namespace == w.Namespace && p.Labels[agentclient.ComponentLabel] == w.Labels[agentclient.ComponentLabel]
		if isOwn && p.DeletionTimestamp == nil && !agentclient.PodReady(p) {
			detail := fmt.Sprintf("Pod %s on %s: %s", p.Name, cmp.Or(p.Spec.NodeName, "no node"), agentclient.WaitingReason(&p))
			return withEvent(detail, f.lastEvent(p.UID, corev1.EventTypeWarning))
		}
	}
	return cmp.Or(w.failure, f.lastEvent(w.UID, corev1.EventTypeWarning))
}

// lastEvent describes an object's newest Event of a type, or returns "". It skips back-offs, which hide
// their cause.
func (f Facts) lastEvent(object types.UID, eventType string) (text string) {
	var newest time.Time
	for _, e := range f.Events {
		at := cmp.Or(e.LastTimestamp.Time, e.EventTime.Time)
		isBackOff := e.Reason == "BackOff" || strings.HasPrefix(e.Message, "Error: ErrImagePull") || strings.HasPrefix(e.Message, "Error: ImagePullBackOff")
		matches := e.InvolvedObject.UID == object && e.Type == eventType && !isBackOff
		if matches && !at.Before(newest) {
			newest = at
			text = e.Reason + ": " + strings.Join(strings.Fields(e.Message), " ")
		}
	}
	return text
}

// withEvent appends an Event to a detail, unless it repeats the detail.
func withEvent(detail, event string) string {
	if _, message, _ := strings.Cut(event, ": "); strings.Contains(detail, strings.TrimPrefix(message, "Error: ")) {
		return detail
	}
	return detail + "; " + event
}

// sharedMountsHint is the fix for a node whose mounts are private.
const sharedMountsHint = "The node's mounts are private: run `mount --make-rshared /` on it, and make that permanent with a systemd unit that runs before kubelet."

// isPrivateMountError matches the wording of both containerd and CRI-O: HostToContainer needs "a shared
// or slave mount", Bidirectional "a shared mount".
func isPrivateMountError(message string) bool {
	return strings.Contains(message, "is not a shared mount") || strings.Contains(message, "is not a shared or slave mount")
}

// startHint returns the fix for a well-known reason why a Pod does not start, or "".
func startHint(reason string) string {
	switch {
	case isPrivateMountError(reason):
		return sharedMountsHint
	case strings.Contains(reason, "ErrImage"), strings.Contains(reason, "ImagePullBackOff"), strings.Contains(reason, "InvalidImageName"):
		return "Check the Helm values image.repository, image.tag and imagePullSecrets. Then delete failing supervisor and keep-mounted Pods, because upgrades do not replace them."
	case strings.Contains(reason, "violates PodSecurity"):
		return "The agent is privileged: label the release's namespace " + EnforceLabel + "=privileged."
	}
	return ""
}
