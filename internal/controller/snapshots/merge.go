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
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// selectWorkspace selects the copy of a snapshot's workspace if a Pod has that, and otherwise takes the snapshot.
func (r *snapshotReconciler) selectWorkspace(ctx context.Context, s *v1alpha1.MountSnapshot, p *v1alpha1.MountPolicy) error {
	w, name := &v1alpha1.Workspace{}, s.Spec.Workspace.Name
	err := r.reader.Get(ctx, client.ObjectKey{Namespace: s.Namespace, Name: name}, w)
	if err := cmp.Or(client.IgnoreNotFound(err), access.CheckWorkspace(name, w)); err != nil {
		return err
	}
	if refusal := policy.CheckUse(p, s.Spec.Access, w); refusal != nil {
		return access.Refused(refusal)
	}
	store := generations.Store{Files: r.store.files(ctx, dirOf(w)), Recovered: s.Spec.Workspace.Recovered}
	head, err := readHead(store)
	if err != nil {
		return err
	}
	entry := v1alpha1.Mount{}.Resume(w)
	if entry.Kind == grant.KindImage { // with its digest
		entry.Source = cmp.Or(head.Base.Source, entry.Source)
	}
	s.Status.Base, s.Status.CopySize = v1alpha1.BaseOf(entry.Base(), entry.Secret), w.Status.Size
	if !head.IsOpen() || store.Recovered != "" || w.Status.Takeover == head.Writer.ID {
		return r.merge(ctx, s, w, store, head)
	}
	pod, err := r.getPod(ctx, s.Namespace, head.Writer.Pod)
	if err == nil && string(pod.UID) == head.Writer.PodUID && r.workspacesOf(pod)[name] != "" {
		s.Status.PodName, s.Status.PodUID, s.Status.CopyID = pod.Name, pod.UID, head.Writer.ID
	}
	return cmp.Or(err, access.Problemf(v1alpha1.ReasonInProgress, "waiting for the node %s, which has the workspace", head.Writer.Node))
}

// merge stores a snapshot of a workspace's last save.
func (r *snapshotReconciler) merge(ctx context.Context, s *v1alpha1.MountSnapshot, w *v1alpha1.Workspace, store generations.Store, head generations.Record) error {
	if len(head.Chain) == 0 {
		return access.Problemf(v1alpha1.ReasonCopyNotFound, "the Workspace %s has no such save yet: its status has savedAt and recovered", w.Name)
	}
	room, err := r.create(ctx, s, 1)
	if err != nil {
		return err
	}
	if !r.merges.acquire(s.Namespace, r.clock.Now()) {
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the snapshot of another workspace")
	}
	defer r.merges.release()
	var result layer.Result
	progress := &progressWriter{report: func(written int64) error {
		s.Status.WrittenBytes, s.Status.TotalBytes = written, max(written, head.ChainSize()+w.Status.Snapshot.Bytes)
		r.setReady(s, v1alpha1.ReasonInProgress, "writing the snapshot to the shared volume")
		return r.writer.Status().Update(ctx, s) // fails if the snapshot was deleted
	}}
	to := r.store.files(ctx, dirOf(s))
	to.Replace, to.MaxBytes = true, room
	earlier, _ := to.List() // of an attempt whose result was not recorded; Create reports a claim that fails
	for _, name := range earlier {
		_ = to.Delete(name)
	}
	err = to.Create("merged.partial", func(file io.Writer) (_ string, err error) {
		progress.file = file
		result, err = mergeChain(ctx, progress, w, store, head)
		return snapshotdir.File(result.Digest), err
	})
	switch refusal, refused := errors.AsType[*grant.Refusal](err); {
	case refused && refusal.Code == grant.CodeLimitExceeded:
		return r.exceeded(ctx, s)
	case refused:
		return access.Refused(refusal)
	case errors.Is(err, layer.ErrDamaged) || errors.Is(err, layer.ErrTooLarge):
		if now, headErr := store.Head(); headErr == nil && now.Number == head.Number { // or a save has replaced the chain
			return access.Problemf(v1alpha1.ReasonSnapshotFailed, "reading the workspace's last save: %v", err)
		}
	case err == nil:
		setFile(s, result.Digest, result.Size)
		message := "the snapshot has the workspace's save of " + head.LastSave().SavedAt.UTC().Format(time.RFC3339)
		if head.IsOpen() {
			message += fmt.Sprintf(", without any later changes on the node %s", head.Writer.Node)
		}
		r.audit(audit.StoreSnapshot, s, "", "")
		r.setReady(s, v1alpha1.ReasonStored, message)
	}
	return err
}

func mergeChain(ctx context.Context, to io.Writer, w *v1alpha1.Workspace, store generations.Store, head generations.Record) (layer.Result, error) {
	archives := head.Chain
	base, noBase := grant.ParseObjectRef(w.Status.Snapshot.Ref)
	if noBase == nil {
		archives = append([]generations.Archive{{Name: snapshotdir.File(base.Digest), Digest: base.Digest}}, archives...)
	}
	files, closeAll, err := store.OpenChain(archives)
	defer closeAll()
	switch {
	case err != nil:
		return layer.Result{}, err
	case noBase != nil:
		return layer.Merge(ctx, to, nil, files, nil)
	}
	return layer.Merge(ctx, to, &files[0], files[1:], nil)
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
	if m.written%step < int64(len(p)) {
		if err := m.report(m.written); err != nil {
			return 0, err
		}
	}
	return m.file.Write(p)
}
