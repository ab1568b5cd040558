package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// maxPins is the API's limit on a Workspace's spec.pins.
const maxPins = 16

// Pin protects a checkpoint from pruning until [Workspaces.Unpin] is called. It succeeds if the checkpoint is pinned
// already. Pass the result of [WhoAmI] as caller, or nil for a service.
//
// A refusal is a [*MountError], such as [v1alpha1.ReasonLimitExceeded] or [v1alpha1.ReasonCheckpointNotFound]. After any
// other error, the checkpoint may still become pinned.
func (c *Workspaces) Pin(ctx context.Context, checkpoint Checkpoint, caller *v1alpha1.Author) error {
	if err := checkpoint.requireSaved(); err != nil {
		return err
	}
	number := checkpoint.Number
	w, err := c.update(ctx, checkpoint.Namespace, checkpoint.Workspace, caller, func(w *v1alpha1.Workspace) {
		if !requestsPin(w, number) && len(w.Spec.Pins) < maxPins {
			w.Spec.Pins = append(w.Spec.Pins, v1alpha1.Pin{Checkpoint: number, Digest: checkpoint.Digest})
		}
	})
	if err != nil {
		return err
	}
	if !requestsPin(w, number) {
		return &MountError{Reason: v1alpha1.ReasonLimitExceeded, Message: fmt.Sprintf("the workspace %s has %d pins, which is the limit: unpin a checkpoint", w.Name, maxPins)}
	}
	w, err = c.follow(ctx, w, func(w *v1alpha1.Workspace) bool {
		result := pinStatus(w, number)
		isDecided := hasCurrentStatus(w) && result.Reason != "" && !result.Adopted
		return isDecided || !requestsPin(w, number)
	})
	if err != nil {
		return err
	}
	if !requestsPin(w, number) {
		return ErrOvertaken
	}
	result := pinStatus(w, number)
	if result.Reason != v1alpha1.ReasonPinned {
		// A refusal is final for as long as its entry stays, and would also be the result of the next attempt.
		return errors.Join(&MountError{Reason: result.Reason, Message: result.Message}, c.removePin(ctx, checkpoint, caller))
	}
	return checkpoint.requireDigest(result.Digest)
}

// Unpin removes a checkpoint's pin, so that the checkpoint can be pruned once no fork needs it. It succeeds if the
// checkpoint is not pinned. Pass the result of [WhoAmI] as caller, or nil for a service.
func (c *Workspaces) Unpin(ctx context.Context, checkpoint Checkpoint, caller *v1alpha1.Author) error {
	w, err := c.Require(ctx, checkpoint.Namespace, checkpoint.Workspace)
	if err != nil {
		return err
	}
	w, err = c.follow(ctx, w, hasCurrentStatus)
	if err != nil {
		return err
	}
	pin := pinStatus(w, checkpoint.Number)
	if err := checkpoint.requireDigest(pin.Digest); err != nil {
		return err
	}
	if pin.Adopted { // the pin of an earlier Workspace can end only after this spec has listed it
		if err := c.Pin(ctx, checkpoint, caller); err != nil {
			return err
		}
	}
	return c.removePin(ctx, checkpoint, caller)
}

// removePin removes an entry of spec.pins, and waits until the controller has acted on that.
func (c *Workspaces) removePin(ctx context.Context, checkpoint Checkpoint, caller *v1alpha1.Author) error {
	number := checkpoint.Number
	w, err := c.update(ctx, checkpoint.Namespace, checkpoint.Workspace, caller, func(w *v1alpha1.Workspace) {
		w.Spec.Pins = slices.DeleteFunc(w.Spec.Pins, func(p v1alpha1.Pin) bool { return p.Checkpoint == number })
	})
	if err != nil {
		return err
	}
	_, err = c.follow(ctx, w, func(w *v1alpha1.Workspace) bool {
		pin := pinStatus(w, number)
		hasEnded := pin.Reason == "" || pin.Adopted
		isSettled := hasEnded || requestsPin(w, number) // another caller may have pinned it again
		return hasCurrentStatus(w) && isSettled
	})
	return err
}

// requireDigest refuses a pin of other content with the same number. It needs both digests for that.
func (c Checkpoint) requireDigest(pinned string) error {
	if c.Digest == "" || pinned == "" || c.Digest == pinned {
		return nil
	}
	return &MountError{Reason: v1alpha1.ReasonCheckpointNotFound, Message: fmt.Sprintf("the checkpoint %d of the workspace %s has another digest", c.Number, c.Workspace)}
}

// hasCurrentStatus reports whether the controller has seen the present spec of w.
func hasCurrentStatus(w *v1alpha1.Workspace) bool {
	return w.ReadyCondition().Reason != v1alpha1.ReasonWaitingForController
}

func requestsPin(w *v1alpha1.Workspace, number int64) bool {
	return slices.ContainsFunc(w.Spec.Pins, func(p v1alpha1.Pin) bool { return p.Checkpoint == number })
}

// pinStatus returns the entry of status.pins for a checkpoint, or the zero value.
func pinStatus(w *v1alpha1.Workspace, number int64) v1alpha1.PinStatus {
	i := slices.IndexFunc(w.Status.Pins, func(p v1alpha1.PinStatus) bool { return p.Checkpoint == number })
	if i < 0 {
		return v1alpha1.PinStatus{}
	}
	return w.Status.Pins[i]
}
