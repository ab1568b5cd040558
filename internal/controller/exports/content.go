package exports

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// write sends what a MountExport names, if its user may fork or mount that. It returns the warnings for that user.
func (s *Server) write(r *http.Request, o *v1alpha1.MountExport, frames *frameWriter) (warnings []string, _ error) {
	record := audit.Record{
		Action: audit.Export, Namespace: o.Namespace, Policy: o.Spec.PolicyName(), User: o.Spec.UserName(),
		Mount:   grant.Mount{User: o.Spec.UserID(), Snapshot: o.Spec.SnapshotName, Workspace: o.Spec.WorkspaceName},
		Content: strings.TrimSuffix(r.URL.RequestURI()[1:], "?path="),
	}
	stored, err := s.authorize(r.Context(), o)
	if problem, ok := errors.AsType[*access.Problem](err); ok && problem.Reason == v1alpha1.ReasonPolicyDenied {
		record.Action = audit.Refuse
		record.Code = grant.CodePolicyDenied
		audit.Log(s.AuditLog, record)
	}
	if err != nil {
		return nil, err
	}
	content, err := checkpoints.Open(r.Context(), checkpoints.Ref{Series: s.seriesOf(stored)})
	if err != nil {
		return nil, s.explain(r.Context(), stored, err)
	}
	defer content.Close()
	warnings, err = describe(stored, content)
	if err != nil {
		return nil, err
	}
	release, err := s.indexes.Acquire(content.Head)
	if err != nil {
		return nil, s.explain(r.Context(), stored, err)
	}
	defer release()
	record.Digest = content.Checkpoint.Root.String()
	audit.Log(s.AuditLog, record)

	buffered := bufio.NewWriterSize(frames, frameSize)
	omissions, err := encode(r, buffered, content.Content)
	flushErr := buffered.Flush() // The client also gets what was read before an error.
	if omissions > 0 {
		warnings = append(warnings, fmt.Sprintf("the tar has omissions (%d), which its member %s lists", omissions, layer.ChangesFile))
	}
	if err != nil {
		return warnings, s.explain(r.Context(), stored, err)
	}
	return warnings, flushErr
}

// describe warns if a Pod has the workspace open. It fails if the store has other content than a snapshot was taken with.
func describe(stored v1alpha1.Checked, content *checkpoints.Opened) (warnings []string, _ error) {
	if snapshot, ok := stored.(*v1alpha1.MountSnapshot); ok {
		if content.Checkpoint.Root.String() != snapshot.Status.Digest {
			return nil, fmt.Errorf("the store has other content than the snapshot %s: restore its directory from a backup", snapshot.Name)
		}
		return nil, nil
	}
	if !showsURL(stored.(*v1alpha1.Workspace), content.Head.Base) {
		return nil, errors.New("the workspace's status does not show the URL of its base yet: repeat the export")
	}
	if content.Head.IsOpen() {
		savedAt := content.Checkpoint.SavedAt.Format(time.RFC3339)
		warnings = append(warnings, fmt.Sprintf("this is the save of %s, and the Pod %s may have later changes", savedAt, content.Head.Writer.Pod))
	}
	return warnings, nil
}

// showsURL reports whether the policy was checked against the URL that has served a stored base.
func showsURL(w *v1alpha1.Workspace, stored grant.Base) bool {
	if stored.Kind != grant.KindGit {
		return true
	}
	shown := w.Status.Base
	return shown != nil && shown.Git != nil && shown.Git.URL == stored.Source
}

// explain puts an error of reading an object's data into words. After damage, it has all of that data checked.
func (s *Server) explain(ctx context.Context, stored v1alpha1.Checked, err error) error {
	name := "the snapshot " + stored.GetName()
	w, isWorkspace := stored.(*v1alpha1.Workspace)
	if isWorkspace {
		name = "the workspace " + w.Name
	}
	switch {
	case errors.Is(err, checkpoints.ErrNoCheckpoint) && isWorkspace && w.Status.SavedAt == nil:
		return errors.New("the workspace has never been saved: mount it, and run `node-mounts save`")
	case errors.Is(err, checkpoints.ErrNoCheckpoint), errors.Is(err, indexmemory.ErrBusy):
		return fmt.Errorf("reading %s: %w: repeat the export", name, err)
	case errors.Is(err, pack.ErrDamaged), errors.Is(err, records.ErrDamaged):
		_ = access.ChangeCheck(ctx, s.reader, s.writer, stored, access.SuspectDamage) // or the periodic check finds it
		return fmt.Errorf("reading %s: %w: its condition Damaged will name all such files", name, err)
	}
	if _, isProblem := errors.AsType[*access.Problem](err); isProblem {
		return err
	}
	return fmt.Errorf("reading %s: %w", name, err)
}

// authorize returns the MountSnapshot or the Workspace that an export names, if its user may read that. A refusal is
// an *access.Problem.
func (s *Server) authorize(ctx context.Context, o *v1alpha1.MountExport) (v1alpha1.Checked, error) {
	noPod := client.ObjectKey{Namespace: o.Namespace}
	p, err := access.Authorize(ctx, s.reader, s.writer, o.Spec.Access, noPod)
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

// seriesOf returns an object's directory in the store. Each call on it has a timeout, because the shared volume can hang.
func (s *Server) seriesOf(stored v1alpha1.Checked) records.Series {
	dir := storedir.Dir(stored.GetNamespace(), stored.StoreID())
	// These limit the calls that may hang at the same time.
	perDirectory := deadline.Key{Name: dir, Limit: 1}
	inTotal := deadline.Key{Name: "store", Limit: 2 * maxStreams}
	volume := storage.Local(s.Root)
	volume.Do = func(ctx context.Context, call func() error) error {
		_, err := deadline.Do(context.WithoutCancel(ctx), &s.budget, storeTimeout, func() (any, error) { return nil, call() }, nil, perDirectory, inTotal)
		return err
	}
	return records.Series{Storage: volume, Dir: dir}
}

// encode writes a checkpoint in the format that a request names. omissions is the number of changes that a tar
// cannot represent.
func encode(r *http.Request, w io.Writer, content layer.Content) (omissions int, err error) {
	ctx := r.Context()
	format := strings.TrimPrefix(r.URL.Path, "/")
	switch format {
	case export.Diff:
		return 0, layer.Diff(ctx, content, func(c layer.Change) error {
			_, err := w.Write(c.Line())
			return err
		})
	case export.Tar, export.TarWithGit:
		withGit := format == export.TarWithGit
		return layer.Export(ctx, w, content, withGit)
	case export.File:
		err := layer.ExportFile(ctx, w, content, path.Clean(r.URL.Query().Get("path")))
		if errors.Is(err, fs.ErrNotExist) {
			return 0, access.Problemf(v1alpha1.ReasonFileNotFound, "%v", err)
		}
		return 0, err
	}
	return 0, fmt.Errorf("the format %q is unknown", format)
}
