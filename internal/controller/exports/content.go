package exports

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// write sends what a request selects, if the user of its MountExport may mount that. It logs one line of the
// audit trail before any content.
func (s *Server) write(r *http.Request, o *v1alpha1.MountExport, frames *frameWriter) (export.Result, error) {
	ctx := r.Context()
	read := &read{format: export.Format(strings.TrimPrefix(r.URL.Path, "/"))}
	defer read.close()
	err := s.open(ctx, o, read, r.Header.Get(export.OptionsHeader))
	audit.Log(s.AuditLog, auditRecord(o, read, err))
	if err != nil {
		return export.Result{}, err
	}
	buffered := bufio.NewWriterSize(frames, frameSize)
	err = read.encode(ctx, buffered)
	flushErr := buffered.Flush() // The client also gets what was read before an error.
	if err != nil {
		return export.Result{}, s.explain(ctx, read.stored, err)
	}
	read.result.Message = strings.Join(read.warnings, "; ")
	return read.result, flushErr
}

// open authorizes a read, and fills in its fields as far as it gets.
func (s *Server) open(ctx context.Context, o *v1alpha1.MountExport, read *read, options string) (err error) {
	read.options, err = export.ParseOptions(read.format, options)
	if err != nil {
		return err
	}
	read.stored, err = s.authorize(ctx, o)
	if err != nil {
		return err
	}
	// All that follows comes from this one head.
	read.bases, err = checkpoints.OpenBases(ctx, checkpoints.Ref{Series: s.seriesOf(read.stored)})
	if err != nil {
		return s.explain(ctx, read.stored, err)
	}
	heads := read.bases.Heads()
	if read.options.SinceWorkspace != "" {
		if err := s.openRelative(ctx, o, read); err != nil {
			return s.explain(ctx, read.stored, err)
		}
	}
	if read.relative != nil {
		heads = slices.Concat(heads, read.relative.Heads())
	}
	if err := read.selectContent(); err != nil {
		return s.explain(ctx, read.stored, err)
	}
	if read.readsHistory() {
		return nil
	}
	read.releaseMemory, err = s.awaitMemory(ctx, heads)
	if err != nil {
		return s.explain(ctx, read.stored, err)
	}
	return nil
}

// awaitMemory reserves the memory for the indexes of the heads' packs. It waits, because the token is used up by now, and
// because one file takes as much of that memory as a whole export, but only for a moment.
func (s *Server) awaitMemory(ctx context.Context, heads []records.Record) (release func(), err error) {
	_ = wait.PollUntilContextTimeout(ctx, memoryInterval, memoryTimeout, true, func(context.Context) (bool, error) {
		release, err = s.indexes.Acquire(heads...)
		return !errors.Is(err, indexmemory.ErrBusy), nil
	}) // it tries at least once, and err has the last result
	return release, err
}

// auditRecord describes a read, which was refused unless err is nil. It has the numbers that the client has sent where
// the checkpoints were not found.
func auditRecord(o *v1alpha1.MountExport, read *read, err error) audit.Record {
	record := audit.Record{
		Action: audit.Export, Namespace: o.Namespace, Policy: o.Spec.PolicyName(), User: o.Spec.UserName(),
		Mount:   grant.Mount{User: o.Spec.UserID(), Snapshot: o.Spec.SnapshotName, Workspace: o.Spec.WorkspaceName},
		Content: fmt.Sprintf("%.40s", read.format), Path: read.options.Path,
	}
	if selector := read.options.Checkpoint; selector != nil {
		record.Checkpoint = &selector.Number
	}
	if selector := read.options.Since; selector != nil {
		record.Since = &selector.Number
	}
	if read.content != nil {
		record.Digest = read.content.Checkpoint.Root.String()
		if o.Spec.WorkspaceName != "" {
			record.Checkpoint = &read.content.Checkpoint.Number
		}
	}
	if err != nil {
		record.Action = audit.Refuse
		record.Reason = failureOf(err).Reason
	}
	if record.Reason == v1alpha1.ReasonPolicyDenied {
		record.Code = grant.CodePolicyDenied
	}
	return record
}

// explain puts an error of reading an object's data into words. After damage, it has all of that data checked.
func (s *Server) explain(ctx context.Context, stored v1alpha1.Checked, err error) error {
	name := "the snapshot " + stored.GetName()
	if _, isWorkspace := stored.(*v1alpha1.Workspace); isWorkspace {
		name = "the workspace " + stored.GetName()
	}
	if _, isProblem := errors.AsType[*access.Problem](err); isProblem {
		return err
	}
	if notFound, ok := errors.AsType[*records.NotFoundError](err); ok {
		return access.Problemf(v1alpha1.ReasonCheckpointNotFound, "reading %s: %v", name, notFound)
	}
	isDamaged := errors.Is(err, pack.ErrDamaged) || errors.Is(err, records.ErrDamaged)
	inParent, isInParent := errors.AsType[*checkpoints.ParentError](err)
	switch {
	case errors.Is(err, indexmemory.ErrBusy):
		return fmt.Errorf("reading %s: %w: repeat the call", name, err)
	case isDamaged && isInParent:
		s.suspectParent(ctx, stored.GetNamespace(), inParent.Parent)
		return fmt.Errorf("reading %s: %w: restore the parent's directory from a backup", name, err)
	case isDamaged:
		_ = access.ChangeCheck(ctx, s.reader, s.writer, stored, access.SuspectDamage) // or the periodic check finds it
		return fmt.Errorf("reading %s: %w: its condition Damaged will name all such files", name, err)
	}
	return fmt.Errorf("reading %s: %w", name, err)
}

// suspectParent has the parent of a fork checked. After an error, the periodic check finds the damage.
func (s *Server) suspectParent(ctx context.Context, namespace string, parent records.Parent) {
	w := &v1alpha1.Workspace{}
	err := s.reader.Get(ctx, client.ObjectKey{Namespace: namespace, Name: parent.Name}, w)
	if err == nil && w.StoreID() == parent.ID {
		_ = access.ChangeCheck(ctx, s.reader, s.writer, w, access.SuspectDamage)
	}
}

// authorize returns the MountSnapshot or the Workspace that an export names, if its user may read that. A refusal is
// an *access.Problem.
func (s *Server) authorize(ctx context.Context, o *v1alpha1.MountExport) (v1alpha1.Checked, error) {
	p, err := access.Authorize(ctx, s.reader, s.writer, o.Spec.Access, o.Namespace)
	if err != nil {
		return nil, err
	}
	stored, err := s.getStored(ctx, o)
	if err != nil {
		return nil, err
	}
	if denial := policy.CheckUse(p, o.Spec.Access, stored); denial != nil {
		return nil, access.Refused(denial)
	}
	return stored, nil
}

// getStored returns the MountSnapshot or the Workspace that an export names. The error is an *access.Problem if that is
// missing or not ready.
func (s *Server) getStored(ctx context.Context, o *v1alpha1.MountExport) (v1alpha1.Checked, error) {
	if name := o.Spec.SnapshotName; name != "" {
		snapshot := &v1alpha1.MountSnapshot{}
		if err := s.reader.Get(ctx, client.ObjectKey{Namespace: o.Namespace, Name: name}, snapshot); client.IgnoreNotFound(err) != nil {
			return nil, err
		}
		return snapshot, access.CheckSnapshot(name, snapshot)
	}
	name := o.Spec.WorkspaceName
	workspace := &v1alpha1.Workspace{}
	if err := s.reader.Get(ctx, client.ObjectKey{Namespace: o.Namespace, Name: name}, workspace); client.IgnoreNotFound(err) != nil {
		return nil, err
	}
	return workspace, access.CheckWorkspace(name, workspace)
}

// seriesOf returns an object's directory in the store.
func (s *Server) seriesOf(stored v1alpha1.Checked) records.Series {
	dir := storedir.Dir(stored.GetNamespace(), stored.StoreID())
	return records.Series{Storage: s.Store.StorageFor(dir), Dir: dir, Tables: s.Store.Tables()}
}
