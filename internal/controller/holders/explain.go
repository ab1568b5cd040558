package holders

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// This file turns what the API server, the scheduler and kubelet report into a message with a remedy. They give most
// causes only as text, so it has to match their wording. Text that is not recognized gets a general remedy.

// obstacle is why a tenant has no running holder. The zero value means that none is known.
type obstacle struct {
	holder.Problem
	// transient is true if it normally ends by itself. It is then reported only after Config.WaitTimeout.
	transient bool
}

func (o obstacle) exists() bool { return o.Code != "" }

func (o obstacle) asTransient() obstacle {
	o.transient = true
	return o
}

// mentions reports whether text contains one of the phrases.
func mentions(text string, phrases ...string) bool {
	return slices.ContainsFunc(phrases, func(phrase string) bool { return strings.Contains(text, phrase) })
}

func newObstacle(code grant.Code, format string, args ...any) obstacle {
	return obstacle{Problem: holder.Problem{Code: code, Message: fmt.Sprintf(format, args...)}}
}

func refused(format string, args ...any) obstacle {
	return newObstacle(grant.CodeVolumeRefused, format, args...)
}

func failed(format string, args ...any) obstacle {
	return newObstacle(grant.CodeHolderFailed, format, args...)
}

const needsImageVolumes = "the kind image needs the Kubernetes feature ImageVolume, and containerd 2.1 or CRI-O 1.31"

// isRejection reports whether the API server refused a holder, as opposed to being busy or unreachable. A
// webhook chooses its own status code, and one that cannot be called causes an internal error.
func isRejection(err error) bool {
	if _, responded := errors.AsType[*apierrors.StatusError](err); !responded {
		return false
	}
	lostRace := apierrors.IsAlreadyExists(err) || apierrors.IsConflict(err)
	isBusy := apierrors.IsTooManyRequests(err) || apierrors.IsServiceUnavailable(err)
	timedOut := apierrors.IsTimeout(err) || apierrors.IsServerTimeout(err)
	if lostRace || isBusy || timedOut {
		return false
	}
	return !apierrors.IsInternalError(err) || mentions(err.Error(), "webhook")
}

// rejectsTolerations reports whether admission refused a holder because of its tolerations.
func rejectsTolerations(err error) bool {
	return isRejection(err) && mentions(strings.ToLower(err.Error()), "tolerat")
}

func explainRejection(err error, key holder.Key) obstacle {
	text := err.Error()
	remedy := "allow holders in this namespace, or adapt them with the chart's holders values"
	switch {
	case mentions(text, "quota"):
		remedy = "raise the ResourceQuota, or change the chart's holders.resources"
	case key.Kind == grant.KindImage && mentions(text, "spec.volumes[", "volumeMounts[", "volume type"):
		remedy = needsImageVolumes
	case key.Kind == grant.KindImage && mentions(text, "-holder-spec"): // the chart's policy sees the Pod without its image volume
		remedy = "otherwise the API server dropped its image volume: " + needsImageVolumes
	}
	return failed("the API server refused the holder Pod: %s; %s", quote(text), remedy)
}

// explainAltered explains a holder that the agent would not accept.
func explainAltered(h *corev1.Pod, key holder.Key) obstacle {
	if key.Kind == grant.KindImage && !slices.ContainsFunc(h.Spec.Volumes, func(v corev1.Volume) bool { return v.Image != nil }) {
		return failed("the API server dropped the holder Pod's image volume: %s", needsImageVolumes)
	}
	return failed("admission changed the holder Pod's volume or added a volumeMount: exempt Pods with the label %s from mutating webhooks", holder.Label)
}

// hasRun reports whether a finished holder's program was started.
func hasRun(h *corev1.Pod) bool {
	end := containerState(h).Terminated
	return end != nil && end.ContainerID != "" && end.Reason != "StartError"
}

func explainFinished(h *corev1.Pod) obstacle {
	if end := containerState(h).Terminated; end != nil && h.Status.Reason == "" {
		return failed("the holder Pod exited with status %d (%s): check that the chart's holders.image has sh, mkdir, rmdir and sleep, and that holders.resources suffice",
			end.ExitCode, quote(end.Reason, end.Message))
	}
	return failed("kubelet rejected or stopped the holder Pod: %s; make room on the node, or use a Pod on another one", quote(h.Status.Reason, h.Status.Message))
}

// explainPending returns what keeps a holder from running, if anything. claim is nil for an image.
func (c *reconciliation) explainPending(ctx context.Context, h *corev1.Pod, claim *corev1.PersistentVolumeClaim) obstacle {
	if h.Spec.NodeName == "" {
		return c.explainUnscheduled(h, claim)
	}
	if waiting := containerState(h).Waiting; waiting != nil && !podinfo.IsStarting(waiting) {
		return c.explainWaiting(h, waiting)
	}
	if condition(h, corev1.PodReadyToStartContainers).Status == corev1.ConditionTrue { // the events below are outdated
		return obstacle{}
	}
	if e := c.lastWarning(h, "FailedCreatePodSandBox", "FailedCreatePodContainer", "NetworkNotReady"); e != nil {
		return failed("kubelet cannot start the holder Pod: %s; check the node's network plugin and container runtime", quote(e.Reason, e.Message))
	}
	if e := c.lastWarning(h, "FailedMount", "FailedAttachVolume"); e != nil {
		why, moving := explainMountFailure(e)
		onOtherNodes := without(c.holdersOf(h.Namespace, c.key.Source()), func(o *corev1.Pod) bool { return o.Spec.NodeName == h.Spec.NodeName || !isRunning(o) })
		if moving && len(onOtherNodes) > 0 {
			cause := failed("the claim %s is attached to another node", c.key.Name).asTransient()
			return c.explainInUse(ctx, slices.MinFunc(onOtherNodes, byAge), cause, "revoke it from the Pods there, and close its files")
		}
		return why
	}
	return obstacle{}
}

// explainMountFailure explains an event about a volume that cannot be mounted. moving is true if the volume is still
// attached elsewhere, which is normal for some seconds whenever a claim moves to another node.
func explainMountFailure(e *corev1.Event) (why obstacle, moving bool) {
	why = failed("kubelet cannot mount the volume: %s; check the PersistentVolume and its driver on the node", quote(e.Reason, e.Message))
	moving = mentions(e.Message, "Multi-Attach", "Waiting for detach")
	// The node authorizer may learn of a new Pod after kubelet has asked for its claim, volume or Secret. kubelet retries.
	authorizerIsBehind := mentions(e.Message, "no relationship found between node")
	why.transient = moving || authorizerIsBehind
	return why, moving
}

// explainInUse adds to a cause which Pod uses the claim, on which node, and what to do. That user is usually a holder.
// If its node is down, the claim is not released without an administrator, so the result is never transient.
func (c *reconciliation) explainInUse(ctx context.Context, user *corev1.Pod, cause obstacle, remedy string) obstacle {
	c.requeueAt(c.now.Add(pollInterval))
	if node, err := c.node(ctx, user.Spec.NodeName); err == nil && isDown(node) {
		remedy = "that node is not ready; once it is powered off, delete the Node or give it the taint " + corev1.TaintNodeOutOfService + ":NoExecute"
		cause.transient = false
	}
	cause.Message = fmt.Sprintf("%s (%s, on the node %s): %s", cause.Message, user.Name, cmp.Or(user.Spec.NodeName, "of its tenant"), remedy)
	return cause
}

func (c *reconciliation) explainUnscheduled(h *corev1.Pod, claim *corev1.PersistentVolumeClaim) obstacle {
	scheduled := condition(h, corev1.PodScheduled)
	// The scheduler's cache may be behind ours, so what it reports about a claim may be outdated.
	aboutClaim := mentions(strings.ToLower(scheduled.Message), "persistentvolumeclaim")
	if scheduled.Reason == corev1.PodReasonUnschedulable && !aboutClaim {
		reason := schedulerReason(scheduled.Message)
		remedy := "make room on the node"
		switch {
		case reason == "": // the holder's own affinity matches the node
			reason = "it does not match the node selector that admission has added"
			remedy = "correct the node's labels or the namespace's selector"
		case mentions(reason, "persistent volumes"):
			remedy = "create a PersistentVolume for the claim there"
		case mentions(reason, "taint", "unschedulable"):
			remedy = "allow holders to tolerate all taints"
		}
		why := failed("the holder Pod cannot be scheduled on the node %s: %s; %s, or use a Pod on another node", c.key.Node, reason, remedy)
		why.transient = h.Status.NominatedNodeName != "" // it is preempting
		return why
	}
	if claim != nil && claim.Status.Phase != corev1.ClaimBound {
		return c.explainUnbound(claim)
	}
	return failed("the holder Pod has not been scheduled on the node %s: %s; check the scheduler, and which Pods use the volume",
		c.key.Node, cmp.Or(schedulerReason(scheduled.Message), "no reason is given")).asTransient()
}

func (c *reconciliation) explainUnbound(claim *corev1.PersistentVolumeClaim) obstacle {
	if e := c.lastWarning(claim, "ProvisioningFailed", "VolumeMismatch", "FailedBinding"); e != nil {
		return failed("the claim %s gets no volume: %s; check its StorageClass and provisioner", claim.Name, quote(e.Reason, e.Message))
	}
	return failed("the claim %s is still not bound: `kubectl describe pvc %s -n %s` shows what it waits for", claim.Name, claim.Name, claim.Namespace).asTransient()
}

// cannotPull starts the message of every failed pull.
const cannotPull = "kubelet cannot pull "

func (c *reconciliation) explainWaiting(h *corev1.Pod, waiting *corev1.ContainerStateWaiting) obstacle {
	cause, isPull := podinfo.PullError(waiting)
	if !isPull {
		remedy := "check the node's container runtime"
		if c.key.Kind == grant.KindImage {
			remedy = needsImageVolumes
		}
		return failed("kubelet cannot start the holder's container: %s; %s", quote(waiting.Reason, waiting.Message), remedy)
	}
	cause = quote(cause)
	if cause == "" && strings.HasPrefix(c.pending.Message, cannotPull) { // an older kubelet does not repeat the error
		return c.pending
	}
	cause = cmp.Or(cause, waiting.Reason)
	if c.key.Kind != grant.KindImage || isAboutOwnImage(waiting.Message, imageOf(h), c.key.Name) {
		return failed(cannotPull+"the holder's own image %s: %s; set the chart's holders.image to one that nodes can pull without a Secret", imageOf(h), cause)
	}
	return newObstacle(grant.CodePullFailed, cannotPull+"%s: %s; %s", c.key.Name, cause, c.pullRemedy())
}

// pullRemedy also covers an image that was loaded into the node. The error cannot tell that case apart, because registries
// respond to an unknown repository as to a private one. Nor should a tenant learn which images the node has.
func (c *reconciliation) pullRemedy() string {
	const general = "check the reference and the Pod's imagePullSecrets"
	switch {
	case !c.AllowCachedImages:
		return "an image that is only on the node, as after `kind load`, needs a registry or the chart's kinds.image.allowCached; otherwise " + general
	case grant.ImageDigest(c.key.Name) != "":
		return "an image that was loaded into the node needs this name too, from `ctr -n k8s.io images tag`; otherwise " + general
	}
	return general
}

// isAboutOwnImage reports whether a pull error is about the holder's own image and not that of its volume: kubelet
// reports both as the container's reason. The runtime may have added a registry or a tag, and one repository's name may
// contain the other's.
func isAboutOwnImage(message, own, volume string) bool {
	repository := func(reference string) string { return strings.TrimSuffix(grant.PinImage(reference, ""), "@") }
	if repository(own) != repository(volume) {
		own = repository(own)
		volume = repository(volume)
	}
	if mentions(message, own) && mentions(message, volume) {
		return len(own) > len(volume) // The shorter name is then only part of the longer one.
	}
	return mentions(message, own)
}

func condition(p *corev1.Pod, kind corev1.PodConditionType) corev1.PodCondition {
	for _, c := range p.Status.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return corev1.PodCondition{}
}

// lastWarning returns the newest event about an object with one of the reasons, or nil. A repeated event keeps
// its creation time, so two that alternate do not change the result.
func (s *shared) lastWarning(o client.Object, reasons ...string) (last *corev1.Event) {
	for _, found := range s.warnings.Find(o.GetNamespace(), string(o.GetUID())) {
		e := found.(*corev1.Event)
		if !slices.Contains(reasons, e.Reason) {
			continue
		}
		if last == nil || isNewer(e, last) {
			last = e
		}
	}
	return last
}

func isNewer(a, b *corev1.Event) bool {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name)) > 0
}

// Every change of a message is a write to the tenant and a retry by the agent, so what differs between
// attempts is removed (noise) or replaced with an ellipsis (identifiers).
var (
	noise = regexp.MustCompile(`\(combined from similar events\): |rpc error: code = \w+ desc = |` +
		`(?i:pods?) "` + holder.NamePrefix + `[^"]*" is (forbidden|invalid): |, used: [^ ]*[^ ,]`)
	identifiers = regexp.MustCompile(holder.NamePrefix + `[0-9a-f]+-\d+|(sha256:)?\b[0-9a-f]{64}\b|(pvc-)?\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|` +
		`[0-9.]+:\d+->|\d{4}-\d\d-\d\dT[0-9:.]+Z`)
	// schedulerNoise matches the counts of nodes, the other nodes, and the report on preemption.
	schedulerNoise = regexp.MustCompile(`^0/\d+ nodes are available: |(no new claims to deallocate, )?preemption: .*|` +
		`(, )?\d+ node\(s\) didn't (satisfy plugin\(s\) \[NodeAffinity\]|match Pod's node affinity/selector)`)
)

// quote joins the parts of another component's report, and makes it stable and short.
func quote(parts ...string) string {
	parts = slices.DeleteFunc(parts, func(p string) bool { return p == "" })
	text := noise.ReplaceAllString(strings.Join(parts, ": "), "")
	text = identifiers.ReplaceAllStringFunc(text, func(id string) string {
		if strings.HasPrefix(id, "sha256:") || strings.HasPrefix(id, "pvc-") { // these name the image or the volume
			return id
		}
		return "…"
	})
	return podinfo.Quote(text)
}

// schedulerReason returns the part of the scheduler's message that is about the holder's node.
func schedulerReason(message string) string {
	return strings.TrimPrefix(quote(schedulerNoise.ReplaceAllString(message, "")), "1 ")
}
