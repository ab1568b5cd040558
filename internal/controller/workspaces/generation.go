package workspaces

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// This file carries a workspace over into a store that has replaced another, which an administrator declares by raising
// store.generation (docs/design/store.md#a-replaced-store). The status is the only trace of the earlier store, so it
// must not follow the restored head before that is done. No node agent uses the directory meanwhile, because its head
// is of another generation.

// ensureGeneration returns the workspace's head, after bringing that into the store's generation. known is the head if the
// workspace has just been prepared, or else zero. reported is the last record that its writer has reported, or 0. Errors are
// those of [catalog.ReadHead].
func (r *reconciler) ensureGeneration(ctx context.Context, w *v1alpha1.Workspace, known records.Record, reported int64) (head records.Record, err error) {
	wasReplaced := known.Number == 0 && w.Status.Store.Generation < r.StoreGeneration
	switch {
	case known.Number > 0:
		head = known
	case wasReplaced:
		head, err = r.readOrRecreate(ctx, w)
	case r.writerUsesOtherStore(w):
		return head, access.Problemf(v1alpha1.ReasonStoreUnavailable,
			"the workspace was mounted from the store %s, but the store is now %s: a cluster administrator must undo that change, or raise store.generation if the store was replaced",
			w.Status.Store.Name, r.StoreName)
	default:
		head, err = catalog.ReadHead(ctx, r.SeriesOf(w).Expecting(max(reported, w.Status.Record)))
	}
	if err != nil || head.Generation == r.StoreGeneration {
		return head, err
	}
	return r.enterGeneration(ctx, w, head, wasReplaced)
}

// writerUsesOtherStore reports whether the store was changed under a mounted workspace, which only Helm's own commands refuse.
func (r *reconciler) writerUsesOtherStore(w *v1alpha1.Workspace) bool {
	name := w.Status.Store.Name
	isSameStore := name == "" || name == r.StoreName || name == r.StoreSameAs
	return w.Status.Writer != "" && !isSameStore
}

// enterGeneration commits the record that admits the node agents, and returns the head. Unless wasReplaced is set, the
// directory was restored after the replacement, and keeps its own lock.
func (r *reconciler) enterGeneration(ctx context.Context, w *v1alpha1.Workspace, head records.Record, wasReplaced bool) (records.Record, error) {
	namespace, err := r.Identify(ctx, w.Namespace)
	if err != nil {
		return records.Record{}, err
	}
	if !namespace.Contains(head.Object) { // planOwnership reports that
		return head, nil
	}
	next := head
	next.EnterGeneration(r.StoreGeneration)
	if wasReplaced && w.Status.Writer != "" {
		// The writer may have carried out a request whose end the status does not show, and its Pod may have worked since.
		for _, q := range requestsOf(w, &next) {
			if q.isNew() {
				q.end(q.number, q.abortReason, records.ReplacedMessage)
			}
		}
	}
	if wasReplaced && !isAheadOfStatus(head, w.Status) {
		continueFromStatus(&next, w.Status)
	}
	r.Audit(catalog.AuditRecord(audit.ReplaceStore, w))
	return r.commit(ctx, w, next, "recording the replacement of the store")
}

// isAheadOfStatus reports whether a restored head is newer than all that the status has shown, as when the controller was
// not running at the time of the backup. A number alone does not prove that, because an ordinary restore reuses numbers.
func isAheadOfStatus(head records.Record, status v1alpha1.WorkspaceStatus) bool {
	lacksLastUse := status.LastUsedAt != nil && head.LastUsedAt().Before(status.LastUsedAt.Time)
	return head.Number > status.Record && !lacksLastUse
}

func continueFromStatus(next *records.Record, status v1alpha1.WorkspaceStatus) {
	// If the controller has seen the restored head before the step, the status shows its checkpoint already.
	hasNoticedLoss := status.LostRecord == lostRecordName(status.Record)
	next.ContinueFrom(records.LastKnown{
		Record: status.Record, HasOtherContent: hasNoticedLoss || catalog.RootOf(status.Checkpoint.Digest) != next.Newest().Root,
		Writer: records.Writer{ID: status.Writer, Node: status.NodeName, Pod: status.PodName, PodUID: status.PodUID},
	})
	if status.Writer != "" {
		next.Base = baseInStatus(status) // as in the lost commit of the lock
	}
}

// baseInStatus returns the base of the last record that the status has shown.
func baseInStatus(status v1alpha1.WorkspaceStatus) grant.Base {
	base := v1alpha1.Mount{Git: status.Base.Git, Image: status.Base.Image, Empty: status.Base.Empty}.Grant().Base()
	if status.ImageDigest != "" {
		base.Source = grant.PinImage(base.Source, status.ImageDigest)
	}
	return base
}

// readOrRecreate returns the restored head. If the workspace is newer than the backup, it first creates the directory again,
// unless that would pass an empty workspace off as one with files. It can be repeated after any failure.
func (r *reconciler) readOrRecreate(ctx context.Context, w *v1alpha1.Workspace) (records.Record, error) {
	dir, err := r.Read(ctx, w.Namespace, w.Status.StoreID)
	if err != nil {
		return records.Record{}, catalog.StoreProblem("reading the workspace", err)
	}
	head := dir.Head
	isRecoverable := w.Status.Writer != "" || w.Status.Checkpoint.Number == 0
	switch {
	case dir.State == catalog.Absent && isRecoverable:
		head, err = r.recreate(ctx, w, dir)
	case dir.State != catalog.Empty && dir.State != catalog.Filled:
		head, err = catalog.ReadHead(ctx, r.SeriesOf(w)) // which explains what is wrong
	}
	isRecordedBase := w.Status.Snapshot.Ref != "" && w.Status.Snapshot.Ref == head.Object.Origin.Snapshot
	lacksSnapshot := isRecordedBase && !head.IsFork() && !head.Snapshot.Exists()
	if err != nil || !lacksSnapshot {
		return head, err
	}
	return r.linkSnapshot(ctx, w)
}

// recreate commits a first record from the status, and returns it. The workspace is allowed and charged already.
func (r *reconciler) recreate(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory) (records.Record, error) {
	namespace, err := r.Identify(ctx, w.Namespace)
	if err != nil {
		return records.Record{}, err
	}
	budget := w.Status.HistoryBytes
	if isDefault := budget == grant.HistoryBudget(w.Status.Size.Value(), 0); isDefault {
		budget = 0 // so that it grows with the size
	}
	first := recordOfStatus(w, budget, namespace)
	first.Generation = w.Status.Store.Generation // the node agents wait until the lock is set
	first.Object.Adopted = w.Status.Adopted
	switch {
	case w.Spec.Fork != nil:
		first.Base = baseInStatus(w.Status)
		first.Object.Parent, err = r.findPin(ctx, w)
		first.Object.Origin.Fork = first.Object.Parent.CheckpointRef // the start of a fork of a fork is lost
	case w.Status.Snapshot.Ref != "":
		err = r.checkBaseSnapshot(ctx, w)
	}
	if problem, isProblem := errors.AsType[*access.Problem](err); isProblem && problem.Reason == v1alpha1.ReasonWorkspaceRefused {
		problem.Message = fmt.Sprintf("the store was replaced, and %s: copy the files out of any Pod that still mounts the workspace, and then purge it with `node-mounts delete`", problem.Message)
	}
	if err != nil {
		return records.Record{}, err
	}
	return r.Create(ctx, dir, first)
}

// checkBaseSnapshot returns a problem unless the snapshot in a workspace's status is stored, and the workspace's user may
// read it. The status may be forged, so the snapshot's name and owner come from the store.
func (r *reconciler) checkBaseSnapshot(ctx context.Context, w *v1alpha1.Workspace) error {
	_, head, err := r.readBaseSnapshot(ctx, w)
	if err != nil {
		return err
	}
	if head.Object.Kind != records.KindSnapshot || !strings.HasPrefix(w.Status.Snapshot.Ref, head.Object.Name+"@") {
		return access.Problemf(v1alpha1.ReasonWorkspaceRefused, "status.snapshot names the data of another object")
	}
	owner := catalog.Directory{Head: head}.Owner()
	if policy.IsSameOwner(w.Spec.Access, owner.Access()) {
		return nil
	}
	allowed, err := r.authorize(ctx, w)
	if err != nil {
		return err
	}
	shared := w.DeepCopy()
	shared.Status.Snapshot.Shared = true
	_, err = allowed.decide(shared, grant.MinSize, 0)
	return err
}

// findPin returns the checkpoint that a fork's restored parent keeps for it, or a problem if there is none.
func (r *reconciler) findPin(ctx context.Context, fork *v1alpha1.Workspace) (records.Parent, error) {
	shown := fork.Status.Parent
	candidates, err := r.directoriesOf(ctx, fork.Namespace, shown.Name)
	if err != nil {
		return records.Parent{}, err
	}
	for _, dir := range candidates {
		for _, c := range dir.Head.Pinned() {
			if _, isListed := dir.Head.PinOf(c.Number).Forks[fork.Status.StoreID]; isListed {
				ref := records.CheckpointRef{ID: dir.ID, Name: shown.Name, Checkpoint: c.Number, Root: c.Root}
				return records.Parent{CheckpointRef: ref, DiskBytes: c.DiskBytes}, nil
			}
		}
	}
	return records.Parent{}, access.Problemf(v1alpha1.ReasonWorkspaceRefused, "the backup of the parent %s lacks the fork's pin of the checkpoint %d", shown.Name, shown.Checkpoint)
}
