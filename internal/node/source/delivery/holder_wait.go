package delivery

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/node/source/anchor"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	// noHolderTimeout is how long a mount waits while no holder is starting and the controller reports no reason.
	noHolderTimeout = 45 * time.Second
	// unreachableRetryInterval is the delay before the next attempt at a holder that kubelet reports as running,
	// but whose process the agent cannot find or enter.
	unreachableRetryInterval = 50 * time.Millisecond
	// reportTimeout is how long a mount waits for the API server to store its holder's digest.
	reportTimeout = 10 * time.Second
)

// Pods reads the node's Pods from the watch cache, and annotates holders.
type Pods interface {
	Pod(uid string) (plan.Pod, bool)
	Holders(namespace string) []holder.Pod
	// WriteHolderDigest sets a holder's holder.DigestAnnotation.
	WriteHolderDigest(ctx context.Context, namespace string, h holder.Pod, digest string) error
	// Changed returns a channel that is closed after the next change of any Pod.
	Changed() <-chan struct{}
}

var (
	errNoHolder = &Error{
		Code: grant.CodeHolderFailed, MinBackoff: time.Second, MaxBackoff: time.Second, // each attempt waits for one
		Reason: "no holder Pod for it has reached the node, and the controller has reported no reason: check that the Pod has the gateway label, and run `node-mounts verify`",
	}
	errHolderUnreachable = &grant.Refusal{
		Code:    grant.CodeHolderFailed,
		Message: "the agent cannot enter its holder Pod: holders need a default runtime such as runc, without a virtual machine, gVisor or a user namespace",
	}
	errHolderStarting = errors.New("the holder is starting")
)

// awaitAnchor waits until the grant has a running holder, or the controller reports why it has none.
func (d *Holder) awaitAnchor(ctx context.Context, g Grant) (*anchor.Anchor, error) {
	timeout := d.host.Clock.NewTimer(noHolderTimeout)
	defer timeout.Stop()
	for {
		changed := d.Pods.Changed()
		a, err := d.acquire(ctx, g)
		var retry <-chan time.Time
		expired := timeout.C()
		starting := errors.Is(err, errHolderStarting)
		switch {
		case starting:
			expired = nil // pulling an image may take much longer
		case errors.Is(err, errHolderUnreachable):
			retry = time.After(unreachableRetryInterval)
		case !errors.Is(err, errNoHolder):
			return a, err
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-expired:
			return nil, err
		case <-changed:
		case <-retry:
		}
		if starting {
			timeout.Reset(noHolderTimeout)
		}
	}
}

// acquire returns the anchor of a running holder, or the reason why there is none now.
func (d *Holder) acquire(ctx context.Context, g Grant) (*anchor.Anchor, error) {
	pod, _ := d.Pods.Pod(g.Pod.UID) // if it is gone, no holder matches and the agent cancels ctx
	key, _ := holder.KeyFor(pod, g.Kind(), g.Source())
	problem, hasProblem := holder.DecodeProblems(pod.HolderProblems)[key.Source()]
	reported := &grant.Refusal{Code: problem.Code, Message: problem.Message}
	if problem.Code == grant.CodeVolumeRefused { // it may have become known only after a holder had started
		return nil, reported
	}
	var reason error = errNoHolder
	holders := d.Pods.Holders(pod.Namespace)
	slices.SortFunc(holders, holder.ByPreference)
	for _, h := range holders {
		switch {
		case !h.Serves(key, pod.UID):
		case h.MayBeCached && !d.AllowCachedImages:
			// No registry has checked that this Pod may read the image. The controller replaces such a holder.
		case h.ContainerID == "":
			reason = errHolderStarting
		default:
			a, err := d.anchors.Acquire(ctx, h)
			if errors.Is(err, anchor.ErrNotRunning) {
				reason = errHolderUnreachable
				hasProblem = false // a holder has started, so the reported problem is outdated
				continue
			}
			if err != nil {
				return nil, err
			}
			d.reportDigest(ctx, pod.Namespace, h, a.Ref().Digest)
			if granted := grant.ImageDigest(key.Name); granted == "" || granted == a.Ref().Digest {
				return a, nil
			}
			a.Done() // The annotation was wrong. Its correction makes the controller start another holder.
		}
	}
	if hasProblem {
		return nil, reported
	}
	return nil, reason
}

// reportDigest annotates the holder of a tag with its volume's digest. That precedes the mount's status, from which
// grants learn the digest. After a failure the mount proceeds, and the digest needs its own holder until the next mount
// by the tag.
func (d *Holder) reportDigest(ctx context.Context, namespace string, h holder.Pod, digest string) {
	namesDigest := h.Source == h.DigestSource()
	if namesDigest || h.TagDigest == digest {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	if err := d.Pods.WriteHolderDigest(ctx, namespace, h, digest); err != nil {
		d.Config.Log.Warn("reporting the digest of a holder", "holder", h.Name, "error", err)
	}
}
