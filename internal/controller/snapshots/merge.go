package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// selectWorkspace selects the copy of a snapshot's workspace if a Pod has that, and otherwise takes the snapshot.
func (r *snapshotReconciler) selectWorkspace(ctx context.Context, s *v1alpha1.MountSnapshot, p *v1alpha1.MountPolicy) error {
	name := s.Spec.Workspace.Name
	w := &v1alpha1.Workspace{}
	if err := r.reader.Get(ctx, client.ObjectKey{Namespace: s.Namespace, Name: name}, w); client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("getting the Workspace: %w", err)
	}
	if err := access.CheckWorkspace(name, w); err != nil {
		return err
	}
	if refusal := policy.CheckUse(p, s.Spec.Access, w); refusal != nil {
		return access.Refused(refusal)
	}
	stored := generations.Store{Files: r.store.files(ctx, dirOf(w)), Recovered: s.Spec.Workspace.Recovered}
	head, err := readHead(stored)
	if err != nil {
		return err
	}
	entry := v1alpha1.Mount{}.Resume(w)
	if entry.Kind == grant.KindImage { // the head has its digest
		entry.Source = cmp.Or(head.Base.Source, entry.Source)
	}
	s.Status.Base = v1alpha1.BaseOf(entry.Base(), entry.Secret)
	s.Status.CopySize = w.Status.Size
	writerIsGivenUp := stored.Recovered != "" || w.Status.Takeover == head.Writer.ID
	if !head.IsOpen() || writerIsGivenUp {
		return r.merge(ctx, s, savedWorkspace{object: w, stored: stored, head: head})
	}
	pod, err := r.getPod(ctx, s.Namespace, head.Writer.Pod)
	if err != nil {
		return err
	}
	if string(pod.UID) == head.Writer.PodUID && r.workspaceTarget(pod, name) != "" {
		s.Status.PodName, s.Status.PodUID = pod.Name, pod.UID
		s.Status.CopyID = head.Writer.ID
	}
	return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the node %s, which has the workspace", head.Writer.Node)
}

// savedWorkspace is the last save of a workspace, or of a writer's recovered changes.
type savedWorkspace struct {
	object *v1alpha1.Workspace
	stored generations.Store
	head   generations.Record
}

// merge stores a snapshot of a workspace's last save.
func (r *snapshotReconciler) merge(ctx context.Context, s *v1alpha1.MountSnapshot, from savedWorkspace) error {
	if len(from.head.Chain) == 0 {
		return access.Problemf(v1alpha1.ReasonCopyNotFound, "the Workspace %s has no such save yet: its status has savedAt and recovered", from.object.Name)
	}
	room, err := r.create(ctx, s, 1)
	if err != nil {
		return err
	}
	if !r.merges.acquire(s.Namespace, r.clock.Now()) {
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the snapshot of another workspace")
	}
	defer r.merges.release()
	result, err := r.writeMerged(ctx, s, from, room)
	if err != nil {
		return r.explainMerge(ctx, s, from, err)
	}
	setFile(s, result.Digest, result.Size)
	message := "the snapshot has the workspace's save of " + from.head.LastSave().SavedAt.UTC().Format(time.RFC3339)
	if from.head.IsOpen() {
		message += ", without any later changes on the node " + from.head.Writer.Node
	}
	r.audit(audit.StoreSnapshot, s)
	r.setReady(s, v1alpha1.ReasonStored, message)
	return nil
}

// writeMerged writes the snapshot's file, which may have up to room bytes, and reports the progress in its status.
func (r *snapshotReconciler) writeMerged(ctx context.Context, s *v1alpha1.MountSnapshot, from savedWorkspace, room int64) (result layer.Result, err error) {
	estimate := from.head.ChainSize() + from.object.Status.Snapshot.Bytes
	report := func(written int64) error {
		s.Status.WrittenBytes = written
		s.Status.TotalBytes = max(written, estimate)
		r.setReady(s, v1alpha1.ReasonInProgress, "writing the snapshot to the shared volume")
		return r.writer.Status().Update(ctx, s) // this fails, and so ends the merge, if the snapshot was deleted
	}
	to := r.store.files(ctx, dirOf(s))
	to.Replace = true
	to.MaxBytes = room
	// An attempt whose result was not recorded may have left a file. If the store fails, Create reports that.
	earlier, _ := to.List()
	for _, name := range earlier {
		_ = to.Delete(name)
	}
	err = to.Create("merged.partial", func(file io.Writer) (name string, err error) {
		result, err = from.mergeTo(ctx, &progressWriter{file: file, report: report})
		return storedir.File(result.Digest), err
	})
	return result, err
}

// explainMerge returns the error of writeMerged as a problem, unless a retry may succeed.
func (r *snapshotReconciler) explainMerge(ctx context.Context, s *v1alpha1.MountSnapshot, from savedWorkspace, err error) error {
	refusal, isRefusal := errors.AsType[*grant.Refusal](err)
	switch {
	case isRefusal && refusal.Code == grant.CodeLimitExceeded:
		return r.exceeded(ctx, s)
	case isRefusal:
		return access.Refused(refusal)
	case errors.Is(err, layer.ErrDamaged), errors.Is(err, layer.ErrTooLarge):
		// The files of a chain also vanish when a later save replaces it.
		now, headErr := from.stored.Head()
		if isSameChain := headErr == nil && now.Number == from.head.Number; isSameChain {
			return access.Problemf(v1alpha1.ReasonSnapshotFailed, "reading the workspace's last save: %v", err)
		}
	}
	return fmt.Errorf("writing the snapshot: %w", err)
}

// mergeTo writes one archive with the workspace's changes, on top of its base snapshot if it has one.
func (w savedWorkspace) mergeTo(ctx context.Context, to io.Writer) (layer.Result, error) {
	archives := w.head.Chain
	base, err := grant.ParseObjectRef(w.object.Status.Snapshot.Ref)
	hasBase := err == nil
	if hasBase {
		archives = append([]generations.Archive{{Name: storedir.File(base.Digest), Digest: base.Digest}}, archives...)
	}
	files, closeAll, err := w.stored.OpenChain(archives)
	defer closeAll()
	if err != nil {
		return layer.Result{}, err
	}
	if hasBase {
		return layer.Merge(ctx, to, &files[0], files[1:], nil)
	}
	return layer.Merge(ctx, to, nil, files, nil)
}

// progressWriter reports the progress of a snapshot's file.
type progressWriter struct {
	file    io.Writer
	written int64
	report  func(written int64) error
}

func (m *progressWriter) Write(p []byte) (int, error) {
	const step = 64 << 20
	m.written += int64(len(p))
	if crossesStep := m.written%step < int64(len(p)); crossesStep {
		if err := m.report(m.written); err != nil {
			return 0, err
		}
	}
	return m.file.Write(p)
}
