package client

import "time"

// Checkpoint is one saved state of a workspace. Calls that take one need only its Namespace, Workspace and Number.
type Checkpoint struct {
	Namespace string `json:"namespace"`
	Workspace string `json:"workspace"`
	// Number rises with each checkpoint of a workspace, but not always by one.
	Number int64 `json:"number"`
	// Digest identifies the content. If it is set, a call refuses a checkpoint that has the same number and other
	// content, which can exist after a purge or the restore of a backup.
	Digest  string    `json:"digest,omitempty"`
	SavedAt time.Time `json:"savedAt"`
	// Note is that of the save that has created the checkpoint.
	Note string `json:"note,omitempty"`
	// AddedBytes is what that save has added to the store.
	AddedBytes int64 `json:"addedBytes"`
	// RewoundTo is 0, unless a rewind has created the checkpoint. It is then the number of the one with the same content.
	RewoundTo int64 `json:"rewoundTo,omitempty"`
	// PromotedFrom is set if a promotion has created the checkpoint, and is the name of the fork with the same content.
	PromotedFrom string `json:"promotedFrom,omitempty"`
	// Pinned is true if a user has pinned the checkpoint, and Forks is the number of forks that need it. Only
	// [Export.Checkpoints] sets them.
	Pinned bool `json:"pinned,omitempty"`
	Forks  int  `json:"forks,omitempty"`
}
