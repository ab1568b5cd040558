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

// History defines which checkpoints of a workspace are kept. Each new checkpoint thins out the others. Pinned
// checkpoints are kept in any case.
//
// +kubebuilder:validation:MinProperties=1
type History struct {
	// budget is how many bytes the older checkpoints may add to the store, and counts against the policy's limits.stored.
	// Above it, some are dropped, and status.droppedCheckpoints reports that. Defaults to four times the size. It cannot be
	// lowered below the pinned checkpoints, and removing the field keeps the budget.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('1Mi')) && !quantity(self).isGreaterThan(quantity('64Ti'))`,message="must be from 1Mi to 64Ti, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Budget *resource.Quantity `json:"budget,omitempty"`
	// keepLast is how many of the newest checkpoints are kept. Defaults to 100.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=200
	// +optional
	KeepLast int32 `json:"keepLast,omitempty"`
	// keepHourly is for how many of the last hours with a save one checkpoint is kept. Defaults to 24.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=48
	// +optional
	KeepHourly *int32 `json:"keepHourly,omitempty"`
	// keepDaily is for how many of the last days with a save one checkpoint is kept. Defaults to 7.
	//
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=30
	// +optional
	KeepDaily *int32 `json:"keepDaily,omitempty"`
}

// BudgetBytes returns the budget, or 0 if that is unset.
func (h History) BudgetBytes() int64 { return cmp.Or(h.Budget, &resource.Quantity{}).Value() }

// Or returns a copy of h in which the unset fields are those of other.
func (h History) Or(other History) History {
	merged := History{
		Budget:     cmp.Or(h.Budget, other.Budget),
		KeepLast:   cmp.Or(h.KeepLast, other.KeepLast),
		KeepHourly: cmp.Or(h.KeepHourly, other.KeepHourly),
		KeepDaily:  cmp.Or(h.KeepDaily, other.KeepDaily),
	}
	return *merged.DeepCopy()
}

// Checkpoint describes one saved state of a workspace.
type Checkpoint struct {
	// number names the checkpoint. Numbers rise, with gaps, and can recur after a purge or the restore of a backup.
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
	// note is the spec.saveNote of the request that has made it.
	//
	// +optional
	Note Note `json:"note,omitempty"`
	// addedBytes is what its save has added to the store.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	AddedBytes int64 `json:"addedBytes,omitempty"`
	// rewoundTo is set if a rewind has made it, and is the number of the checkpoint whose content it has.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	RewoundTo int64 `json:"rewoundTo,omitempty"`
	// promotedFrom is set if a promotion has made it, and is the name of the fork whose content it has.
	//
	// +optional
	PromotedFrom Text `json:"promotedFrom,omitempty"`
}

// EventCheckpointsDropped is the reason of the Event on a Workspace whose history has exceeded its budget.
const EventCheckpointsDropped = "CheckpointsDropped"

// DroppedCheckpoints reports the checkpoints that were dropped because they did not fit the history's budget.
type DroppedCheckpoints struct {
	// count is how many there have been in all.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Count int64 `json:"count,omitempty"`
	// lastDroppedAt is the time of the last such drop.
	//
	// +required
	LastDroppedAt metav1.Time `json:"lastDroppedAt,omitzero"`
}

// RewindRequest asks for the content of an earlier checkpoint, or of a fork. The present state is saved first, and the
// rewind adds a checkpoint, so another rewind undoes it.
//
// +kubebuilder:validation:XValidation:rule=`self.request != oldSelf.request || self.checkpoint == oldSelf.checkpoint && (has(self.digest) ? self.digest : "") == (has(oldSelf.digest) ? oldSelf.digest : "") && (has(self.fork) ? self.fork : "") == (has(oldSelf.fork) ? oldSelf.fork : "") && (has(self.cancel) && self.cancel || !has(oldSelf.cancel) || !oldSelf.cancel)`,message="a request can only be canceled: raise its number"
type RewindRequest struct {
	// request must be higher than status.rewind.request. The rewind has ended once that is at least as high.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Request int64 `json:"request,omitempty"`
	// fork makes the request a promotion: checkpoint and digest then belong to the Workspace with this name. That must be a
	// fork of this workspace, or have the same status.parent. Its files replace this workspace's, and none are merged.
	//
	// +optional
	Fork ObjectName `json:"fork,omitempty"`
	// checkpoint is the number of a kept checkpoint.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// digest makes the rewind fail unless the checkpoint has this digest.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
	// cancel withdraws the request. It then ends with the reason RequestCanceled, unless it has ended already.
	//
	// +optional
	Cancel bool `json:"cancel,omitzero"`
}

// DropHistoryRequest asks for older checkpoints to be removed from the store, with all data that only they have. That
// cannot be undone.
//
// +kubebuilder:validation:XValidation:rule=`self.request != oldSelf.request || self == oldSelf`,message="a request cannot change: raise its number"
// +kubebuilder:validation:XValidation:rule=`!has(self.digest) || has(self.before)`,message="requires before",fieldPath=".digest"
type DropHistoryRequest struct {
	// request must be higher than status.dropHistory.request. The drop has ended once that is at least as high.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +required
	Request int64 `json:"request,omitempty"`
	// before is the number of the oldest checkpoint that stays. By default only the newest one stays.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	Before int64 `json:"before,omitempty"`
	// digest makes the drop fail unless that checkpoint has this digest.
	//
	// +optional
	Digest Digest `json:"digest,omitempty"`
}

// RequestResult says how a request has ended.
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

// RewindResult says how a rewind has ended.
type RewindResult struct {
	RequestResult `json:",inline"`

	// checkpoint is the one that the rewind has added.
	//
	// +optional
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
	// previous is the state before the rewind. A rewind to it undoes this one.
	//
	// +optional
	Previous Checkpoint `json:"previous,omitzero"`
}

// HasRewindRequest reports whether spec.rewind has a request whose end the status does not show.
func (w *Workspace) HasRewindRequest() bool { return w.Spec.Rewind.Request > w.Status.Rewind.Request }

// HasDropHistoryRequest reports whether spec.dropHistory has a request whose end the status does not show.
func (w *Workspace) HasDropHistoryRequest() bool {
	return w.Spec.DropHistory.Request > w.Status.DropHistory.Request
}
