package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
)

// ErrNotCopyOnWrite means that a target is granted, but not as a valid mount with the mode
// [grant.CopyOnWrite].
var ErrNotCopyOnWrite = errors.New(`not granted with the mode "cow"`)

// CopyOnWriteMount returns the entry of a grant annotation for target. The error is a
// [*NotGrantedError], or wraps [ErrNotCopyOnWrite] or [ErrUnreadableGrant].
func CopyOnWriteMount(annotation, target string) (grant.Mount, error) {
	set := grant.Decode(annotation)
	i := slices.IndexFunc(set.Mounts, func(m grant.Mount) bool { return m.Target == target })
	switch {
	case annotation != "" && set.Invalid != nil:
		return grant.Mount{}, fmt.Errorf("%w: %w", ErrUnreadableGrant, set.Invalid)
	case !slices.Contains(set.Targets(), target):
		return grant.Mount{}, &NotGrantedError{Targets: []string{target}}
	case i < 0 || set.Mounts[i].Mode != grant.CopyOnWrite:
		return grant.Mount{}, fmt.Errorf("%s is %w", target, ErrNotCopyOnWrite)
	}
	return set.Mounts[i], nil
}

// Reset discards the changes in a copy-on-write mount, which then shows its base and snapshot
// again. It also resolves [grant.CodeHasChanges]. The entry keeps its other fields, so it may be
// another writer's.
//
// Pass the result to [Client.Wait], with the target. If the status has [grant.CodeHeld] for it, the
// reset has happened, but a process still uses the previous directory and gets I/O errors there.
//
// Reset returns the errors of [CopyOnWriteMount] and [Client.Add].
func (c *Client) Reset(ctx context.Context, pod PodRef, target string) (Request, error) {
	return c.update(ctx, pod, mutation{op: opReset, apply: func(p *corev1.Pod, current *string) (*string, error) {
		m, err := CopyOnWriteMount(p.Annotations[c.names.Mounts], target)
		if err != nil {
			return nil, err
		}
		return merge(current, []grant.Mount{m.Reset(time.Now())})
	}})
}
