package grant

import (
	"encoding/json"
	"time"
)

// SaveRequests is the content of the annotation Names.SaveRequests, by the ID of a workspace's [Copy]. The workspace
// controller writes it. A request is never withdrawn: it is complete once the copy's report contains a [SaveResult]
// with its UID and number, and the next request replaces it.
type SaveRequests map[string]SaveRequest

// SaveRequest asks the agent to save a workspace, to read its newest record, or both.
type SaveRequest struct {
	// Number is the Workspace's spec.saveRequest, or 0 if no save is requested. Note is its spec.saveNote.
	Number int64  `json:"number,omitempty"`
	Note   string `json:"note,omitempty"`
	// UID is the UID of the Workspace that made the request. The numbers start again when a Workspace is recreated,
	// although its copy can survive.
	UID string `json:"uid,omitempty"`
	// RequestedAt is on the controller's clock. The agent ignores it.
	RequestedAt time.Time `json:"requested_at,omitzero"`
	// Record is the number of a record in which a rewind or a drop of history is pending. Whenever it changes, the
	// agent reads the store immediately, instead of at its next check, which can be a minute away. It acts only on what
	// it finds there.
	Record int64 `json:"record,omitempty"`
}

// DecodeSaveRequests parses the annotation. It returns no requests if the annotation is malformed.
func DecodeSaveRequests(annotation string) SaveRequests {
	var all SaveRequests
	if json.Unmarshal([]byte(annotation), &all) != nil || all == nil {
		return SaveRequests{}
	}
	return all
}

// Encode returns the annotation, or nil if there are no requests and it is to be removed.
func (r SaveRequests) Encode() *string { return encodeUnlessEmpty(r) }

// WorkspaceReports is the content of the annotation Names.WorkspaceReports, by the ID of a workspace's [Copy]. The
// agent writes it. An entry changes with each commit to the store, never while the workspace is idle, and is removed
// after the release.
type WorkspaceReports map[string]WorkspaceReport

// WorkspaceReport holds the state of a workspace that only its node knows. The store remains the authority on which
// copy owns the workspace, and on what is saved.
type WorkspaceReport struct {
	// Workspace is "NAME@ID" of the Workspace.
	Workspace string `json:"workspace"`
	// Record is the number of the last record that the copy has committed or read.
	Record int64 `json:"record,omitempty"`
	// Checkpoint is the number of the newest checkpoint that the copy knows to be stored. It reveals a store that was
	// restored from an older backup. Record alone cannot, because the controller's commits reuse record numbers after a
	// restore.
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// UnsavedSince is when the agent found the changes that a slow or failing save has not stored, or else zero.
	UnsavedSince time.Time `json:"unsaved_since,omitzero"`
	Progress     Progress  `json:"progress,omitzero"`
	// Failure is why the last save of any kind has failed. The agent keeps the changes, and retries.
	Failure Failure `json:"failure,omitzero"`
	// Requested is the result of the last [SaveRequest] that has ended.
	Requested SaveResult `json:"requested,omitzero"`
	// Rewind is the request number of the last finished rewind, successful or not, whose result is visible in the Pod's
	// mount.
	Rewind int64 `json:"rewind,omitempty"`
}

// SaveResult is the result of a [SaveRequest]. It holds either a checkpoint or a failure.
type SaveResult struct {
	// Number and UID identify the request.
	Number     int64      `json:"number"`
	UID        string     `json:"uid,omitempty"`
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
	Failure    Failure    `json:"failure,omitzero"`
}

// Completes reports whether r is the result of request.
func (r SaveResult) Completes(request SaveRequest) bool {
	return r.UID == request.UID && r.Number == request.Number
}

// Failure describes why a save failed. The zero value means no failure.
type Failure struct {
	Code    Code   `json:"code"`
	Message string `json:"message,omitempty"`
}

// String returns the message, or else the code.
func (f Failure) String() string {
	if f.Message == "" {
		return string(f.Code)
	}
	return f.Message
}

// DecodeWorkspaceReports parses the annotation. It returns no reports if the annotation is malformed.
func DecodeWorkspaceReports(annotation string) WorkspaceReports {
	var all WorkspaceReports
	if json.Unmarshal([]byte(annotation), &all) != nil || all == nil {
		return WorkspaceReports{}
	}
	return all
}

// Encode returns the annotation, or nil if there are no reports and it is to be removed. Each message is truncated to
// 512 bytes.
func (r WorkspaceReports) Encode() *string {
	short := make(WorkspaceReports, len(r))
	for id, report := range r {
		report.Failure.Message = shortMessage(report.Failure.Message)
		report.Requested.Failure.Message = shortMessage(report.Requested.Failure.Message)
		short[id] = report
	}
	return encodeUnlessEmpty(short)
}

// Checkpoint is the saved state of a workspace that a save has created, or has found to be up to date.
type Checkpoint struct {
	// Number identifies the checkpoint within its workspace.
	Number int64 `json:"number,omitempty"`
	// Digest is "sha256:HEX", and identifies its content. Several checkpoints can share a digest.
	Digest string `json:"digest"`
	// Bytes is the number of bytes that the checkpoint added to the store.
	Bytes int64 `json:"bytes,omitempty"`
}

// Progress describes a long-running restore or save. The zero value means that none is running.
type Progress struct {
	// Restoring is true for a restore, and false for a save.
	Restoring bool `json:"restoring,omitempty"`
	// Written is the number of bytes written so far, and Total is the estimated total.
	Written int64 `json:"written,omitempty"`
	Total   int64 `json:"total,omitempty"`
}

// LossCause is why a workspace has gone back to an earlier state.
type LossCause string

// The causes of a [Loss].
const (
	// LossTakeover means that the workspace was taken from a node which had not made its final save.
	LossTakeover LossCause = "takeover"
	// LossDamage means that damaged files were left out, or that an unreadable checkpoint was skipped.
	LossDamage LossCause = "damage"
	// LossRollback means that the store was emptied, or replaced by an older backup.
	LossRollback LossCause = "rollback"
)

// Loss reports that a workspace was resumed from a checkpoint, without any changes that were made after that
// checkpoint. A loss applies to one [Copy], and is not reported again at the next resume. The zero value means that
// nothing was lost.
type Loss struct {
	Cause LossCause `json:"cause"`
	// SavedAt is the time of the checkpoint that the copy started from. It is zero if the copy started from the base.
	SavedAt time.Time `json:"saved_at,omitzero"`
}

// String returns a human-readable description of the loss.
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
		return text + ", and without its files that are damaged in the store"
	case LossRollback:
		return text + ": the store was emptied, or replaced by an older backup"
	}
	return text
}
