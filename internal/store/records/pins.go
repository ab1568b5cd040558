package records

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// This file contains the pins of a workspace, and the reference of a fork to its parent (docs/design/store.md#forks).
// Only the workspace controller adds pins, and it needs no lock for that. So the holder of the lock looks at the pins
// again in each commit that drops a checkpoint.

// These limits bound the size of a record.
const (
	MaxPins = 16
	// MaxForks applies to all pins of a workspace together.
	MaxForks = 256
)

// ErrPinLimit means that a pin would exceed MaxPins, MaxForks or the history's budget. The text of an error that wraps
// it is for users.
var ErrPinLimit = errors.New("the checkpoint cannot be pinned")

// Parent names the pinned checkpoint that lies beneath the checkpoints of a fork. Its chunks, its base snapshot and its
// Git base are in the parent's directory. A parent is never a fork itself. The zero value means none.
type Parent struct {
	CheckpointRef
	// DiskBytes limits what the checkpoint takes on a node.
	DiskBytes int64 `json:"disk_bytes,omitempty"`
}

// IsFork reports whether the checkpoints lie above one of a parent.
func (r Record) IsFork() bool { return r.Object.Parent.ID != "" }

// IsForkOfFork reports whether the fork starts with a copy of another fork's checkpoint.
func (r Record) IsForkOfFork() bool {
	origin := r.Object.Origin.Fork
	return origin.ID != "" && origin.ID != r.Object.Parent.ID
}

// NeedsStart reports whether a fork of a fork still lacks its first checkpoint.
func (r Record) NeedsStart() bool { return r.IsForkOfFork() && !r.Newest().Exists() }

// Pin keeps a checkpoint for as long as any of its three reasons applies.
type Pin struct {
	Checkpoint int64 `json:"checkpoint"`
	// ObjectUID is set if a user has pinned the checkpoint, and is the UID of the Workspace whose spec lists it.
	ObjectUID string `json:"object_uid,omitempty"`
	// Forks maps the ID of each fork's directory to the name of its Workspace.
	Forks map[string]string `json:"forks,omitempty"`
	// IsStart marks the first checkpoint of a fork of a fork, with which diffs compare. Only a drop of history ends that.
	IsStart bool `json:"start,omitempty"`
}

// PreventsDrop reports whether even a request to drop history must keep the checkpoint.
func (p Pin) PreventsDrop() bool { return p.ObjectUID != "" || len(p.Forks) > 0 }

func (p Pin) exists() bool { return p.PreventsDrop() || p.IsStart }

// PinOf returns the pin of the checkpoint with this number. Without one, only its Checkpoint is set.
func (r Record) PinOf(number int64) Pin {
	for _, p := range r.Pins {
		if p.Checkpoint == number {
			return p
		}
	}
	return Pin{Checkpoint: number}
}

// IsPinned reports whether a checkpoint must be kept because of a pin.
func (r Record) IsPinned(c Checkpoint) bool { return r.PinOf(c.Number).exists() }

// Pinned returns the pinned checkpoints, the oldest first.
func (r Record) Pinned() []Checkpoint {
	return slices.DeleteFunc(slices.Clone(r.Checkpoints), func(c Checkpoint) bool { return !r.IsPinned(c) })
}

// IsProtected reports whether neither thinning nor a prune may drop a checkpoint.
func (r Record) IsProtected(c Checkpoint) bool { return r.IsPinned(c) || r.IsRewindTarget(c) }

// checkUnpinnedBefore returns an error for users if a pin prevents a drop of the checkpoints before this number.
func (r Record) checkUnpinnedBefore(number int64) error {
	for _, p := range r.Pins {
		switch {
		case p.Checkpoint >= number, !p.PreventsDrop():
		case len(p.Forks) > 0:
			return fmt.Errorf("the checkpoint %d has forks, so nothing was dropped: first delete %s", p.Checkpoint, ListForks(p.Forks))
		default:
			return fmt.Errorf("the checkpoint %d is pinned, so nothing was dropped: first unpin it", p.Checkpoint)
		}
	}
	return nil
}

// Forks returns the names of all forks, by the IDs of their directories.
func (r Record) Forks() map[string]string {
	all := map[string]string{}
	for _, p := range r.Pins {
		maps.Copy(all, p.Forks)
	}
	return all
}

// ListForks joins the first few names of forks for a message.
func ListForks(forks map[string]string) string {
	const maxListed = 5
	names := slices.Sorted(maps.Values(forks))
	if len(names) <= maxListed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxListed], ", "), len(names)-maxListed)
}

// NameForksIn extends an error that asks a user to delete forks: it names them, and says how their work can continue.
func (r Record) NameForksIn(err error) error {
	forks := r.Forks()
	if err == nil || len(forks) == 0 {
		return err
	}
	return fmt.Errorf("%w; to continue a fork without its parent, first take a snapshot of it, and start a workspace from that; the forks are %s", err, ListForks(forks))
}

// AddPin adds the reasons in added to the pin of its checkpoint, which must have this root unless that is zero. It does not
// check the history's budget. Errors: ErrNoCheckpoint, ErrPinLimit.
func (r *Record) AddPin(added Pin, root pack.Digest) error {
	if _, err := r.Find(added.Checkpoint, root); err != nil {
		return err
	}
	pin := r.PinOf(added.Checkpoint)
	allForks := r.Forks()
	maps.Copy(allForks, added.Forks)
	switch {
	case r.Drop.Pending && added.Checkpoint < r.Drop.Before:
		return fmt.Errorf("%w: the history before the checkpoint %d is being dropped", ErrNoCheckpoint, r.Drop.Before)
	case !pin.exists() && len(r.Pins) >= MaxPins:
		return r.NameForksIn(fmt.Errorf("%w: %d others are pinned or forked, which is the limit: unpin one, or delete its forks", ErrPinLimit, MaxPins))
	case len(allForks) > MaxForks:
		return r.NameForksIn(fmt.Errorf("%w for another fork: the workspace has %d, which is the limit: delete some", ErrPinLimit, MaxForks))
	}
	forks := map[string]string{}
	maps.Copy(forks, pin.Forks)
	maps.Copy(forks, added.Forks)
	r.setPin(Pin{Checkpoint: pin.Checkpoint, ObjectUID: cmp.Or(added.ObjectUID, pin.ObjectUID), Forks: forks, IsStart: pin.IsStart || added.IsStart})
	return nil
}

// RemoveUserPin ends a user's pin. The checkpoint stays pinned for its forks.
func (r *Record) RemoveUserPin(number int64) {
	pin := r.PinOf(number)
	pin.ObjectUID = ""
	r.setPin(pin)
}

// RemoveFork removes the fork with this ID from its pin. The fork's directory must be purged.
func (r *Record) RemoveFork(id string) {
	for _, pin := range r.Pins {
		pin.Forks = maps.Clone(pin.Forks)
		delete(pin.Forks, id)
		r.setPin(pin)
	}
}

// setPin replaces the pin of a checkpoint, or removes it if no reason is left. Copies of the record stay as they are.
func (r *Record) setPin(pin Pin) {
	r.Pins = slices.DeleteFunc(slices.Clone(r.Pins), func(p Pin) bool { return p.Checkpoint == pin.Checkpoint })
	if pin.exists() {
		r.Pins = append(r.Pins, pin)
	}
	slices.SortFunc(r.Pins, func(a, b Pin) int { return cmp.Compare(a.Checkpoint, b.Checkpoint) })
}
