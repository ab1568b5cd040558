package v1alpha1

import (
	"cmp"
	"time"
)

// TemporaryIdleTTL is the idle TTL of a temporary workspace whose spec sets none.
const TemporaryIdleTTL = 24 * time.Hour

// IsTemporary reports whether the workspace's files are purged when it is deleted. A fork is temporary unless it is
// persistent.
func (s WorkspaceSpec) IsTemporary() bool {
	isTemporaryFork := s.Fork != nil && !s.Fork.Persistent
	return s.Temporary || isTemporaryFork
}

// IdleTTL returns how long the workspace may be unused before it is deleted, or 0 if it never expires.
func (s WorkspaceSpec) IdleTTL() time.Duration {
	if s.HomeOf != "" {
		return 0
	}
	ttl := time.Duration(s.IdleTTLSeconds) * time.Second
	if s.IsTemporary() {
		return cmp.Or(ttl, TemporaryIdleTTL)
	}
	return ttl
}

// ForkSource is the checkpoint that a fork starts from.
type ForkSource struct {
	// workspace is the name of a Workspace in this namespace with the same user and policy. That Workspace may itself
	// be a fork.
	//
	// +required
	Workspace ObjectName `json:"workspace,omitempty"`
	// checkpoint is the number of a checkpoint in that Workspace's history. To fork the present state of a mounted
	// workspace, request a save first.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest is optional. It must match the checkpoint's digest, or the fork fails.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
	// persistent keeps the fork like any other workspace: it has no idle TTL by default, its files are retained when it
	// is deleted, and backups include it. Without this field, the fork is temporary. The CLI and the clients set it for
	// a fork that their caller has named.
	//
	// +optional
	Persistent bool `json:"persistent,omitzero"`
}

// Parent is the pinned checkpoint on top of which a fork stores its changes. A fork of a fork shares the parent of the
// first fork.
type Parent struct {
	// name is the name of the Workspace that stores the checkpoint. The Workspace may no longer exist.
	//
	// +required
	Name Text `json:"name,omitempty"`
	// checkpoint is the number of the checkpoint.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// diskBytes is the maximum disk space that the checkpoint uses on a node. It counts against the policy's
	// limits.nodeDisk.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	DiskBytes int64 `json:"diskBytes,omitempty"`
}

// Pin protects a checkpoint from being pruned.
type Pin struct {
	// checkpoint is the number of a checkpoint in the workspace's history.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest is optional. It must match the checkpoint's digest, or the pin is refused.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
}

// PinStatus reports whether a checkpoint was pinned.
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
	// adopted is true if the pin was inherited from an earlier Workspace, and spec.pins has never listed it. To unpin
	// the checkpoint, add it to spec.pins, wait until this field is unset, and then remove it from spec.pins.
	//
	// +optional
	Adopted bool `json:"adopted,omitzero"`
}
