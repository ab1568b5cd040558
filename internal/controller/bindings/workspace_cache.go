package bindings

import (
	"encoding/json"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// idleWorkspace is the cached form of a Workspace that no node holds. Nearly all workspaces are idle, and are rarely
// read. Most of their fields are empty, so their JSON takes less than half the memory of the decoded object.
type idleWorkspace struct {
	metav1.ObjectMeta
	owner   v1alpha1.Access
	isHome  bool
	content string // a workspaceContent as JSON
}

type workspaceContent struct {
	Spec   *v1alpha1.WorkspaceSpec   `json:"spec"`
	Status *v1alpha1.WorkspaceStatus `json:"status"`
}

// GetObjectKind implements runtime.Object.
func (*idleWorkspace) GetObjectKind() schema.ObjectKind { return schema.EmptyObjectKind }

// DeepCopyObject implements runtime.Object.
func (w *idleWorkspace) DeepCopyObject() runtime.Object {
	return &idleWorkspace{ObjectMeta: *w.DeepCopy(), owner: *w.owner.DeepCopy(), isHome: w.isHome, content: w.content}
}

// compactWorkspace is the cache transform for Workspaces. It drops the parts of the status that only inform users, and
// turns a Workspace without a writer into an *idleWorkspace.
func compactWorkspace(o any) (any, error) {
	o, err := informers.StripMetadata(o)
	w, isDecoded := o.(*v1alpha1.Workspace)
	if !isDecoded {
		return o, err
	}
	w.Status.Checkpoint = v1alpha1.Checkpoint{}
	w.Status.SaveRequestCheckpoint = v1alpha1.Checkpoint{}
	w.Status.Rewind = v1alpha1.RewindResult{RequestResult: w.Status.Rewind.RequestResult}
	w.Status.Inodes = v1alpha1.Inodes{}
	w.Status.Check = v1alpha1.Check{}
	w.Status.Pins, w.Status.Forks = nil, nil
	w.Status.SavedAt, w.Status.LastUsedAt = nil, nil
	if w.Status.Writer != "" {
		return w, nil
	}
	content, _ := json.Marshal(workspaceContent{&w.Spec, &w.Status}) // cannot fail for these types
	return &idleWorkspace{ObjectMeta: w.ObjectMeta, owner: w.Spec.Access, isHome: w.IsHome(), content: string(content)}, nil
}

// expand returns the Workspace, or a placeholder if it cannot be decoded again. That happens to a time that its zone
// moves beyond the year 9999.
func (w *idleWorkspace) expand() *v1alpha1.Workspace {
	expanded := &v1alpha1.Workspace{ObjectMeta: w.ObjectMeta}
	if err := json.Unmarshal([]byte(w.content), &workspaceContent{&expanded.Spec, &expanded.Status}); err != nil {
		expanded = &v1alpha1.Workspace{ObjectMeta: w.ObjectMeta, Spec: v1alpha1.WorkspaceSpec{Access: w.owner}}
		expanded.Annotations = map[string]string{decode.Annotation: "the Workspace " + w.Name + " cannot be decoded: " + err.Error()}
	}
	return expanded
}

// cachedWorkspace returns a Workspace from the cache, or nil. It must not be modified.
func (s *shared) cachedWorkspace(namespace, name string) *v1alpha1.Workspace {
	switch w := s.workspaces.Get(namespace, name).(type) {
	case *idleWorkspace:
		return w.expand()
	case *v1alpha1.Workspace:
		return w
	}
	return nil
}

// ownerOf returns the policy and the user of a cached object.
func ownerOf(o any) v1alpha1.Access {
	if w, isIdle := o.(*idleWorkspace); isIdle {
		return w.owner
	}
	return access.Of(o)
}

// isHome reports whether a cached object is the workspace that keeps a sandbox's $HOME.
func isHome(o any) bool {
	switch w := o.(type) {
	case *idleWorkspace:
		return w.isHome
	case *v1alpha1.Workspace:
		return w.IsHome()
	}
	return false
}
