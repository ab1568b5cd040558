package grant

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
)

// ObjectRef identifies the content of a MountSnapshot or a Workspace in the Pod's namespace.
type ObjectRef struct {
	Name string
	// ID is the object's status.storeID, which names its directory in the store. It is not the object's UID: a
	// later object that adopts the directory has the same ID.
	ID string
	// Digest is the MountSnapshot's status.digest, which a fork's content must have. If it is "", a fork
	// trusts everyone who can write to the store.
	Digest string `json:",omitempty"`
}

// ParseObjectRef parses "NAME@ID" or "NAME@ID@DIGEST".
func ParseObjectRef(text string) (ObjectRef, error) {
	name, id, _ := strings.Cut(text, "@")
	id, digest, hasDigest := strings.Cut(id, "@")
	isValidDigest := digest != "" && ImageDigest("name@"+digest) == digest
	if hasDigest && !isValidDigest {
		return ObjectRef{}, errors.New("want sha256:HEX after NAME@ID@, as in the MountSnapshot's status.digest")
	}
	if !validObjectName(name) || !consistsOf(id, 64, func(c byte) bool { return isLower(c) || isDigit(c) || c == '-' }) {
		return ObjectRef{}, errors.New("want NAME@ID of a MountSnapshot, which `node-mounts grant` and MountBindings look up by its name")
	}
	return ObjectRef{Name: name, ID: id, Digest: digest}, nil
}

// String returns "NAME@ID", or "NAME@ID@DIGEST".
func (r ObjectRef) String() string {
	if r.Digest == "" {
		return r.Name + "@" + r.ID
	}
	return r.Name + "@" + r.ID + "@" + r.Digest
}

// Base identifies the content beneath a writable copy, to which a snapshot's changes apply.
type Base struct {
	Kind     Kind   `json:"kind"`
	Source   string `json:"source,omitempty"`
	Revision string `json:"revision,omitempty"`
	Depth    int    `json:"depth,omitempty"`
}

// Base returns the base of a writable copy.
func (m Mount) Base() Base {
	base := Base{Kind: m.Kind, Source: m.Source}
	if m.Kind == KindGit { // other kinds ignore the revision
		base.Revision, base.Depth = m.Revision, m.Depth
	}
	return base
}

// SameContent reports whether both bases have the same files. A commit has them under any URL, and the digest
// of an image under any name. An image without a digest matches every image, because only the agent learns what
// its tag resolves to. The agent's own bases, such as that of a snapshot, always have a digest.
func (b Base) SameContent(other Base) bool {
	if b.Kind == KindImage && other.Kind == KindImage {
		own := ImageDigest(b.Source)
		others := ImageDigest(other.Source)
		return own == others || own == "" || others == ""
	}
	if b.Kind != other.Kind || b.Revision != other.Revision {
		return false
	}
	isSameCommit := b.Revision != ""
	return isSameCommit || b.Source == other.Source
}

// String returns "empty", a source, or "SOURCE@REVISION" with the first 12 digits of a commit ID, and its
// depth if that is limited.
func (b Base) String() string {
	switch {
	case b.Source == "":
		return string(b.Kind)
	case b.Revision == "":
		return b.Source
	case b.Depth != 0:
		return fmt.Sprintf("%s@%.12s (depth %d)", b.Source, b.Revision, b.Depth)
	}
	return b.Source + "@" + b.Revision[:min(len(b.Revision), 12)]
}

// MaxSnapshotRequests is the maximum number of entries in [SnapshotRequests].
const MaxSnapshotRequests = 16

// SnapshotRequests is the content of the annotation Names.SnapshotRequests, by "NAME@ID". The controller
// writes it, and removes an entry once it has the result.
type SnapshotRequests map[string]SnapshotRequest

// SnapshotRequest names the mount to take a snapshot of.
type SnapshotRequest struct {
	Target string `json:"target"`
	// Copy is the ID of the [Copy] that was mounted at Target at the time of the request. If it is discarded or
	// unmounted first, the snapshot fails instead of being empty or having another user's files.
	Copy string `json:"copy"`
	// MaxBytes, unless it is 0, is the size in the store above which the snapshot fails with [CodeLimitExceeded].
	MaxBytes int64 `json:"max_bytes,omitempty"`
	// WithoutBase leaves out the Git base, which only a fork needs.
	WithoutBase bool `json:"without_base,omitempty"`
}

// DecodeSnapshotRequests parses the annotation, and drops invalid entries. It returns no requests if the
// annotation is malformed or has more than [MaxSnapshotRequests] entries.
func DecodeSnapshotRequests(annotation string) SnapshotRequests {
	var all SnapshotRequests
	valid := SnapshotRequests{}
	if json.Unmarshal([]byte(annotation), &all) != nil || len(all) > MaxSnapshotRequests {
		return valid
	}
	for ref, request := range all {
		if _, err := ParseObjectRef(ref); err == nil && validTarget(request.Target) {
			valid[ref] = request
		}
	}
	return valid
}

// Encode returns the annotation, or nil if there are no requests and it is to be removed.
func (r SnapshotRequests) Encode() *string { return encodeUnlessEmpty(r) }

// SnapshotStatuses is the content of the annotation Names.SnapshotStatus: the agent's report on each
// entry of [SnapshotRequests], under the same key.
type SnapshotStatuses map[string]SnapshotStatus

// SnapshotStatus is the progress or the result of one snapshot.
type SnapshotStatus struct {
	// Written and Total are the bytes of the snapshot that are in the store, and its size there. Total
	// is 0 until the changes have been captured, and an estimate until Digest is set.
	Written int64 `json:"written,omitempty"`
	Total   int64 `json:"total,omitempty"`
	// Digest is "sha256:HEX" of its checkpoint. It is set, with the next three fields, once the snapshot is stored durably.
	Digest string `json:"digest,omitempty"`
	Base   Base   `json:"base,omitzero"`
	// BaseIsStored is true if the snapshot holds its Git base, so that a fork needs no Git server.
	BaseIsStored bool `json:"base_stored,omitempty"`
	// DiskBytes is the most that the snapshot's changes take on the disk of a node that has a fork of it.
	DiskBytes int64 `json:"disk_bytes,omitempty"`
	// PausedMillis is how long writes to the mount were blocked.
	PausedMillis int64 `json:"paused_ms,omitempty"`
	// Code and Message are set if the snapshot has failed. It is not retried, because a later attempt
	// would capture other content.
	Code    Code   `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
}

// Done reports whether the snapshot is stored or has failed.
func (s SnapshotStatus) Done() bool { return s.Digest != "" || s.Code != "" }

// DecodeSnapshotStatuses parses the annotation. It returns no statuses if that is malformed.
func DecodeSnapshotStatuses(annotation string) SnapshotStatuses {
	var all SnapshotStatuses
	if json.Unmarshal([]byte(annotation), &all) != nil || all == nil {
		return SnapshotStatuses{}
	}
	return all
}

// Encode returns the annotation, or nil if there are no statuses and it is to be removed. Each message
// is truncated to 512 bytes.
func (s SnapshotStatuses) Encode() *string {
	short := make(SnapshotStatuses, len(s))
	for ref, status := range s {
		status.Message = shortMessage(status.Message)
		short[ref] = status
	}
	return encodeUnlessEmpty(short)
}

func encodeUnlessEmpty[T ~map[string]SnapshotRequest | ~map[string]SnapshotStatus | SaveRequests | WorkspaceReports | Discards](m T) *string {
	if len(m) == 0 {
		return nil
	}
	encoded, _ := json.Marshal(m) // cannot fail for these types
	return new(string(encoded))
}

// StoreFactor is how many times its size a workspace can take in the store, besides its base and its history's budget:
// once for its newest checkpoint, and twice for a save whose files change meanwhile. A MountPolicy's limits.stored is
// charged all of that.
const StoreFactor = 3

// DefaultHistoryFactor is the default budget of a workspace's history, as a multiple of its size.
const DefaultHistoryFactor = 4

// HistoryBudget returns how many bytes the older checkpoints of a workspace with this size may add to the store.
// configured is 0 for the default.
func HistoryBudget(size, configured int64) int64 {
	if configured > 0 {
		return configured
	}
	return DefaultHistoryFactor * size
}

// NodeDiskFactor is how many times its size a writable copy can take on its node, besides its base: once for its files,
// and once for what a save or a snapshot needs meanwhile. A MountPolicy's limits.nodeDisk is charged that much.
const NodeDiskFactor = 2
