package exports

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"strings"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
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
	store := generations.Store{Files: s.files(stored, frames)}
	head, warnings, err := headOf(stored, store)
	if err != nil {
		return nil, err
	}
	chain, closeChain, err := store.OpenChain(head.Chain)
	defer closeChain()
	if err != nil {
		return nil, err
	}
	record.Digest = head.LastSave().Digest
	audit.Log(s.AuditLog, record)

	buffered := bufio.NewWriterSize(frames, frameSize)
	omissions, err := encode(r, buffered, chain)
	flushErr := buffered.Flush() // The client also gets what was read before an error.
	if omissions > 0 {
		warnings = append(warnings, fmt.Sprintf("the tar has omissions (%d), which its member %s lists", omissions, layer.ChangesFile))
	}
	if err != nil {
		return warnings, err
	}
	return warnings, flushErr
}

// headOf returns the record that lists the archives of a snapshot, or of a workspace's last checkpoint. It warns if a
// Pod has the workspace open.
func headOf(stored client.Object, store generations.Store) (head generations.Record, warnings []string, _ error) {
	if snapshot, ok := stored.(*v1alpha1.MountSnapshot); ok {
		head.Chain = []generations.Archive{{Name: storedir.File(snapshot.Status.Digest), Digest: snapshot.Status.Digest}}
		return head, nil, nil
	}
	head, err := store.Head()
	if err != nil {
		return head, nil, err
	}
	if len(head.Chain) == 0 {
		return head, nil, errors.New("the workspace has never been saved: mount it, and run `node-mounts save`")
	}
	if head.IsOpen() {
		savedAt := head.LastSave().SavedAt.Format(time.RFC3339)
		warnings = append(warnings, fmt.Sprintf("this is the save of %s, and the Pod %s may have later changes", savedAt, head.Writer.Pod))
	}
	return head, warnings, nil
}

// authorize returns the MountSnapshot or the Workspace that an export names, if its user may read that. A refusal is
// an *access.Problem.
func (s *Server) authorize(ctx context.Context, o *v1alpha1.MountExport) (client.Object, error) {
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
func (s *Server) getStored(ctx context.Context, o *v1alpha1.MountExport) (client.Object, error) {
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

// files returns an object's directory in the store. Each call on it has a timeout, because the shared volume can hang,
// and sends an empty frame first if the response has been silent for keepAliveInterval.
func (s *Server) files(o client.Object, frames *frameWriter) generations.Dir {
	dir := path.Join(s.Root, storedir.Dir(o.GetNamespace(), string(o.GetUID())))
	// These limit the calls that may hang at the same time.
	perDirectory := deadline.Key{Name: dir, Limit: 1}
	inTotal := deadline.Key{Name: "store", Limit: 2 * maxStreams}
	do := func(call func() error) error {
		if time.Since(frames.sentAt) > keepAliveInterval {
			_, _ = frames.Write(nil) // an error cancels the request
		}
		_, err := deadline.Do(context.Background(), &s.budget, storeTimeout, func() (any, error) { return nil, call() }, nil, perDirectory, inTotal)
		return err
	}
	return generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(dir) }, Do: do}
}

// encode writes a chain of archives in the format that a request names. omissions is the number of changes that a tar
// cannot represent.
func encode(r *http.Request, w io.Writer, chain []layer.File) (omissions int, err error) {
	ctx := r.Context()
	format := strings.TrimPrefix(r.URL.Path, "/")
	switch format {
	case export.Diff:
		return 0, layer.Diff(ctx, chain, func(c layer.Change) error {
			_, err := w.Write(c.Line())
			return err
		})
	case export.Tar, export.TarWithGit:
		withGit := format == export.TarWithGit
		return layer.Export(ctx, w, chain, withGit)
	case export.File:
		err := layer.ExportFile(ctx, w, chain, path.Clean(r.URL.Query().Get("path")))
		if errors.Is(err, fs.ErrNotExist) {
			return 0, access.Problemf(v1alpha1.ReasonFileNotFound, "%v", err)
		}
		return 0, err
	}
	return 0, fmt.Errorf("the format %q is unknown", format)
}
