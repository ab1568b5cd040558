package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// ErrNoCopy means that the Pod's status lists no mounted copy at a target, or that there is no status yet.
var ErrNoCopy = errors.New("no writable copy is mounted there")

// Discard deletes the changes in writable copies, which come from [grant.Status.Copies] or [grant.Status.MountedCopy].
// A copy that is still granted starts again from its base and snapshot, with a new ID. A copy that no longer exists is
// ignored, so the call can be repeated.
//
// Pass the result to [Client.Wait], which returns once the copies are gone. If the status reports [grant.CodeHeld] for
// a target, a process still uses the previous directory, and gets I/O errors there.
//
// The error wraps [ErrPodNotFound], [ErrPodTerminating], [ErrWorkspace], the context's error or an API error.
func (c *Client) Discard(ctx context.Context, pod PodRef, copies ...grant.Copy) (Request, error) {
	return c.update(ctx, pod, mutation{op: opDiscard, discard: copies})
}

func (c *Client) tryDiscard(ctx context.Context, p *corev1.Pod, copies []grant.Copy) (Request, error) {
	if podinfo.IsTerminating(p) {
		return Request{}, ErrPodTerminating
	}
	st, statusErr := grant.DecodeStatus(p.Annotations[c.names.Ready])
	all := grant.DecodeDiscards(p.Annotations[c.names.Discards])
	if statusErr == nil { // without a status, the copies are unknown
		all = all.Pending(st.Copies)
	}
	var own grant.Discards
	for _, discarded := range copies {
		if discarded.Workspace != "" {
			return Request{}, fmt.Errorf("%s %w", discarded.Target, ErrWorkspace)
		}
		own = append(own, discarded.Discard())
	}
	all = slices.DeleteFunc(all, func(d grant.Discard) bool { return slices.Contains(own, d) })
	all = append(all, own...)
	p, err := c.patch(ctx, p, map[string]*string{c.names.Discards: all.Encode()})
	if err != nil {
		return Request{}, err
	}
	req, _ := c.requestOf(p)
	req.Discards = ptr.Deref(own.Encode(), "")
	return req, nil
}
