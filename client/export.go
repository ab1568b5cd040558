package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/export"
)

const exportsResource = "mountexports"

// Export reads the changes in a snapshot, or in the last save of a workspace. It needs the get, create and delete
// permissions on mountexports. Its errors wrap a [*MountError], [ErrNoController], the context's error or an API
// error. After an error, discard what was written.
type Export struct {
	// API may be the REST client of any API group. Its timeout applies to the whole transfer.
	API       rest.Interface
	Namespace string
	Spec      v1alpha1.MountExportSpec
	// Warn, unless it is nil, receives a message if something was omitted, or may have changed since the save.
	Warn func(message string)
}

// Change is one difference from the base. The sandbox chooses the paths: escape them for terminals.
type Change struct {
	// Type is A (added), M (modified), D (deleted), R (a renamed directory) or ! (changes are omitted, for Reason).
	Type string `json:"type"`
	// Path ends with a slash for a directory. From is the earlier path of a renamed one.
	Path   string `json:"path"`
	From   string `json:"from,omitempty"`
	Reason string `json:"reason,omitempty"`
	// RawPath and RawFrom are set for a path that is not UTF-8.
	RawPath []byte `json:"path_base64,omitempty"`
	RawFrom []byte `json:"from_base64,omitempty"`
}

// Diff returns the changes, depth-first and sorted by name.
func (e Export) Diff(ctx context.Context) (changes []Change, _ error) {
	var lines bytes.Buffer
	if err := e.download(ctx, &lines, export.Diff, ""); err != nil {
		return nil, err
	}
	for decoder := json.NewDecoder(&lines); decoder.More(); {
		var change Change
		if err := decoder.Decode(&change); err != nil {
			return nil, fmt.Errorf("decode the list of changes: %w", err)
		}
		changes = append(changes, change)
	}
	return changes, nil
}

// Tar writes the added and modified files as a tar that is safe to unpack into an empty directory. Its member
// .node-mounts-changes.jsonl, if any, lists the other changes. withGit includes .git and Git's settings and hooks
// elsewhere, with which Git runs the sandbox's code.
func (e Export) Tar(ctx context.Context, w io.Writer, withGit bool) error {
	if withGit {
		return e.download(ctx, w, export.TarWithGit, "")
	}
	return e.download(ctx, w, export.Tar, "")
}

// File writes the content of one added or modified file.
func (e Export) File(ctx context.Context, w io.Writer, path string) error {
	return e.download(ctx, w, export.File, path)
}

func (e Export) download(ctx context.Context, w io.Writer, format, path string) error {
	token := rand.Text()
	o := &v1alpha1.MountExport{ObjectMeta: metav1.ObjectMeta{Name: export.Name(token)}, Spec: e.Spec}
	o.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("MountExport"))
	o, err := send[v1alpha1.MountExport](ctx, withJSON(e.API.Post()), exportsResource, e.Namespace, o)
	if err != nil {
		return fmt.Errorf("request an export: %w", err)
	}
	response, err := e.connect(ctx, o, token, format, path)
	if err != nil {
		_ = remove(ctx, e.API, exportsResource, o, &metav1.DeleteOptions{}) // or it expires
		return fmt.Errorf("connect to the snapshot controller: %w", err)
	}
	defer response.Close()
	result, err := export.Copy(w, response)
	if result.Reason != "" {
		return &MountError{Reason: result.Reason, Message: result.Message}
	}
	if result.Message != "" && e.Warn != nil {
		e.Warn(result.Message)
	}
	return err
}

// connect waits until the snapshot controller has accepted an export, and requests its content.
func (e Export) connect(ctx context.Context, o *v1alpha1.MountExport, token, format, path string) (io.ReadCloser, error) {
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
	const retries = 120 // one each second, while the server is busy
	namespace, service, _ := strings.Cut(o.Status.Service, "/")
	return e.API.Get().AbsPath("/api/v1").Namespace(namespace).Resource("services").Name("https:"+service+":exports").
		SubResource("proxy").Suffix(format).Param("path", path).MaxRetries(retries).
		SetHeader(export.Header, e.Namespace+"/"+string(o.UID)+"/"+token).Stream(ctx)
}
