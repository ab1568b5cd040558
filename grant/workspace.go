package grant

import "time"

// Checkpoint is the saved state of a workspace that a save has created, or has found to be up to date.
type Checkpoint struct {
	// Digest is "sha256:HEX", and identifies the checkpoint within its workspace.
	Digest string `json:"digest"`
	// Bytes is what the checkpoint added to the store.
	Bytes int64 `json:"bytes,omitempty"`
}

// Progress describes a restore or a save that takes long. It is the zero value otherwise.
type Progress struct {
	// Restoring is true for a restore, and false for a save.
	Restoring bool `json:"restoring,omitempty"`
	// Written is how many bytes are done, and Total is an estimate of all.
	Written int64 `json:"written,omitempty"`
	Total   int64 `json:"total,omitempty"`
}

// LossCause is why a workspace has gone back to an earlier state.
type LossCause string

// The causes of a [Loss].
const (
	// LossTakeover means that the workspace was taken from a node which had not made its final save.
	LossTakeover LossCause = "takeover"
	// LossDamage means that a damaged checkpoint and all later ones were skipped.
	LossDamage LossCause = "damage"
	// LossRollback means that the store was emptied, or replaced by an older backup.
	LossRollback LossCause = "rollback"
)

// Loss says that a workspace was resumed without the changes, if any, that were made after a checkpoint. It concerns
// one [Copy]: the next resume has none, unless it loses changes again. The zero value means that nothing was lost.
type Loss struct {
	Cause LossCause `json:"cause"`
	// SavedAt is the time of the checkpoint that the copy started from. It is zero if the copy started from the base.
	SavedAt time.Time `json:"saved_at,omitzero"`
}

// String describes a loss to people.
func (l Loss) String() string {
	from := "its base"
	if !l.SavedAt.IsZero() {
		from = "the checkpoint of " + l.SavedAt.UTC().Format(time.RFC3339)
	}
	text := "the workspace has continued from " + from + ", without any later changes"
	switch l.Cause {
	case LossTakeover:
		return text + ": the node that had it did not save them"
	case LossDamage:
		return text + ": they were in a damaged checkpoint"
	case LossRollback:
		return text + ": the store was emptied, or replaced by an older backup"
	}
	return text
}
