package exports

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"
	"unicode/utf8"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// encode writes the content in the format of the request.
func (r *read) encode(ctx context.Context, w io.Writer) error {
	switch r.format {
	case export.Checkpoints:
		return r.writeCheckpoints(w)
	case export.Promotion:
		return r.writePromotion(w)
	case export.Directory:
		return asFileNotFound(r.writeDirectory(ctx, w))
	case export.File:
		return asFileNotFound(r.writeFile(ctx, w))
	case export.Diff:
		return r.writeDiff(ctx, w)
	case export.Patch:
		return r.writePatch(ctx, w)
	case export.Archive:
		return asFileNotFound(r.writeArchive(ctx, w))
	case export.Tar, export.TarWithGit:
		return r.writeTar(ctx, w)
	}
	return fmt.Errorf("the format %q is unknown", r.format)
}

func asFileNotFound(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return access.Problemf(v1alpha1.ReasonFileNotFound, "%v", err)
	}
	return err
}

func (r *read) writeCheckpoints(w io.Writer) error {
	lines := json.NewEncoder(w)
	for _, c := range r.bases.Head.Checkpoints {
		pin := r.bases.Head.PinOf(c.Number)
		err := lines.Encode(export.Checkpoint{
			Checkpoint: v1alpha1.Checkpoint{
				Number: c.Number, Digest: c.Root.String(), SavedAt: metav1.NewTime(c.SavedAt),
				AddedBytes: c.Added, RewoundTo: c.RewoundTo, PromotedFrom: c.PromotedFrom,
			},
			Note:      c.Note,
			Automatic: c.Automatic,
			Pinned:    pin.ObjectUID != "",
			Forks:     len(pin.Forks),
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// base returns what the layers apply to. A head names that only once the workspace has been opened.
func (r *read) base() grant.Base { return cmp.Or(r.bases.Head.Base, r.bases.Head.Object.Origin.Base) }

// lacksGit reports whether the base is a commit whose files are not in the store.
func (r *read) lacksGit() bool { return r.base().Kind == grant.KindGit && r.bases.Base == nil }

// views returns the two sides of a comparison.
func (r *read) views(ctx context.Context) (from, to *view.View, err error) {
	to, err = r.content.View(ctx)
	if err != nil {
		return nil, nil, err
	}
	if r.since == nil {
		return to.Base(), to, nil
	}
	from, err = r.since.View(ctx)
	return from, to, err
}

// lookup returns what the content has at the path of the request.
func (r *read) lookup(ctx context.Context) (*view.Node, error) {
	files, err := r.content.View(ctx)
	if err != nil {
		return nil, err
	}
	return files.Lookup(ctx, r.options.Path)
}

func (r *read) writeFile(ctx context.Context, w io.Writer) error {
	file, err := r.lookup(ctx)
	if err != nil {
		return err
	}
	return file.Read(ctx, w)
}

func (r *read) writeDirectory(ctx context.Context, w io.Writer) error {
	dir, err := r.lookup(ctx)
	if err != nil {
		return err
	}
	if dir.IsPartial() {
		r.warnf("this lists only the changes, because the files of the base are not in the store")
	}
	lines := json.NewEncoder(w)
	return dir.List(ctx, func(n *view.Node) error { return lines.Encode(entryOf(n)) })
}

// entry is a line of the format export.Directory. client.Entry documents its fields.
type entry struct {
	Name       string    `json:"name"`
	Type       string    `json:"type"`
	Size       int64     `json:"size"`
	Mode       uint32    `json:"mode"`
	ModifiedAt time.Time `json:"modifiedAt"`
	Target     string    `json:"target,omitempty"`
	RawName    []byte    `json:"name_base64,omitempty"`
	RawTarget  []byte    `json:"target_base64,omitempty"`
}

func entryOf(n *view.Node) entry {
	e := entry{Name: n.Name(), Type: "other", Mode: uint32(n.Mode.Perm()), ModifiedAt: n.ModTime.UTC(), Target: n.Target}
	switch {
	case n.Mode.IsRegular():
		e.Type = "file"
		e.Size = n.Size
	case n.Mode.IsDir():
		e.Type = "directory"
	case n.Mode.Type() == fs.ModeSymlink:
		e.Type = "symlink"
	}
	if !utf8.ValidString(e.Name) {
		e.RawName = []byte(e.Name)
	}
	if !utf8.ValidString(e.Target) {
		e.RawTarget = []byte(e.Target)
	}
	return e
}

func (r *read) filter() diff.Filter {
	if r.options.Ignored {
		return diff.Everything
	}
	return diff.WithoutIgnored
}

func (r *read) writeDiff(ctx context.Context, w io.Writer) error {
	from, to, err := r.views(ctx)
	if err != nil {
		return err
	}
	if r.lacksGit() && !r.options.Ignored {
		r.warnf("the .gitignore files of the Git base were not applied, because that base is not in the store")
	}
	summary, err := diff.Changes(ctx, from, to, r.filter(), func(c view.Change) error {
		_, err := w.Write(c.Line())
		return err
	})
	r.summarize(summary)
	return err
}

func (r *read) writePatch(ctx context.Context, w io.Writer) error {
	if r.lacksGit() { // the patch would lack every change to a file of the repository
		return errors.New("a patch needs the Git base, which is not in the store: a workspace has it once its condition Saved is true")
	}
	from, to, err := r.views(ctx)
	if err != nil {
		return err
	}
	summary, err := diff.Patch(ctx, w, from, to, r.filter())
	if errors.Is(err, layer.ErrTooLarge) {
		return fmt.Errorf("%w: export a tar instead", err)
	}
	r.summarize(summary)
	if summary.Omissions > 0 {
		r.warnf("the patch has omissions (%d), which its last lines list", summary.Omissions)
	}
	return err
}

func (r *read) writeArchive(ctx context.Context, w io.Writer) error {
	files, err := r.content.View(ctx)
	if err != nil {
		return err
	}
	summary, err := diff.Archive(ctx, w, files, r.options.Path, r.filter())
	if summary.Omissions > 0 {
		summary.Problems = append(summary.Problems, tarOmissions(summary.Omissions))
	}
	r.summarize(summary)
	return err
}

func tarOmissions(count int) string {
	return fmt.Sprintf("the tar has omissions (%d), which its member %s lists", count, view.ChangesFile)
}

func (r *read) writeTar(ctx context.Context, w io.Writer) error {
	omissions, err := r.exportChanges(ctx, w)
	if omissions > 0 {
		r.warnf("%s", tarOmissions(omissions))
	}
	return err
}

func (r *read) exportChanges(ctx context.Context, w io.Writer) (omissions int, _ error) {
	withGit := r.format == export.TarWithGit
	// A checkpoint is stored as its changes, so view.Export reads no base, and keeps the renames of its directories.
	isSaved := r.content.Checkpoint.Exists()
	isSinceParent := r.bases.Head.IsFork() && r.since == r.bases
	switch {
	case isSaved && r.since == nil:
		return view.Export(ctx, w, r.content.Content, withGit)
	case isSaved && isSinceParent:
		return view.Export(ctx, w, layer.Content{Changes: r.content.Changes}, withGit)
	}
	from, to, err := r.views(ctx)
	if err != nil {
		return 0, err
	}
	return view.ExportSince(ctx, w, from, to, withGit)
}
