package workspaces

import (
	"slices"

	"k8s.io/apimachinery/pkg/api/equality"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file makes the pins in the head follow spec.pins.

// planUnpins ends the pins that the spec no longer lists, and those of forks that are gone. The pins of an earlier
// Workspace stay, so that a manifest or a template without them loses no checkpoint.
func (p *planner) planUnpins() {
	next := p.head
	for _, id := range p.endedForks {
		next.RemoveFork(id)
	}
	for _, pin := range p.head.Pins {
		isListed := slices.ContainsFunc(p.w.Spec.Pins, func(listed v1alpha1.Pin) bool { return listed.Checkpoint == pin.Checkpoint })
		if pin.ObjectUID == string(p.w.UID) && !isListed {
			next.RemoveUserPin(pin.Checkpoint)
		}
	}
	if !equality.Semantic.DeepEqual(next.Pins, p.head.Pins) && p.ownsHead() {
		p.record = next
		p.require(recordUnpins)
	}
}

// planPins shows the pins and the forks in the status, and adds the new entries of spec.pins to the head.
func (p *planner) planPins() {
	w := p.w
	results := slices.Concat(p.refusedPins, w.Status.Pins)
	w.Status.Pins = describePins(w, p.head)
	w.Status.Forks = catalog.ForkNames(p.head)
	for _, desired := range w.Spec.Pins {
		refused := slices.IndexFunc(results, func(result v1alpha1.PinStatus) bool {
			return result.Pin == desired && result.Reason != v1alpha1.ReasonPinned
		})
		switch {
		case p.head.PinOf(desired.Checkpoint).ObjectUID == string(w.UID):
		case refused >= 0: // for good, because a later checkpoint may get that number
			w.Status.Pins = append(w.Status.Pins, results[refused])
		default:
			p.newPins = append(p.newPins, desired)
		}
	}
	if len(p.newPins) > 0 && p.ownsHead() {
		p.require(recordPins)
	}
}

// describePins returns the pins that users have set in a head.
func describePins(w *v1alpha1.Workspace, head records.Record) (pins []v1alpha1.PinStatus) {
	for _, c := range head.Checkpoints {
		pinnedBy := head.PinOf(c.Number).ObjectUID
		described := describeCheckpoint(c)
		if pinnedBy != "" && described.Number > 0 {
			pin := v1alpha1.Pin{Checkpoint: described.Number, Digest: described.Digest}
			pins = append(pins, v1alpha1.PinStatus{Pin: pin, Reason: v1alpha1.ReasonPinned, Adopted: pinnedBy != string(w.UID)})
		}
	}
	return pins[:min(len(pins), records.MaxPins)]
}
