package snapshots

import (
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
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// source is what a snapshot is taken of.
type source struct {
	workspace *v1alpha1.Workspace
	// head is the workspace's newest record.
	head records.Record
	// history lists the checkpoint. It is head, or the newest record of a writer's recovered changes.
	history    records.Record
	checkpoint records.Checkpoint
}

// take stores a snapshot, or returns the problem for which it waits or fails.
func (r *Reconciler) take(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	w, err := r.authorize(ctx, s)
	if err != nil {
		return err
	}
	release, err := r.slots.acquire(s)
	if err != nil {
		return err
	}
	defer release()
	from, err := r.selectCheckpoint(ctx, w, *s.Spec.Workspace)
	if err != nil {
		return err
	}
	entry := v1alpha1.Mount{}.Resume(w)
	if digest := grant.ImageDigest(from.history.Base.Source); digest != "" {
		entry.Source = grant.PinImage(entry.Source, digest)
	}
	s.Status.Base = v1alpha1.BaseOf(entry.Base(), entry.Secret)
	s.Status.CopySize = w.Status.Size
	room, err := r.createDirectory(ctx, s)
	if err != nil {
		return err
	}
	stored, err := r.write(ctx, s, from, room)
	if err != nil {
		return r.explainWrite(ctx, s, w, err)
	}
	setContent(s, stored)
	// An earlier attempt may have stored another checkpoint than this one has selected.
	message := "the snapshot contains the workspace's save of " + stored.Newest().SavedAt.UTC().Format(time.RFC3339)
	if from.history.IsOpen() && s.Spec.Workspace.Checkpoint == 0 {
		message += ", without any later changes on the node " + from.history.Writer.Node
	}
	r.Audit(catalog.AuditRecord(audit.StoreSnapshot, s))
	r.setReady(s, v1alpha1.ReasonStored, message)
	return nil
}

// authorize returns the workspace that a snapshot names, if the snapshot's user may read it.
func (r *Reconciler) authorize(ctx context.Context, s *v1alpha1.MountSnapshot) (*v1alpha1.Workspace, error) {
	mountPolicy, err := access.Authorize(ctx, r.Reader, r.Writer, s.Spec.Access, s.Namespace)
	if err != nil {
		return nil, err
	}
	if s.Spec.Workspace == nil { // the CRD may be that of another version
		return nil, access.Problemf(v1alpha1.ReasonWorkspaceRequired, "the snapshot names no Workspace")
	}
	name := s.Spec.Workspace.Name
	w := &v1alpha1.Workspace{}
	if err := r.Reader.Get(ctx, client.ObjectKey{Namespace: s.Namespace, Name: name}, w); client.IgnoreNotFound(err) != nil {
		return nil, fmt.Errorf("getting the Workspace: %w", err)
	}
	if err := access.CheckWorkspace(name, w); err != nil {
		return nil, err
	}
	return w, access.Refused(policy.CheckUse(mountPolicy, s.Spec.Access, w))
}

// selectCheckpoint finds the checkpoint that ref names, which by default is the newest.
func (r *Reconciler) selectCheckpoint(ctx context.Context, w *v1alpha1.Workspace, ref v1alpha1.WorkspaceRef) (source, error) {
	head, err := catalog.ReadHead(ctx, r.SeriesOf(w))
	if err != nil {
		return source{}, err
	}
	from := source{workspace: w, head: head, history: head}
	if ref.Recovered != "" {
		from.history, err = readRecovered(ctx, r.SeriesOf(w).Recovered(ref.Recovered))
	} else {
		err = r.checkWriter(ctx, from, ref)
	}
	if err != nil {
		return source{}, err
	}
	from.checkpoint = from.history.Newest()
	if ref.Checkpoint > 0 {
		if from.checkpoint, err = head.Find(ref.Checkpoint, catalog.RootOf(ref.Digest)); err != nil {
			return source{}, checkpointNotFound(w, err)
		}
	}
	if !from.checkpoint.Exists() {
		return source{}, access.Problemf(v1alpha1.ReasonCheckpointNotFound, "the Workspace %s has no such save yet: run `node-mounts save`, or see its status.recovered", w.Name)
	}
	return from, nil
}

// checkWriter returns a problem while the holder of the workspace's lock is storing something that the snapshot needs.
func (r *Reconciler) checkWriter(ctx context.Context, from source, ref v1alpha1.WorkspaceRef) error {
	w, writer := from.workspace, from.head.Writer
	if !from.head.IsOpen() || w.Status.Takeover == writer.ID {
		return nil
	}
	// The first checkpoints can precede the Git base. Without it, each copy of the snapshot would need the Git server.
	savesFail := catalog.FindCondition(w, v1alpha1.ConditionSaved).Status == metav1.ConditionFalse
	if from.head.LacksGit() && !savesFail {
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the node %s to store the workspace's Git base", writer.Node)
	}
	if ref.Checkpoint > 0 {
		return nil
	}
	pod, err := r.GetPod(ctx, w.Namespace, writer.Pod)
	if err != nil {
		return err
	}
	// A terminating Pod still mounts the workspace, and its preStop hook may be waiting for this snapshot.
	isMounted := string(pod.UID) == writer.PodUID && r.WorkspaceTarget(pod, w.Name) != ""
	if !isMounted {
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the node %s to store the workspace's final save; a snapshot that names a checkpoint need not wait", writer.Node)
	}
	return nil
}

func checkpointNotFound(w *v1alpha1.Workspace, err error) error {
	return access.Problemf(v1alpha1.ReasonCheckpointNotFound, "in the Workspace %s, %v", w.Name, err)
}

// readRecovered returns the head of a writer's recovered changes, or the zero value if that writer has saved none.
func readRecovered(ctx context.Context, series records.Series) (records.Record, error) {
	if number, err := series.Number(ctx); number == 0 {
		return records.Record{}, catalog.StoreProblem("reading the recovered changes", err)
	}
	return catalog.ReadHead(ctx, series)
}

// write stores the snapshot's content, which may take up to room bytes, and reports the progress in its status.
func (r *Reconciler) write(ctx context.Context, s *v1alpha1.MountSnapshot, from source, room int64) (records.Record, error) {
	ref := checkpoints.Ref{
		Series: r.SeriesOf(from.workspace), Recovered: s.Spec.Workspace.Recovered,
		Number: from.checkpoint.Number, Digest: from.checkpoint.Root,
	}
	bases, err := checkpoints.OpenBases(ctx, ref)
	if err != nil {
		return records.Record{}, err
	}
	defer bases.Close()
	release, err := r.IndexMemory.Acquire(bases.Heads()...)
	if err != nil {
		return records.Record{}, err
	}
	defer release()
	var reported int64
	report := func(done, total int64) error {
		const step = 64 << 20
		if done-reported < step {
			return nil
		}
		reported = done
		s.Status.WrittenBytes, s.Status.TotalBytes = done, max(done, total)
		r.setReady(s, v1alpha1.ReasonInProgress, "writing the snapshot to the store")
		return r.Writer.Status().Update(ctx, s) // this fails, and so ends the copy, if the snapshot was deleted
	}
	options := checkpoints.SnapshotOptions{MaxBytes: room, Progress: report, MergeSlots: r.MergeSlots}
	return checkpoints.Snapshot(ctx, ref, r.SeriesOf(s), options)
}

// explainWrite returns the error of write as a problem, unless a retry may succeed.
func (r *Reconciler) explainWrite(ctx context.Context, s *v1alpha1.MountSnapshot, w *v1alpha1.Workspace, err error) error {
	notFound, wasThinned := errors.AsType[*records.NotFoundError](err)
	switch {
	case wasThinned && s.Spec.Workspace.Checkpoint > 0:
		return checkpointNotFound(w, notFound)
	case errors.Is(err, pack.ErrTooManyChunks), errors.Is(err, checkpoints.ErrParentGone):
		return access.Problemf(v1alpha1.ReasonSnapshotFailed, "%v", err)
	case errors.Is(err, pack.ErrLimit):
		return r.Exceeded(ctx, s)
	case catalog.IsFull(err):
		return catalog.StoreProblem("writing the snapshot", err)
	case errors.Is(err, indexmemory.ErrBusy):
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting because %v", err)
	case errors.Is(err, pack.ErrDamaged):
		if err := access.ChangeCheck(ctx, r.Reader, r.Writer, w, access.SuspectDamage); err != nil {
			return fmt.Errorf("reporting the damage of the Workspace: %w", err)
		}
		return access.Problemf(v1alpha1.ReasonSnapshotFailed, "%v: see the condition Damaged of the Workspace %s", err, w.Name)
	case errors.Is(err, layer.ErrTooLarge), errors.Is(err, indexmemory.ErrTooLarge):
		return access.Problemf(v1alpha1.ReasonSnapshotFailed, "reading the Workspace %s: %v", w.Name, err)
	}
	return fmt.Errorf("writing the snapshot: %w", err)
}
