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

// Wait returns the status of the set when it is final: everything is mounted, or
// something has failed. The agent writes none while a mount is pending, so a slow
// repository delays the status of the whole set. A Pod whose container is late
// ([grant.Code.Passes]) does not end the wait, because another status follows. With
// targets, failures of other targets do not end it either. A status that reports
// failures is no error: look at its State. A [Stale] status counts as none.
//
// It waits through the end of a watch and through an API that is away for a
// while, until ctx ends. Errors: ErrGone, ErrEnding, ErrSuperseded, that of ctx
// (with what is missing by the last answer, and with the API's last error, if that
// was failing), or the API's where it refuses. The Status beside an error is the last
// answer to the set, the zero one where there was none. Give ctx a deadline: where no
// agent runs, nothing is ever answered.
func (c *Client) Wait(ctx context.Context, req Request, targets ...string) (grant.Status, error) {
	w := waiter{c: c, req: req, missing: func(st grant.Status) []string { return pendingKeys(st, targets) }}
	return w.wait(ctx)
}

// WaitFirst is like Wait, but also returns the status in which the agent reports, after
// a minute, that the Pod has not started.
func (c *Client) WaitFirst(ctx context.Context, req Request) (grant.Status, error) {
	w := waiter{c: c, req: req, missing: func(grant.Status) []string { return nil }}
	return w.wait(ctx)
}

// IsStale reports whether the mounts that st lists may be gone, although the annotation is still
// on the Pod: the containers it was written for no longer run, as after a reboot, or the node is
// down. Treat a stale status like none. After a mere container restart the agent writes it again.
func IsStale(p *corev1.Pod, st grant.Status) bool {
	return st.IsStale(podinfo.RunningContainers(p.Status)) || len(st.Mounted) > 0 && podinfo.NodeLost(p.Status)
}

// pendingKeys are the keys of what is not there yet by an answer that is not final, and
// none by one that is. Where something has failed, waiting for the rest makes nothing
// ready. Without targets all keys count.
func pendingKeys(st grant.Status, targets []string) []string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(st.Failed)) {
		code, mine := st.Failed[key], slices.Contains(targets, key)
		switch {
		case len(targets) > 0 && !mine && key != grant.WholeSet:
		case mine && code == grant.CodeHeld && slices.Contains(st.Mounted, key): // what is held is the mount before
		case !code.Transient():
			return nil
		default:
			out = append(out, fmt.Sprintf("%s (%s)", key, code))
		}
	}
	return out
}

// wait goes on until nothing is missing.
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
		case notfound.IsThrottled(err): // nobody was asked: what was wrong before still is
			err = lastErr
		case err != nil && (!w.connected || !isRetriable(err)):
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

// timeoutError is the end of a wait's context, with what is missing and what is wrong
// with the API, where something is.
func (w *waiter) timeoutError(ctxErr, lastErr error) error {
	if errors.Is(lastErr, ctxErr) {
		lastErr = nil
	}
	if left := w.missing(w.last); len(left) > 0 {
		ctxErr = fmt.Errorf("%w: not there yet: %s", ctxErr, strings.Join(left, ", "))
	}
	if lastErr != nil {
		ctxErr = fmt.Errorf("%w: %w", ctxErr, lastErr)
	}
	return ctxErr
}

// waiter is one call of Wait.
type waiter struct {
	c   *Client
	req Request
	// missing is what an answer leaves to wait for, nothing when it ends the wait.
	missing func(grant.Status) []string
	last    grant.Status // the answer that the Pod had when it was seen last
	// connected: the API has answered once. What fails before that is a client that
	// is set up wrongly, and no use waiting for.
	connected bool
}

// getAndWatch looks at the Pod and watches it until the answer is there (done), there
// will be none (done, with an error), or the watch ends. Watches do end.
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
	if apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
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
				return false, nil // the next look tells what is wrong, if anything is
			}
			p, isPod := e.Object.(*corev1.Pod)
			switch {
			case !isPod: // a bookmark, at most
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

// observe reads the Pod's answer if it is one to the set, and says whether there
// is nothing left to wait for.
func (w *waiter) observe(p *corev1.Pod) (done bool, err error) {
	if p.UID != w.req.UID {
		return true, ErrPodNotFound
	}
	if now := annotation(p, w.c.names.Mounts); now == nil || *now != w.req.Annotation {
		return true, ErrSuperseded
	}
	w.last = grant.Status{}
	if text := annotation(p, w.c.names.Ready); text != nil {
		// What cannot be read is not the agent's.
		if st, err := grant.DecodeStatus(*text); err == nil && st.Hash == w.req.Hash && !IsStale(p, st) {
			w.last = st
			if len(w.missing(st)) == 0 {
				return true, nil
			}
		}
	}
	if isFinished(p) || isTerminating(p) && !w.req.onlyRevokes() {
		return true, ErrPodTerminating
	}
	return false, nil
}

// isRetriable tells whether an error of the API may pass by waiting: nobody answered,
// or the server says that it is not well. One that refuses goes on refusing.
func isRetriable(err error) bool {
	var status apierrors.APIStatus
	if !errors.As(err, &status) || apierrors.IsUnexpectedServerError(err) {
		return true // not an API server's word: a load balancer between two of them, say
	}
	code := status.Status().Code
	return code >= http.StatusInternalServerError || code == http.StatusTooManyRequests
}
