package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/export"
)

const (
	exportsResource = "mountexports"
	// busyTimeout is how long a call waits while the workspace controller serves others.
	busyTimeout = 2 * time.Minute
)

// ErrForeignCheckpoint means that a [Checkpoint] belongs to a different workspace than the call names.
var ErrForeignCheckpoint = errors.New("the checkpoint is of another workspace")

// Export reads a snapshot, or the checkpoints of a workspace, without a Pod. It needs the get, create and delete
// permissions on mountexports. Its errors wrap a [*MountError], [ErrForeignCheckpoint], [ErrNoController], the context's
// error or an API error. After an error, discard what was written.
//
// File names, file contents and checkpoint notes are untrusted. Escape them before printing them to a terminal.
type Export struct {
	// API may be the REST client of any API group. Its timeout applies to the whole transfer.
	API       rest.Interface
	Namespace string
	Spec      v1alpha1.MountExportSpec

	// Checkpoint selects the checkpoint to read, or is nil for the newest. Only its Number is required. The number 0
	// selects the state that the workspace started from.
	Checkpoint *Checkpoint
	// Since is the state of a workspace that Diff, Patch and Tar compare with. If it is nil, they compare with the
	// commit, the image or the empty directory, and so include the changes in a base snapshot. A fork is instead
	// compared with the state in which it was forked. A fork of a fork also takes the checkpoint that was forked first,
	// and those of the forks in between.
	Since *Checkpoint
	// Ignored makes Diff, Patch and Archive include the files that Git ignores. Diff then also includes .git.
	Ignored bool

	// Warn, unless it is nil, receives a message if something was omitted, or may have changed since the save.
	Warn func(message string)
	// OnIgnored, unless it is nil, receives the topmost paths of what was left out because Ignored is false.
	OnIgnored func(paths []string)
}

// Entry is one name in a directory.
type Entry struct {
	Name string `json:"name"`
	// Type is file, directory, symlink or other.
	Type string `json:"type"`
	// Size is the size of a regular file, in bytes.
	Size int64 `json:"size"`
	// Mode holds the permission bits.
	Mode       uint32    `json:"mode"`
	ModifiedAt time.Time `json:"modifiedAt"`
	// Target is the path that a symlink points to.
	Target string `json:"target,omitempty"`
	// RawName and RawTarget are set for text that is not UTF-8.
	RawName   []byte `json:"name_base64,omitempty"`
	RawTarget []byte `json:"target_base64,omitempty"`
}

// Diff lists the differences between two states of a workspace.
type Diff struct {
	// Changes are depth-first, and sorted by name.
	Changes []Change `json:"changes"`
	// IgnoredPaths are the topmost paths of the further changes that [Export.Ignored] would add. That of a directory ends
	// with a slash.
	IgnoredPaths []string `json:"ignoredPaths,omitempty"`
}

// Change is one difference between two states.
type Change struct {
	// Type is A (added), M (modified), D (deleted), R (a renamed directory) or ! (changes are omitted, for Reason).
	Type string `json:"type"`
	// Path ends with a slash for a directory. From is the earlier path of a renamed directory.
	Path   string `json:"path"`
	From   string `json:"from,omitempty"`
	Reason string `json:"reason,omitempty"`
	// RawPath and RawFrom are set for a path that is not UTF-8.
	RawPath []byte `json:"path_base64,omitempty"`
	RawFrom []byte `json:"from_base64,omitempty"`
}

// Checkpoints returns the workspace's checkpoints, oldest first.
func (e Export) Checkpoints(ctx context.Context) ([]Checkpoint, error) {
	all, _, err := downloadLines[Checkpoint](ctx, e, export.Checkpoints, export.Options{})
	for i := range all {
		all[i].Namespace = e.Namespace
		all[i].Workspace = e.Spec.WorkspaceName
	}
	return all, err
}

// ListDir returns the entries of a directory, sorted by name. The path is relative to the mount, and may be empty. It
// follows no symlinks.
func (e Export) ListDir(ctx context.Context, path string) ([]Entry, error) {
	options, err := e.pathOptions(path)
	if err != nil {
		return nil, err
	}
	entries, _, err := downloadLines[Entry](ctx, e, export.Directory, options)
	return entries, err
}

// File writes the content of one regular file. It follows no symlinks.
func (e Export) File(ctx context.Context, w io.Writer, path string) error {
	options, err := e.pathOptions(path)
	if err != nil {
		return err
	}
	_, err = e.download(ctx, w, export.File, options)
	return err
}

// Diff lists the changes between e.Since and the selected checkpoint or snapshot.
func (e Export) Diff(ctx context.Context) (Diff, error) {
	options, err := e.rangeOptions()
	if err != nil {
		return Diff{}, err
	}
	options.Ignored = e.Ignored
	changes, result, err := downloadLines[Change](ctx, e, export.Diff, options)
	return Diff{Changes: changes, IgnoredPaths: ignoredPaths(result)}, err
}

func ignoredPaths(result export.Result) (paths []string) {
	for _, path := range result.IgnoredPaths {
		paths = append(paths, string(path))
	}
	return paths
}

// Patch writes the changes to w as a patch for `git apply`.
func (e Export) Patch(ctx context.Context, w io.Writer) error {
	options, err := e.rangeOptions()
	if err != nil {
		return err
	}
	options.Ignored = e.Ignored
	_, err = e.download(ctx, w, export.Patch, options)
	return err
}

// Archive writes all files of a directory, or of the whole mount if dir is empty, as a tar that is safe to unpack into an
// empty directory. The members keep their paths in the mount. It never includes .git.
func (e Export) Archive(ctx context.Context, w io.Writer, dir string) error {
	options, err := e.pathOptions(dir)
	if err != nil {
		return err
	}
	options.Ignored = e.Ignored
	_, err = e.download(ctx, w, export.Archive, options)
	return err
}

// Tar writes the added and modified files as a tar that is safe to unpack into an empty directory. Its member
// .node-mounts-changes.jsonl, if any, lists the other changes. withGit also includes .git, and Git settings and hooks
// in other places. Running Git in such an export can execute code from the sandbox.
func (e Export) Tar(ctx context.Context, w io.Writer, withGit bool) error {
	options, err := e.rangeOptions()
	if err != nil {
		return err
	}
	format := export.Tar
	if withGit {
		format = export.TarWithGit
	}
	_, err = e.download(ctx, w, format, options)
	return err
}

// pathOptions returns the options for reading one path of e.Checkpoint.
func (e Export) pathOptions(path string) (export.Options, error) {
	checkpoint, err := e.selector(e.Checkpoint)
	return export.Options{Checkpoint: checkpoint, Path: path}, err
}

// rangeOptions returns the options for comparing e.Checkpoint with e.Since.
func (e Export) rangeOptions() (export.Options, error) {
	checkpoint, checkpointErr := e.selector(e.Checkpoint)
	var relative string
	if e.Since != nil && e.Since.Workspace != e.Spec.WorkspaceName {
		relative, e.Spec.WorkspaceName = e.Since.Workspace, e.Since.Workspace
	}
	since, sinceErr := e.selector(e.Since)
	return export.Options{Checkpoint: checkpoint, Since: since, SinceWorkspace: relative}, errors.Join(checkpointErr, sinceErr)
}

// selector returns nil if c is nil.
func (e Export) selector(c *Checkpoint) (*export.Selector, error) {
	if c == nil {
		return nil, nil
	}
	hasOtherName := c.Workspace != "" && c.Workspace != e.Spec.WorkspaceName
	hasOtherNamespace := c.Namespace != "" && c.Namespace != e.Namespace
	if hasOtherName || hasOtherNamespace {
		return nil, fmt.Errorf("%w: %d is of %s/%s", ErrForeignCheckpoint, c.Number, c.Namespace, c.Workspace)
	}
	return &export.Selector{Number: c.Number, Digest: c.Digest}, nil
}

// downloadLines downloads an export whose format is one line of JSON per item, and decodes the items. Without an error,
// items is not nil.
func downloadLines[T any](ctx context.Context, e Export, format export.Format, options export.Options) (items []T, _ export.Result, _ error) {
	var lines bytes.Buffer
	result, err := e.download(ctx, &lines, format, options)
	if err != nil {
		return nil, result, err
	}
	items = []T{}
	for decoder := json.NewDecoder(&lines); decoder.More(); {
		var item T
		if err := decoder.Decode(&item); err != nil {
			return nil, result, fmt.Errorf("decode the response of the workspace controller: %w", err)
		}
		items = append(items, item)
	}
	return items, result, nil
}

func (e Export) download(ctx context.Context, w io.Writer, format export.Format, options export.Options) (export.Result, error) {
	token := rand.Text()
	o := &v1alpha1.MountExport{ObjectMeta: metav1.ObjectMeta{Name: export.Name(token)}, Spec: e.Spec}
	o.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("MountExport"))
	o, err := send[v1alpha1.MountExport](ctx, withJSON(e.API.Post()), exportsResource, e.Namespace, o)
	if err != nil {
		return export.Result{}, fmt.Errorf("request an export: %w", err)
	}
	response, err := e.connect(ctx, o, token, format, options)
	if err != nil {
		e.withdraw(ctx, o)
		return export.Result{}, fmt.Errorf("connect to the workspace controller: %w", err)
	}
	defer response.Close()
	result, err := export.Copy(w, response)
	if result.Reason != "" {
		return export.Result{}, &MountError{Reason: result.Reason, Message: result.Message}
	}
	if result.Message != "" && e.Warn != nil {
		e.Warn(result.Message)
	}
	if len(result.IgnoredPaths) > 0 && e.OnIgnored != nil {
		e.OnIgnored(ignoredPaths(result))
	}
	return result, err
}

// withdraw deletes an unused export, also if the call was cancelled, because it counts against the user's limit on
// objects until it expires.
func (e Export) withdraw(ctx context.Context, o *v1alpha1.MountExport) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	_ = remove(ctx, e.API, exportsResource, o, &metav1.DeleteOptions{})
}

// connect waits until the workspace controller has accepted an export, and requests its content.
func (e Export) connect(ctx context.Context, o *v1alpha1.MountExport, token string, format export.Format, options export.Options) (io.ReadCloser, error) {
	start := time.Now()
	o, err := waitFor(ctx, e.API, exportsResource, o, func(o *v1alpha1.MountExport) (bool, error) {
		if o.Status.Service != "" {
			return true, nil
		}
		return time.Since(start) >= snapshotStartTimeout, &MountError{Reason: v1alpha1.ReasonWaitingForController}
	})
	if err != nil {
		return nil, err
	}
	namespace, service, _ := strings.Cut(o.Status.Service, "/")
	// The REST client's own retries wait for whole seconds, but most reads take milliseconds.
	for backoff := newBackoff(); ; {
		response, err := e.API.Get().AbsPath("/api/v1").Namespace(namespace).Resource("services").Name("https:"+service+":exports").
			SubResource("proxy").Suffix(string(format)).MaxRetries(0).
			SetHeader(export.Header, e.Namespace+"/"+string(o.UID)+"/"+token).SetHeader(export.OptionsHeader, options.Encode()).Stream(ctx)
		if apierrors.IsForbidden(err) {
			return nil, fmt.Errorf("%w: ask an administrator to add one of your groups to the Helm value controller.exportGroups", err)
		}
		if !apierrors.IsTooManyRequests(err) || time.Since(start) >= busyTimeout {
			return response, err
		}
		if ctxErr := sleep(ctx, backoff.Step()); ctxErr != nil {
			return nil, errors.Join(ctxErr, err)
		}
	}
}
