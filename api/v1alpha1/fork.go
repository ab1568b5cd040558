package v1alpha1

import (
	"cmp"
	"time"
)

// TemporaryIdleTTL is the idle TTL of a temporary workspace whose spec sets none.
const TemporaryIdleTTL = 24 * time.Hour

// IsTemporary reports whether the workspace's files are purged when it is deleted. Those of a fork always are.
func (s WorkspaceSpec) IsTemporary() bool { return s.Temporary || s.Fork != nil }

// IdleTTL returns how long the workspace may be unused before it is deleted, or 0 for ever.
func (s WorkspaceSpec) IdleTTL() time.Duration {
	ttl := time.Duration(s.IdleTTLSeconds) * time.Second
	if s.IsTemporary() {
		return cmp.Or(ttl, TemporaryIdleTTL)
	}
	return ttl
}

// ForkSource is the checkpoint that a fork starts from.
type ForkSource struct {
	// workspace is the name of a Workspace in this namespace with the same user and policy. It may be a fork itself.
	//
	// +required
	Workspace ObjectName `json:"workspace,omitempty"`
	// checkpoint is the number of a kept checkpoint. To fork the present state of a mounted workspace, request a save first.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest makes the fork fail unless the checkpoint has this digest.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
}

// Parent is the pinned checkpoint above which a fork stores its changes. A fork of a fork shares that of its origin.
type Parent struct {
	// name is that of the Workspace which stores the checkpoint. That may have been deleted since.
	//
	// +required
	Name Text `json:"name,omitempty"`
	// checkpoint is the number of the checkpoint.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// diskBytes is the most that the checkpoint takes on a node, and counts against limits.nodeDisk.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	DiskBytes int64 `json:"diskBytes,omitempty"`
}

// Pin asks for a checkpoint to be kept.
type Pin struct {
	// checkpoint is the number of a kept checkpoint.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest makes the pin fail unless the checkpoint has this digest.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
}

// PinStatus is the result of a [Pin].
type PinStatus struct {
	Pin `json:",inline"`

	// reason is Pinned, or why the pin is refused. A refusal is final until the entry is removed from spec.pins.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +required
	Reason string `json:"reason,omitempty"`
	// message describes a refusal.
	//
	// +optional
	Message Text `json:"message,omitempty"`
	// adopted is true if an earlier Workspace has pinned the checkpoint, and spec.pins has never listed it. To unpin the
	// checkpoint, add it there, wait until this field is unset, and remove it.
	//
	// +optional
	Adopted bool `json:"adopted,omitzero"`
}
