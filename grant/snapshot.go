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
	// ID is the object's status.storeID, which names its directory in the store. It is not the object's UID: a later
	// object that adopts the directory keeps the same ID.
	ID string
	// Digest is the MountSnapshot's status.digest, against which the node verifies the content. If it is "", a copy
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

// SameContent reports whether both bases contain the same files. It compares commits regardless of their URL, and image
// digests regardless of their repository. An image without a digest matches every image, because only the agent learns
// what a tag resolves to. Image bases that the agent reports always include a digest.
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

func encodeUnlessEmpty[T SaveRequests | WorkspaceReports | Discards](m T) *string {
	if len(m) == 0 {
		return nil
	}
	encoded, _ := json.Marshal(m) // cannot fail for these types
	return new(string(encoded))
}

// StoreFactor is how many times its size a workspace can take in the store, besides its base and its history's budget:
// once for its newest checkpoint, and twice for a save whose files change meanwhile. The full amount counts against a
// MountPolicy's limits.stored.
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
// and once for the temporary files of a save. The full amount counts against a MountPolicy's limits.nodeDisk.
const NodeDiskFactor = 2
