package workspaces

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/checks"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file copies the head to the status. Nodes write the records too, so each value is brought within the CRD's limits:
// one that the API server refused would block the whole status.

// maxStatusNumber is the CRD's limit on numbers.
const maxStatusNumber = 1<<53 - 1

func statusNumber(n int64) int64 { return min(max(n, 0), maxStatusNumber) }

// copyHead updates the status from the newest record. It precedes every commit, whose number could otherwise hide that
// the store has lost a record.
func (p *planner) copyHead() {
	status, head := &p.w.Status, p.head
	p.failSaveOfSupersededWriter()
	var writer records.Writer
	if head.IsOpen() {
		writer = head.Writer
	}
	setRecord(status, shownNumber(head), writer.ID)
	if head.IsRolledBack() && lostNumber(status) < head.Rollback.Record {
		status.LostRecord = lostRecordName(head.Rollback.Record)
	}
	if head.Generation == p.store.Generation {
		status.Store = p.store
	}
	if wasHandedOver := status.Writer != "" && writer.ID != "" && writer.ID != status.Writer; wasHandedOver {
		// The condition describes the previous writer, whose release the controller has not seen.
		meta.RemoveStatusCondition(&status.Conditions, v1alpha1.ConditionSaved)
	}
	status.Writer, status.PodName, status.NodeName = writer.ID, writer.Pod, writer.Node
	status.LastNodeName = cmp.Or(catalog.Truncate(head.Writer.Node), status.LastNodeName)
	status.PodUID = catalog.Truncate(writer.PodUID)
	status.NodeUID = string(p.node.uid)
	if p.node.hasLostCopy {
		status.NodeUID = ""
	}
	status.Target = cmp.Or(p.pod.target, status.Target)
	status.Adopted = head.Object.Adopted

	setSize(p.w, head)
	status.HistoryBytes = statusNumber(catalog.HistoryBytes(head))
	if parent := head.Object.Parent; parent.Name != "" && parent.Checkpoint > 0 {
		status.Parent = v1alpha1.Parent{Name: catalog.Truncate(parent.Name), Checkpoint: statusNumber(parent.Checkpoint), DiskBytes: statusNumber(parent.DiskBytes)}
	}
	setGitBase(status, head, p.gitCheckoutSize)
	if head.Snapshot.Exists() { // without the Git base, which the snapshot's size includes
		status.Snapshot.Bytes = pack.TotalSize(head.Snapshot.Packs)
	}
	setImageBase(p.w, head)
	setCheckpoints(status, head)
	// The last use never goes back in time, as the store does when it is restored from a backup.
	if used := catalog.OptionalTime(head.LastUsedAt()); status.LastUsedAt == nil || status.LastUsedAt.Before(used) {
		status.LastUsedAt = used
	}
}

// wasUsed reports whether a workspace may contain a user's work. One that no node has opened can, because its first
// checkpoint can be forked, and that fork promoted.
func wasUsed(head records.Record) bool {
	return head.WasOpened() || head.Newest().Exists() || head.Rollback.Record > 0
}

// shownNumber returns a head's number for status.record. That is 0 until the workspace was used, which is how
// [v1alpha1.Workspace.Opened] detects that.
func shownNumber(head records.Record) int64 {
	if !wasUsed(head) {
		return 0
	}
	return head.Number
}

// setRecord sets status.record, and status.lostRecord if the store has gone back. writer is "" if there is none.
func setRecord(status *v1alpha1.WorkspaceStatus, number int64, writer string) {
	hasGoneBack := number < status.Record
	writerSavesItAgain := writer != "" && writer == status.Writer
	if hasGoneBack && !writerSavesItAgain {
		status.LostRecord = lostRecordName(status.Record)
	}
	// The higher number stays until the next open. It is that Pod's grant.Mount.MinRecord, by which it learns of the loss.
	if !hasGoneBack || writer != "" {
		status.Record = number
	}
}

const lostRecordPrefix = "record-"

func lostRecordName(number int64) string { return fmt.Sprint(lostRecordPrefix, number) }

// lostNumber returns the number in status.lostRecord, or 0.
func lostNumber(status *v1alpha1.WorkspaceStatus) int64 {
	number, _ := strconv.ParseInt(strings.TrimPrefix(status.LostRecord, lostRecordPrefix), 10, 64)
	return number
}

// setSize raises status.size to the size in the head. A growth takes effect with its commit, even if the spec has changed
// since, because a successor would adopt that size.
func setSize(w *v1alpha1.Workspace, head records.Record) {
	switch size := min(head.Object.Size, grant.MaxSize); {
	case size <= w.Status.Size.Value():
	case w.Spec.Size != nil && size == w.Spec.Size.Value():
		w.Status.Size = w.Spec.Size // in the user's notation
	default:
		w.Status.Size = resource.NewQuantity(size, resource.BinarySI)
	}
}

func setGitBase(status *v1alpha1.WorkspaceStatus, head records.Record, checkoutSize int64) {
	status.BaseBytes = statusNumber(catalog.GitBaseBytes(head, checkoutSize))
	if head.Base.Kind != grant.KindGit || status.Base == nil || status.Base.Git == nil {
		return
	}
	// The policy is checked against this URL, so it must be the one that has served the files, and not that of the spec.
	status.Base = v1alpha1.BaseOf(head.Base, status.Base.Git.SecretName)
	status.Base.Stored = !head.LacksGit()
}

// setImageBase shows the digest of an image, the repository that has served it, and where the next mount pulls it.
func setImageBase(w *v1alpha1.Workspace, head records.Record) {
	status, served := &w.Status, head.Base
	desired := status.Base.PulledFrom(w.Spec.Image).ImageToPull()
	if desired == nil {
		return
	}
	status.ImageDigest = grant.ImageDigest(served.Source)
	if status.ImageDigest != "" && !catalog.SameRepository(served.Source, status.Base.Image.Reference) {
		if catalog.SameRepository(served.Source, desired.Reference) {
			served.Source = desired.Reference // the record lacks the tag, which a policy may require
		}
		status.Base = v1alpha1.BaseOf(served, "")
	}
	status.Base = status.Base.PulledFrom(desired)
}

func setCheckpoints(status *v1alpha1.WorkspaceStatus, head records.Record) {
	newest := head.Newest()
	status.Checkpoint = describeCheckpoint(newest)
	status.KeptCheckpoints = int32(len(head.Checkpoints))
	status.Used = catalog.DisplaySize(newest.Used)
	status.Inodes = describeInodes(newest)
	status.Omitted = catalog.Truncate(newest.Omitted)
	savedAt := catalog.OptionalTime(newest.SavedAt)
	isNewCheckpoint := !savedAt.Equal(status.SavedAt)
	if isNewCheckpoint && !meta.IsStatusConditionTrue(status.Conditions, v1alpha1.ConditionSaved) {
		// An earlier failure is over, and the time until the next save is overdue starts again.
		meta.RemoveStatusCondition(&status.Conditions, v1alpha1.ConditionSaved)
	}
	status.SavedAt = savedAt
}

// setDropped reports the checkpoints that have not fitted the history's budget.
func (p *planner) setDropped() {
	status, dropped := &p.w.Status, p.head.Dropped
	count := statusNumber(dropped.Count)
	if count == 0 || dropped.Time.IsZero() {
		status.DroppedCheckpoints = v1alpha1.DroppedCheckpoints{}
		return
	}
	if added := count - status.DroppedCheckpoints.Count; added > 0 {
		p.warn(v1alpha1.EventCheckpointsDropped, fmt.Sprintf(
			"the history has exceeded its budget of %s, so checkpoints were dropped (%d, of which the newest is number %d): raise spec.history.budget, or pin those that must stay",
			grant.FormatSize(budgetOf(p.head)), added, dropped.Newest))
	}
	status.DroppedCheckpoints = v1alpha1.DroppedCheckpoints{Count: count, LastDroppedAt: *catalog.OptionalTime(dropped.Time)}
}

// describeCheckpoint returns the zero value if c is none.
func describeCheckpoint(c records.Checkpoint) v1alpha1.Checkpoint {
	if !c.Exists() || c.Number < 1 || c.SavedAt.IsZero() {
		return v1alpha1.Checkpoint{}
	}
	return v1alpha1.Checkpoint{
		Number: statusNumber(c.Number), Digest: c.Root.String(), SavedAt: metav1.NewTime(c.SavedAt).Rfc3339Copy(),
		AddedBytes: statusNumber(c.Added), RewoundTo: statusNumber(c.RewoundTo), PromotedFrom: catalog.Truncate(c.PromotedFrom),
	}
}

// describeInodes returns the zero value if a checkpoint's numbers are not plausible.
func describeInodes(c records.Checkpoint) v1alpha1.Inodes {
	if c.UsedInodes < 1 || c.UsedInodes > c.Inodes || c.Inodes > maxStatusNumber {
		return v1alpha1.Inodes{}
	}
	percent := (100*c.UsedInodes + c.Inodes - 1) / c.Inodes // rounded up, as by df
	return v1alpha1.Inodes{Used: c.UsedInodes, Total: c.Inodes, Summary: fmt.Sprint(percent, "%")}
}

// setDamaged updates the condition Damaged from the head, in which an agent records damage and its repair too. An unknown
// condition stays until the check that it is waiting for.
func (p *planner) setDamaged() {
	if p.head.Damage.Exists() || meta.IsStatusConditionTrue(p.w.Status.Conditions, v1alpha1.ConditionDamaged) {
		damage := checks.DescribeDamage(p.head)
		if isNew := checks.SetDamaged(p.w, p.now, damage); isNew {
			p.warn(v1alpha1.ReasonDamaged, damage)
		}
	}
	isNewlyMissing := func(listed pack.Pack) bool { return !listed.Damaged && slices.Contains(p.head.Missing, listed.Name) }
	if slices.ContainsFunc(p.head.AllPacks(), isNewlyMissing) {
		access.SuspectDamage(p.w)
	}
}
