package exports

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/layer"
)

// encode writes the content in the format of the request.
func (r *read) encode(ctx context.Context, w io.Writer) error {
	if r.format == export.Checkpoints {
		return r.writeCheckpoints(w)
	}
	if r.since != nil || !r.content.Checkpoint.Exists() {
		return errors.New("only a checkpoint can be read, and compared with the base")
	}
	switch r.format {
	case export.Diff:
		return layer.Diff(ctx, r.content.Content, func(c layer.Change) error {
			_, err := w.Write(c.Line())
			return err
		})
	case export.Tar, export.TarWithGit:
		omissions, err := layer.Export(ctx, w, r.content.Content, r.format == export.TarWithGit)
		if omissions > 0 {
			r.warnf("the tar has omissions (%d), which its member %s lists", omissions, layer.ChangesFile)
		}
		return err
	case export.File:
		err := layer.ExportFile(ctx, w, r.content.Content, path.Clean(r.options.Path))
		if errors.Is(err, fs.ErrNotExist) {
			return access.Problemf(v1alpha1.ReasonFileNotFound, "%v", err)
		}
		return err
	}
	return fmt.Errorf("the format %q is unknown", r.format)
}

func (r *read) writeCheckpoints(w io.Writer) error {
	lines := json.NewEncoder(w)
	for _, c := range r.bases.Head.Checkpoints {
		err := lines.Encode(v1alpha1.Checkpoint{
			Number: c.Number, Digest: c.Root.String(), SavedAt: metav1.NewTime(c.SavedAt),
			Note: c.Note, AddedBytes: c.Added, RewoundTo: c.RewoundTo,
		})
		if err != nil {
			return err
		}
	}
	return nil
}
