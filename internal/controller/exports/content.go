package exports

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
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
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// write sends what a MountExport names, if its user may fork or mount that. It returns the warnings for that user.
func (s *Server) write(r *http.Request, o *v1alpha1.MountExport, frames *frameWriter) (warnings []string, _ error) {
	line := audit.Record{Action: audit.Export, Namespace: o.Namespace, Policy: o.Spec.PolicyName(), User: o.Spec.UserName(), Content: strings.TrimSuffix(r.URL.RequestURI()[1:], "?path=")}
	line.Mount = grant.Mount{User: o.Spec.UserID(), Snapshot: o.Spec.SnapshotName, Workspace: o.Spec.WorkspaceName}
	stored, err := s.authorize(r.Context(), o)
	if problem, ok := errors.AsType[*access.Problem](err); ok && problem.Reason == v1alpha1.ReasonPolicyDenied {
		line.Action, line.Code = audit.Refuse, grant.CodePolicyDenied
		audit.Log(s.AuditLog, line)
	}
	if err != nil {
		return nil, err
	}
	store := generations.Store{Files: s.files(stored, frames)}
	var head generations.Record
	if snapshot, ok := stored.(*v1alpha1.MountSnapshot); ok {
		head.Chain = []generations.Archive{{Name: snapshotdir.File(snapshot.Status.Digest), Digest: snapshot.Status.Digest}}
	} else if head, err = store.Head(); err != nil || len(head.Chain) == 0 {
		return nil, cmp.Or(err, errors.New("the workspace has never been saved: mount it, and run `node-mounts save`"))
	} else if head.IsOpen() {
		warnings = append(warnings, fmt.Sprintf("this is the save of %s, and the Pod %s may have later changes", head.LastSave().SavedAt.Format(time.RFC3339), head.Writer.Pod))
	}
	chain, closeChain, err := store.OpenChain(head.Chain)
	defer closeChain()
	if err != nil {
		return nil, err
	}
	line.Digest = head.LastSave().Digest
	audit.Log(s.AuditLog, line)
	omissions, err := encode(r, bufio.NewWriterSize(frames, frameSize), chain)
	if omissions > 0 {
		warnings = append(warnings, fmt.Sprintf("the tar has omissions (%d), which its member %s lists", omissions, layer.ChangesFile))
	}
	return warnings, err
}

// authorize returns the MountSnapshot or the Workspace. A refusal is an *access.Problem.
func (s *Server) authorize(ctx context.Context, o *v1alpha1.MountExport) (stored client.Object, _ error) {
	key := client.ObjectKey{Namespace: o.Namespace}
	p, err := access.Authorize(ctx, s.reader, s.writer, o.Spec.Access, key)
	if err != nil {
		return nil, err
	}
	key.Name = cmp.Or(o.Spec.SnapshotName, o.Spec.WorkspaceName)
	if snapshot, w := new(v1alpha1.MountSnapshot), new(v1alpha1.Workspace); o.Spec.SnapshotName != "" {
		stored, err = snapshot, cmp.Or(client.IgnoreNotFound(s.reader.Get(ctx, key, snapshot)), access.CheckSnapshot(key.Name, snapshot))
	} else {
		stored, err = w, cmp.Or(client.IgnoreNotFound(s.reader.Get(ctx, key, w)), access.CheckWorkspace(key.Name, w))
	}
	if err != nil {
		return nil, err
	}
	return stored, access.Refused(policy.CheckUse(p, o.Spec.Access, stored))
}

// files returns an object's directory. Its calls time out, and keep the response alive.
func (s *Server) files(o client.Object, frames *frameWriter) generations.Dir {
	dir := path.Join(s.Root, snapshotdir.Dir(o.GetNamespace(), string(o.GetUID())))
	return generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(dir) }, Do: func(call func() error) error {
		if time.Since(frames.sentAt) > keepAliveInterval {
			_, _ = frames.Write(nil) // an error cancels the request
		}
		_, err := deadline.Do(context.Background(), &s.budget, claimTimeout, func() (any, error) { return nil, call() }, nil,
			deadline.Key{Name: dir, Limit: 1}, deadline.Key{Name: "claim", Limit: 2 * maxStreams})
		return err
	}}
}

// encode writes a chain in the format of a request.
func encode(r *http.Request, w *bufio.Writer, chain []layer.File) (omissions int, err error) {
	switch ctx, format := r.Context(), strings.TrimPrefix(r.URL.Path, "/"); format {
	case export.Diff:
		err = layer.Diff(ctx, chain, func(c layer.Change) error { _, err := w.Write(c.Line()); return err })
	case export.Tar, export.TarWithGit:
		omissions, err = layer.Export(ctx, w, chain, format == export.TarWithGit)
	case export.File:
		if err = layer.ExportFile(ctx, w, chain, path.Clean(r.URL.Query().Get("path"))); errors.Is(err, fs.ErrNotExist) {
			err = access.Problemf(v1alpha1.ReasonFileNotFound, "%v", err)
		}
	default:
		err = fmt.Errorf("the format %q is unknown", format)
	}
	return omissions, cmp.Or(err, w.Flush())
}
