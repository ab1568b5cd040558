package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Wait blocks until the agent reports a final status for req: everything is mounted, or something
// has failed. A failed mount is not an error; check the State of the status. The agent reports
// nothing while a mount is pending, so one slow repository or image pull delays the whole set. Wait
// keeps waiting after a transient code ([grant.Code.Transient]) and ignores a stale status
// ([IsStale]). If targets are given, it also ignores failures of other targets.
//
// Wait survives closed watches and API server outages until ctx is done. Give ctx a deadline,
// because no status ever arrives from a node without an agent. Without the permission to watch the
// Pod, it polls.
//
// The error wraps [ErrPodNotFound], [ErrPodTerminating], [ErrSuperseded], a non-retriable API
// error, or the context's error together with the pending targets and the last API error. With an
// error, Wait returns the last status for req, or the zero Status if there was none.
func (c *Client) Wait(ctx context.Context, req Request, targets ...string) (grant.Status, error) {
	w := waiter{c: c, req: req, targets: targets}
	return w.wait(ctx)
}

// IsStale reports whether the mounts that st lists may no longer exist, although the annotation is
// still on the Pod: the containers that it was written for have exited, as after a reboot, or the
// node is down. Treat a stale status as absent. After a plain container restart the agent writes it
// again.
func IsStale(p *corev1.Pod, st grant.Status) bool {
	isOnLostNode := len(st.Mounted) > 0 && podinfo.NodeLost(p.Status)
	return isOnLostNode || st.IsStale(podinfo.RunningContainers(p.Status))
}

// pendingKeys returns the keys of st.Failed that have a transient code, or nil if the status is
// final. One permanent failure makes it final, because waiting cannot make the set ready. If
// targets is empty, all keys count.
func pendingKeys(st grant.Status, targets []string) []string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(st.Failed)) {
		code := st.Failed[key]
		requested := slices.Contains(targets, key)
		switch {
		case len(targets) > 0 && !requested && key != grant.WholeSet:
		case requested && code == grant.CodeHeld && slices.Contains(st.Mounted, key): // the held mount is the one that was replaced
		case !code.Transient():
			return nil
		default:
			out = append(out, fmt.Sprintf("%s (%s)", key, code))
		}
	}
	return out
}

// wait watches the Pod, reconnecting with backoff, until the status is final.
func (w *waiter) wait(ctx context.Context) (grant.Status, error) {
	var lastErr error
	for backoff := newBackoff(); ; {
		start := time.Now()
		done, err := w.getAndWatch(ctx)
		switch {
		case done && err == nil:
			return w.last, nil
		case done:
			return w.last, podError("wait for", w.req.PodRef, err)
		case ctx.Err() != nil:
		case notfound.IsThrottled(err): // never sent, so the previous error still applies
			err = lastErr
		case err == nil: // the watch has closed
		case !w.connected, !isRetriable(err):
			return w.last, podError("wait for", w.req.PodRef, err)
		}
		lastErr = err
		if time.Since(start) > backoff.Cap {
			backoff = newBackoff()
		}
		if ctxErr := sleep(ctx, backoff.Step()); ctxErr != nil {
			return w.last, podError("wait for", w.req.PodRef, w.timeoutError(ctxErr, lastErr))
		}
	}
}

// timeoutError adds the pending targets and the last API error, if any, to the context's error.
func (w *waiter) timeoutError(ctxErr, lastErr error) error {
	if errors.Is(lastErr, ctxErr) {
		lastErr = nil
	}
	if pending := pendingKeys(w.last, w.targets); len(pending) > 0 {
		ctxErr = fmt.Errorf("%w: still pending: %s", ctxErr, strings.Join(pending, ", "))
	}
	if lastErr != nil {
		ctxErr = fmt.Errorf("%w: %w", ctxErr, lastErr)
	}
	return ctxErr
}

// waiter holds the state of one Wait call.
type waiter struct {
	c       *Client
	req     Request
	targets []string
	last    grant.Status // the most recent status for req
	// connected is set after the first successful request. An error before that probably means a
	// misconfigured client, and is not retried.
	connected bool
}

// getAndWatch reads the Pod and watches it. It returns done if the status is final, or, with an
// error, if no status will come. Otherwise the watch has closed and the caller should retry.
func (w *waiter) getAndWatch(ctx context.Context) (done bool, err error) {
	p, err := w.c.getPod(ctx, w.req.PodRef)
	if err != nil {
		return errors.Is(err, ErrPodNotFound), err
	}
	w.connected = true
	if done, err := w.observe(p); done {
		return done, err
	}
	events, err := w.c.pods.Pods(p.Namespace).Watch(ctx, metav1.ListOptions{
		FieldSelector:   fields.OneTermEqualSelector(metav1.ObjectNameField, p.Name).String(),
		ResourceVersion: p.ResourceVersion,
	})
	if apierrors.IsResourceExpired(err) || apierrors.IsGone(err) || apierrors.IsForbidden(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer events.Stop()
	for {
		select {
		case <-ctx.Done():
			return false, nil
		case e, ok := <-events.ResultChan():
			if !ok || e.Type == watch.Error {
				return false, nil // the next Get reports the error, if there is one
			}
			p, isPod := e.Object.(*corev1.Pod)
			switch {
			case !isPod: // a bookmark
			case e.Type == watch.Deleted:
				return true, ErrPodNotFound
			default:
				if done, err := w.observe(p); done {
					return done, err
				}
			}
		}
	}
}

// observe records the Pod's status if it is for req, and reports whether the wait is over.
func (w *waiter) observe(p *corev1.Pod) (done bool, err error) {
	if p.UID != w.req.UID {
		return true, ErrPodNotFound
	}
	hasGrant := podinfo.Annotation(p, w.c.names.Mounts) != nil
	discards := grant.DecodeDiscards(w.req.Discards)
	hasNothingToReport := !hasGrant && len(discards) == 0
	if hasNothingToReport || p.Annotations[w.c.names.Mounts] != w.req.Annotation {
		return true, ErrSuperseded
	}
	w.last = grant.Status{}
	if text := podinfo.Annotation(p, w.c.names.Ready); text != nil {
		// An unparsable status was not written by the agent.
		if st, err := grant.DecodeStatus(*text); err == nil && st.Hash == w.req.Hash && !IsStale(p, st) {
			w.last = st
			if len(pendingKeys(st, w.targets)) == 0 && len(discards.Pending(st.Copies)) == 0 {
				return true, nil
			}
		}
	} else if !hasGrant && podinfo.Annotation(p, w.c.names.Discards) == nil {
		return true, nil // another writer has removed the completed discards, and with them the status
	}
	endsBeforeMounting := podinfo.IsTerminating(p) && !w.req.onlyRevokes()
	if podinfo.IsFinished(p) || endsBeforeMounting {
		return true, ErrPodTerminating
	}
	return false, nil
}

// isRetriable reports whether an error is a connection failure, a 5xx or a 429.
func isRetriable(err error) bool {
	var status apierrors.APIStatus
	if !errors.As(err, &status) || apierrors.IsUnexpectedServerError(err) {
		return true // not from an API server, but for example from a load balancer
	}
	code := status.Status().Code
	return code >= http.StatusInternalServerError || code == http.StatusTooManyRequests
}
