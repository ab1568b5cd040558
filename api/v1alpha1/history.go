package v1alpha1

import (
	"cmp"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Digest identifies the content of a checkpoint, as "sha256:HEX".
//
// +kubebuilder:validation:Pattern=`^sha256:[0-9a-f]{64}$`
// +kubebuilder:validation:MinLength=71
// +kubebuilder:validation:MaxLength=71
type Digest = string

// Note is a user's description of a checkpoint, of up to 200 bytes without control characters. It is never logged.
//
// +kubebuilder:validation:Pattern=`^[^\x00-\x1f\x7f-\x9f]*$`
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=200
type Note = string

// History defines which checkpoints of a workspace are kept. Older checkpoints are pruned whenever a new checkpoint is
// added. Pinned checkpoints are never pruned.
//
// +kubebuilder:validation:MinProperties=1
type History struct {
	// budget limits the storage that older checkpoints may use, and counts against the policy's limits.stored. When the
	// history exceeds the budget, some checkpoints are deleted and counted in status.droppedCheckpoints. Defaults to
	// four times the workspace's size. The budget cannot be lowered below the size of the pinned checkpoints. Removing
	// the field keeps the current budget.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('1Mi')) && !quantity(self).isGreaterThan(quantity('64Ti'))`,message="must be from 1Mi to 64Ti, in Mi, Gi, Ti, M, G or T without a B, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Budget *resource.Quantity `json:"budget,omitempty"`
	// keepLast is how many of the newest checkpoints are kept. Those of automatic saves are dropped first. Defaults to
	// 100.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=200
	// +optional
	KeepLast int32 `json:"keepLast,omitempty"`
	// keepHourly keeps one checkpoint per hour for this many recent hours, counting only hours with a save. Defaults to
	// 24.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=48
	// +optional
	KeepHourly *int32 `json:"keepHourly,omitempty"`
	// keepDaily keeps one checkpoint per day for this many recent days, counting only days with a save. Defaults to 7.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=30
	// +optional
	KeepDaily *int32 `json:"keepDaily,omitempty"`
}

// BudgetBytes returns the budget in bytes, or 0 if no budget is set.
func (h History) BudgetBytes() int64 { return cmp.Or(h.Budget, &resource.Quantity{}).Value() }

// Or returns a copy of h whose unset fields are filled in from other.
func (h History) Or(other History) History {
	merged := History{
		Budget:     cmp.Or(h.Budget, other.Budget),
		KeepLast:   cmp.Or(h.KeepLast, other.KeepLast),
		KeepHourly: cmp.Or(h.KeepHourly, other.KeepHourly),
		KeepDaily:  cmp.Or(h.KeepDaily, other.KeepDaily),
	}
	return *merged.DeepCopy()
}

// Checkpoint describes one saved state of a workspace. It omits the note, because RBAC lets every user of a namespace
// read its Workspaces.
type Checkpoint struct {
	// number identifies the checkpoint. Numbers increase, with gaps. A number can be reused after the workspace is
	// purged or a backup is restored.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Number int64 `json:"number,omitempty"`
	// digest identifies the content.
	//
	// +required
	Digest Digest `json:"digest,omitempty"`
	// savedAt is the time of the save, or of the rewind.
	//
	// +required
	SavedAt metav1.Time `json:"savedAt,omitzero"`
	// addedBytes is the number of bytes that the checkpoint added to the store.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	AddedBytes int64 `json:"addedBytes,omitempty"`
	// rewoundTo is set if a rewind created this checkpoint. It is the number of the checkpoint whose files were
	// restored.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	RewoundTo int64 `json:"rewoundTo,omitempty"`
	// promotedFrom is set if promoting a fork created this checkpoint. It is the name of the fork.
	//
	// +optional
	PromotedFrom Text `json:"promotedFrom,omitempty"`
}

// EventCheckpointsDropped is the reason of the Event on a Workspace whose history has exceeded its budget.
const EventCheckpointsDropped = "CheckpointsDropped"

// DroppedCheckpoints reports the checkpoints that were dropped because they did not fit the history's budget.
type DroppedCheckpoints struct {
	// count is the total number of checkpoints that were dropped to fit the budget.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Count int64 `json:"count,omitempty"`
	// lastDroppedAt is when a checkpoint was last dropped to fit the budget.
	//
	// +required
	LastDroppedAt metav1.Time `json:"lastDroppedAt,omitzero"`
}

// RewindRequest replaces a workspace's files with the files of an earlier checkpoint or of a fork. The current state is
// saved first, and the rewind adds a new checkpoint, so a second rewind can undo the first.
//
// +kubebuilder:validation:XValidation:rule=`self.request != oldSelf.request || self.checkpoint == oldSelf.checkpoint && (has(self.digest) ? self.digest : "") == (has(oldSelf.digest) ? oldSelf.digest : "") && (has(self.fork) ? self.fork : "") == (has(oldSelf.fork) ? oldSelf.fork : "") && (has(self.forceRequest) ? self.forceRequest : 0) == (has(oldSelf.forceRequest) ? oldSelf.forceRequest : 0) && self.?overwriteIgnoredRequest.orValue(0) == oldSelf.?overwriteIgnoredRequest.orValue(0) && (has(self.dryRunRequest) ? self.dryRunRequest : 0) == (has(oldSelf.dryRunRequest) ? oldSelf.dryRunRequest : 0) && (has(self.cancel) && self.cancel || !has(oldSelf.cancel) || !oldSelf.cancel)`,message="a request can only be canceled: raise its number"
type RewindRequest struct {
	// request starts a rewind when it is set higher than status.rewind.request. The rewind is finished when
	// status.rewind.request reaches this number.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Request int64 `json:"request,omitempty"`
	// fork names a Workspace to promote: its files replace this workspace's files, without merging. It must be a fork
	// of this workspace, or share this workspace's status.parent. If fork is set, checkpoint and digest refer to the
	// fork's history.
	//
	// +optional
	Fork ObjectName `json:"fork,omitempty"`
	// checkpoint is the number of the checkpoint to restore.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest is optional. It must match the checkpoint's digest, or the rewind fails.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
	// forceRequest forces the promotion if it equals request. The fork is then promoted even if this workspace has
	// changed since the fork started, or since the fork's last promotion. Otherwise such a promotion ends with the
	// reason ParentChanged. It is a number, so that a later merge patch does not inherit it.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	ForceRequest int64 `json:"forceRequest,omitempty"`
	// overwriteIgnoredRequest lets the promotion drop this workspace's changes to files that Git ignores, if it equals
	// request. Other changes still refuse the promotion.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	OverwriteIgnoredRequest int64 `json:"overwriteIgnoredRequest,omitempty"`
	// dryRunRequest makes the promotion a dry run if it equals request. That saves this workspace and checks the
	// promotion, but replaces no file. Unless the promotion is refused, it ends with the reason DryRun.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	DryRunRequest int64 `json:"dryRunRequest,omitempty"`
	// cancel withdraws the request. If the rewind is not finished yet, it ends with the reason RequestCanceled.
	//
	// +optional
	Cancel bool `json:"cancel,omitzero"`
}

// DropHistoryRequest deletes older checkpoints from the store, together with the data that no remaining checkpoint
// uses. The deletion cannot be undone.
//
// +kubebuilder:validation:XValidation:rule=`self.request != oldSelf.request || self == oldSelf`,message="a request cannot change: raise its number"
// +kubebuilder:validation:XValidation:rule=`!has(self.digest) || has(self.before)`,message="requires before",fieldPath=".digest"
type DropHistoryRequest struct {
	// request starts the deletion when it is set higher than status.dropHistory.request. The deletion is finished when
	// status.dropHistory.request reaches this number.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Request int64 `json:"request,omitempty"`
	// before is the number of the oldest checkpoint to keep. By default only the newest checkpoint is kept.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Before int64 `json:"before,omitempty"`
	// digest is optional. It must match the digest of the oldest checkpoint to keep, or the request fails.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
}

// RequestResult is the outcome of a request.
type RequestResult struct {
	// request is the number of the request.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Request int64 `json:"request,omitempty"`
	// reason is Completed, or why the request has failed. A failure is final.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +required
	Reason string `json:"reason,omitempty"`
	// message describes the result.
	//
	// +optional
	Message Text `json:"message,omitempty"`
}

// Succeeded reports whether the request was carried out.
func (r RequestResult) Succeeded() bool { return r.Reason == ReasonCompleted }

// RewindResult is the outcome of a rewind.
type RewindResult struct {
	RequestResult `json:",inline"`

	// checkpoint is the new checkpoint that the rewind added.
	//
	// +optional
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
	// previous is the checkpoint of the state before the rewind. To undo the rewind, rewind to this checkpoint.
	//
	// +optional
	Previous Checkpoint `json:"previous,omitzero"`
	// changed counts the files and Git refs that had changed in this workspace since the promoted fork started, or since
	// its last promotion. They refuse a promotion unless it is forced. A failed comparison counts as one change. Other
	// users can read this status, so only the clients show the names.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Changed int64 `json:"changed,omitempty"`
	// ignored counts the topmost paths of the changes that the default diff leaves out, and the changes of a root
	// filesystem that refuse no promotion. A promotion replaces those files too.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Ignored int64 `json:"ignored,omitempty"`
}

// HasRewindRequest reports whether the request in spec.rewind is still pending.
func (w *Workspace) HasRewindRequest() bool { return w.Spec.Rewind.Request > w.Status.Rewind.Request }

// HasDropHistoryRequest reports whether the request in spec.dropHistory is still pending.
func (w *Workspace) HasDropHistoryRequest() bool {
	return w.Spec.DropHistory.Request > w.Status.DropHistory.Request
}
