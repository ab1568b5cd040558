package grant

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
)

// MaxCopies is the maximum number of writable copies of a Pod, so that its [Status] can list them all.
const MaxCopies = 64

// maxBase is the maximum length of Copy.Base in bytes.
const maxBase = 128

// Copy is a writable copy that the agent keeps for a Pod: the changes of an entry with the mode [CopyOnWrite]. It is
// identified by its target, its base and its user, and exists until it is discarded or the Pod ends. Several copies can
// share a target, but at most one of them is mounted.
type Copy struct {
	ID      string `json:"id"` // random; never used for another copy
	Target  string `json:"target"`
	User    string `json:"user"` // Mount.User
	Base    string `json:"base"` // describes the base to people
	Size    int64  `json:"size"` // in bytes
	Mounted bool   `json:"mounted"`
	// SnapshotID is the status.storeID of the MountSnapshot that the copy started from, or "".
	SnapshotID string `json:"snapshot_id,omitempty"`
	// Workspace is "NAME@ID" of the Workspace that the copy belongs to, or "". Such a copy cannot be discarded, and
	// exists until its final save is stored.
	Workspace string `json:"workspace,omitempty"`
	// Key is the [Mount.CopyKey] of the entry that mounted it last.
	Key string `json:"key,omitempty"`
	// Loss is set if the copy is a workspace that was resumed without some of its changes.
	Loss Loss `json:"changes_lost,omitzero"`
}

// CopyKey returns a digest of the fields that select a writable copy. Entries with the same key get the same copy.
func (m Mount) CopyKey() string {
	fields := []string{m.Target, m.User, string(m.Kind), m.Source, m.Base().Revision, m.Snapshot + m.Workspace}
	digest := sha256.Sum256(fmt.Appendf(nil, "%q", fields))
	return fmt.Sprintf("%x", digest[:12])
}

// MountedCopy returns the copy that is mounted at target, or false if there is none.
func (s Status) MountedCopy(target string) (Copy, bool) {
	i := slices.IndexFunc(s.Copies, func(c Copy) bool { return c.Mounted && c.Target == target })
	if i < 0 {
		return Copy{}, false
	}
	return s.Copies[i], true
}

func (c Copy) members() object {
	members := object{"id": c.ID, "target": c.Target, "base": truncate(c.Base, maxBase), "size": c.Size, "mounted": c.Mounted}
	if c.Loss.Cause != "" {
		members["changes_lost"] = c.Loss
	}
	return members.withOptional(object{"user": c.User, "snapshot_id": c.SnapshotID, "workspace": c.Workspace, "key": c.Key})
}

// Discard asks the agent to delete a copy's changes. If the copy's entry is still granted, a new copy with
// another ID replaces it. The discard is complete once Status.Copies no longer lists the ID.
type Discard struct {
	ID   string `json:"id"`
	User string `json:"user,omitempty"` // the agent ignores the discard unless the copy has this user
}

// Discard returns the request to discard c.
func (c Copy) Discard() Discard { return Discard{ID: c.ID, User: c.User} }

// Discards is the content of the annotation Names.Discards.
type Discards []Discard

// DecodeDiscards parses the annotation. It returns no discards if the annotation is malformed.
func DecodeDiscards(annotation string) Discards {
	var all Discards
	if json.Unmarshal([]byte(annotation), &all) != nil {
		return nil
	}
	return all
}

// Pending returns the discards that name one of copies, each once and in the order of copies. The copy of a workspace
// cannot be discarded. Writers store only the pending discards, which keeps the annotation small and drops no request
// of another writer.
func (d Discards) Pending(copies []Copy) Discards {
	var pending Discards
	for _, c := range copies {
		if c.Workspace == "" && slices.Contains(d, c.Discard()) {
			pending = append(pending, c.Discard())
		}
	}
	return pending
}

// Encode returns the annotation, or nil if there are no discards and it is to be removed.
func (d Discards) Encode() *string {
	return encodeUnlessEmpty(d)
}
