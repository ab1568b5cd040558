package client

import "time"

// Checkpoint is one saved state of a workspace. Calls that take a Checkpoint need only its Namespace, Workspace and
// Number.
type Checkpoint struct {
	Namespace string `json:"namespace"`
	Workspace string `json:"workspace"`
	// Number rises with each checkpoint of a workspace, but not always by one.
	Number int64 `json:"number"`
	// Digest identifies the content. If it is set, a call refuses a checkpoint that has the same number and other
	// content, which can exist after a purge or the restore of a backup.
	Digest  string    `json:"digest,omitempty"`
	SavedAt time.Time `json:"savedAt"`
	// Note is the note that was passed to the save. Only [Export.Checkpoints] and that call of [Workspaces.Save] set it.
	Note string `json:"note,omitempty"`
	// AddedBytes is the number of bytes that the checkpoint added to the store.
	AddedBytes int64 `json:"addedBytes"`
	// RewoundTo is the number of the checkpoint whose files a rewind restored, or 0 if no rewind created this
	// checkpoint.
	RewoundTo int64 `json:"rewoundTo,omitempty"`
	// PromotedFrom is the name of the fork whose promotion created this checkpoint, or "".
	PromotedFrom string `json:"promotedFrom,omitempty"`
	// Omitted describes a file that could not be stored, such as a device. [Export.Checkpoints] does not set it.
	Omitted string `json:"omitted,omitempty"`
	// Automatic is true if only a periodic save asked for it. Those are dropped first. Only [Export.Checkpoints] sets it.
	Automatic bool `json:"automatic,omitempty"`
	// Pinned is true if a user has pinned the checkpoint, and Forks is the number of forks that need it. Only
	// [Export.Checkpoints] sets them.
	Pinned bool `json:"pinned,omitempty"`
	Forks  int  `json:"forks,omitempty"`
}
