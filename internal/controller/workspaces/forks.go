package workspaces

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file creates forks, and finds the fork that a promotion names (docs/design/store.md#forks).

// relative is a checkpoint of another workspace of the same owner: the origin of a fork, or the fork of a promotion.
type relative struct {
	object     *v1alpha1.Workspace
	head       records.Record
	checkpoint records.Checkpoint
}

func (r relative) ref() records.CheckpointRef {
	return records.CheckpointRef{ID: r.object.Status.StoreID, Name: r.object.Name, Checkpoint: r.checkpoint.Number, Root: r.checkpoint.Root}
}

// parentOfForks returns the checkpoint beneath a fork of this one. Forks of a fork share its parent, so that the number
// of layers is fixed.
func (r relative) parentOfForks() records.Parent {
	if r.head.IsFork() {
		return r.head.Object.Parent
	}
	return records.Parent{CheckpointRef: r.ref(), DiskBytes: r.checkpoint.DiskBytes}
}

// recordOfParent returns the number of the head of parentOfForks, or 0 if that has not been read.
func (r relative) recordOfParent() int64 {
	if r.head.IsFork() {
		return 0
	}
	return r.head.Number
}

// readRelative returns the checkpoint that the spec of w names, or a problem unless w may use it.
func (r *reconciler) readRelative(ctx context.Context, w *v1alpha1.Workspace, source v1alpha1.ForkSource) (found relative, err error) {
	other := &v1alpha1.Workspace{}
	err = r.Reader.Get(ctx, client.ObjectKey{Namespace: w.Namespace, Name: source.Workspace}, other)
	if client.IgnoreNotFound(err) != nil && !catalog.IsUndecodable(err) {
		return found, fmt.Errorf("getting the Workspace %s: %w", source.Workspace, err)
	}
	if err := access.CheckRelative(w.Spec.Access, source.Workspace, other); err != nil {
		return found, err
	}
	found.object = other
	if found.head, err = catalog.ReadHead(ctx, r.SeriesOf(other).Expecting(other.Status.Record)); err != nil {
		return found, err
	}
	// The commit of a pin must not hide from the other workspace's reconcile that the store has gone back.
	hasUnnoticedLoss := found.head.Number < other.Status.Record && other.Status.LostRecord == ""
	isRestored := hasUnnoticedLoss || found.head.Generation != r.StoreGeneration
	if found.head.Object.UID != string(other.UID) || found.head.IsDeleted() || isRestored {
		r.RequestWorkspace(workers.RequestFor(other))
		return found, access.Problemf(v1alpha1.ReasonInProgress, "the status of the Workspace %s does not match the store yet", other.Name)
	}
	found.checkpoint, err = found.head.Find(source.Checkpoint, catalog.RootOf(source.Digest))
	return found, catalog.PinProblem(other.Name, err)
}

// createFork creates the directory of a fork, pins its parent's checkpoint, and returns the fork's head. No Pod is granted
// the fork until its status shows that all of this has succeeded.
func (r *reconciler) createFork(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory, allowed permission) (records.Record, error) {
	origin, err := r.readRelative(ctx, w, *w.Spec.Fork)
	if err != nil {
		return records.Record{}, err
	}
	if err := checkBaseIsStored(origin); err != nil {
		return records.Record{}, err
	}
	if err := checkInheritedImage(w, origin.head.Base); err != nil {
		return records.Record{}, err
	}
	inheritBase(w, origin)
	w.Status.LastNodeName = origin.object.Status.LastNodeName
	size := cmp.Or(w.Spec.Size, origin.object.Status.Size)
	if origin.head.IsFork() && size.Cmp(*origin.object.Status.Size) < 0 { // it starts with the changes of its origin
		size = origin.object.Status.Size
	}
	first, err := firstRecord(w, dir, size, allowed)
	if err != nil {
		return records.Record{}, err
	}
	first.Base = origin.head.Base
	first.Object.Origin.Fork = origin.ref()
	first.Object.Parent = origin.parentOfForks()
	if err := r.makeRoomForStart(ctx, w, origin, first.Object); err != nil {
		return records.Record{}, err
	}
	head, err := r.createDirectory(ctx, w, dir, first, allowed)
	if err != nil {
		return records.Record{}, err
	}
	if err := r.PinForFork(ctx, w, head.Object.Parent, origin.recordOfParent()); err != nil {
		return records.Record{}, err
	}
	if origin.head.IsFork() {
		return r.copyStart(ctx, origin, w)
	}
	return head, nil
}

// checkBaseIsStored returns a problem while a fork would need the Git server. The first checkpoints can precede the base.
func checkBaseIsStored(origin relative) error {
	w := origin.object
	writerMaySucceed := origin.head.IsOpen() && !catalog.TakeoverAllowed(w) && savedCondition(w).Status != metav1.ConditionFalse
	switch {
	case !origin.head.LacksGit():
		return nil
	case writerMaySucceed:
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the node %s to store the Git base of the Workspace %s", origin.head.Writer.Node, w.Name)
	}
	return access.Problemf(v1alpha1.ReasonBaseNotStored, "in the Workspace %s, %s", w.Name, baseNotStored)
}

// inheritBase gives a fork the base and the base snapshot of its origin, for its grants and for the policy. Only the parent
// is charged for storing them.
func inheritBase(w *v1alpha1.Workspace, origin relative) {
	w.Status.Base = origin.object.Status.Base.PulledFrom(origin.object.Spec.Image) // an image keeps the tag that the policy knows
	if origin.head.Base.Kind == grant.KindGit {
		w.Status.Base = v1alpha1.BaseOf(origin.head.Base, "")
		w.Status.Base.Stored = true
	}
	w.Status.Snapshot = origin.object.Status.Snapshot
	w.Status.Snapshot.Bytes = 0
}

// makeRoomForStart adds the packs that a fork of a fork may copy to the charge in its status. It returns a problem if the
// history's budget is too small for the first checkpoint, which is pinned.
func (r *reconciler) makeRoomForStart(ctx context.Context, w *v1alpha1.Workspace, origin relative, fork records.Object) error {
	if !origin.head.IsFork() {
		return nil
	}
	proposed := origin.head
	proposed.Object = fork
	proposed.Pins = []records.Pin{{Checkpoint: origin.checkpoint.Number, IsStart: true}}
	w.Status.HistoryBytes = catalog.HistoryBytes(proposed)
	return catalog.PinProblem(fork.Name, r.CheckPins(ctx, r.SeriesOf(origin.object), proposed))
}

// copyStart gives a fork of a fork the changes of its origin, and returns its head.
func (r *reconciler) copyStart(ctx context.Context, origin relative, w *v1alpha1.Workspace) (records.Record, error) {
	done, err := r.admitCopy()
	if err != nil {
		return records.Record{}, err
	}
	defer done()
	release, err := r.IndexMemory.Acquire(origin.head)
	if err != nil {
		return records.Record{}, catalog.PinProblem(origin.object.Name, err)
	}
	defer release()
	from := checkpoints.Ref{Series: r.SeriesOf(origin.object), Number: origin.checkpoint.Number, Digest: origin.checkpoint.Root, Head: &origin.head}
	head, err := checkpoints.CopyStart(ctx, from, r.SeriesOf(w))
	return head, catalog.PinProblem(origin.object.Name, err)
}

// promotion is what a new request to promote a fork would use, or why it is refused.
type promotion struct {
	fork    relative
	refusal *access.Problem
	// overwritten is set by the action compareWithFork.
	overwritten records.Overwritten
}

// readPromotion finds the checkpoint that spec.rewind names in a fork.
func (r *reconciler) readPromotion(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (promotion, error) {
	rewind := w.Spec.Rewind
	fork, err := r.readRelative(ctx, w, v1alpha1.ForkSource{Workspace: rewind.Fork, Checkpoint: rewind.Checkpoint, Digest: rewind.Digest})
	isOwnFork := fork.head.Object.Parent.ID == w.Status.StoreID
	isSibling := head.IsFork() && fork.head.Object.Parent == head.Object.Parent && rewind.Fork != w.Name
	if err == nil && !isOwnFork && !isSibling {
		err = access.Problemf(v1alpha1.ReasonRewindFailed, "the Workspace %s is not a fork of %s: promote a fork into the workspace that it was forked from", rewind.Fork, w.Name)
	}
	if err == nil {
		return promotion{fork: fork}, nil
	}
	refusal, isRefused := errors.AsType[*access.Problem](err)
	if !isRefused {
		return promotion{}, err
	}
	if v1alpha1.Explain(refusal.Reason).State != v1alpha1.MountFailed { // the result of a request is final
		refusal.Reason = v1alpha1.ReasonRewindFailed
	}
	return promotion{refusal: refusal}, nil
}

// errComparisonWaits means that other work has the workers or the memory that a comparison needs.
var errComparisonWaits = errors.New("the comparison waits for other workspaces")

// compareWithFork sets what the new promotion would overwrite. After a failure, that is the whole workspace.
func (r *reconciler) compareWithFork(ctx context.Context, w *v1alpha1.Workspace, f *facts) (err error) {
	timeout := time.Minute // a tenant chooses the files, and the workspace's status waits meanwhile
	if isForced(w) {
		timeout = 15 * time.Second // the result is only reported
	}
	fork := f.promotion.fork
	defer func() {
		if err != nil {
			f.promotion.overwritten = unknownChanges()
		}
	}()
	done, err := r.admitCopy()
	if err != nil {
		return errComparisonWaits
	}
	defer done()
	heads, err := r.headsToCompare(ctx, w, f.head, fork.head)
	if err != nil {
		return err
	}
	release, err := r.IndexMemory.Acquire(heads...)
	if errors.Is(err, indexmemory.ErrBusy) {
		return errComparisonWaits
	}
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	f.promotion.overwritten, err = checkpoints.FindOverwritten(ctx,
		checkpoints.Ref{Series: r.SeriesOf(w), Head: &f.head}, checkpoints.Ref{Series: r.SeriesOf(fork.object), Head: &fork.head},
		protectionOf(w, f.head))
	return err
}

// headsToCompare returns each record whose packs the comparison of a workspace with a fork may open.
func (r *reconciler) headsToCompare(ctx context.Context, w *v1alpha1.Workspace, head, fork records.Record) ([]records.Record, error) {
	if !head.IsFork() {
		return []records.Record{head}, nil
	}
	bases, err := checkpoints.FindBases(ctx, r.SeriesOf(w), head)
	return []records.Record{head, fork, bases.Head, bases.Head}, err // each fork opens the parent's packs itself
}
