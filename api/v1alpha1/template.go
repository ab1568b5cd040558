package v1alpha1

import (
	"cmp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
)

// UnresolvedCommit is the git.commit of a [WorkspaceTemplate] whose revision has not been looked up. Such a template
// continues a workspace without a request to the Git server, but cannot create one.
const UnresolvedCommit = "0000000000000000000000000000000000000000"

// WorkspaceTemplate describes the Workspace that a mount needs. The controller applies each version of the template
// once.
//
// A missing Workspace is created if the template sets a base (git, image, snapshot, fork or empty), a size or
// temporary. The Workspace inherits the policy, user and author of the MountBinding, and outlives the binding. If
// retained data with the same name and owner matches the template, the new Workspace adopts that data and its base.
//
// An existing Workspace is reused if its base matches the template, or if the template sets no base. The template can
// increase the size, and updates saveIntervalSeconds, idleTTLSeconds, history and the base's secretName. The same
// commit or image digest matches under any URL or repository, and the Workspace switches to the template's location.
//
// A Workspace with a different base is replaced if no node has ever opened it. Otherwise the mount fails with the
// reason WorkspaceConflict.
//
// +kubebuilder:validation:AtMostOneOf=git;image;snapshot;fork;empty
// +kubebuilder:validation:XValidation:rule=`(!has(self.git) || !self.git.url.contains('$(')) && (!has(self.image) || !self.image.reference.contains('$('))`,message="git.url and image.reference must not have variables, because the base is the same in every Pod"
// +kubebuilder:validation:XValidation:rule=`!has(self.revision) || has(self.git)`,message="requires git",fieldPath=".revision"
// +kubebuilder:validation:XValidation:rule=`!self.?temporary.orValue(false) || !self.?fork.?persistent.orValue(false)`,message="a persistent fork cannot be temporary: omit one of the two",fieldPath=".temporary"
type WorkspaceTemplate struct {
	// git is the Git commit to start from. If branch or depth is omitted, it is not compared with an existing
	// workspace.
	//
	// +optional
	Git *GitSource `json:"git,omitempty"`
	// revision is the branch or tag that git.commit was resolved from. An existing workspace that started from the same
	// revision is reused, even if the revision now points to another commit. HEAD matches any workspace of the
	// repository. In both cases, git.commit may be 40 zeros.
	//
	// +optional
	Revision Revision `json:"revision,omitempty"`
	// image is the OCI image to start from.
	//
	// +optional
	Image *ImageSource `json:"image,omitempty"`
	// snapshot is the MountSnapshot to start from.
	//
	// +optional
	Snapshot *SnapshotSource `json:"snapshot,omitempty"`
	// fork is the checkpoint of another Workspace to start from.
	//
	// +optional
	Fork *ForkSource `json:"fork,omitempty"`
	// empty requires a workspace that started without files.
	//
	// +optional
	Empty *EmptySource `json:"empty,omitempty"`

	// temporary purges the workspace's files when the workspace is deleted, and makes idleTTLSeconds default to one
	// day. If the template can create a workspace, an existing workspace is reused only if it agrees with this field.
	//
	// +optional
	Temporary bool `json:"temporary,omitzero"`
	// size is the minimum size of the workspace, from 16Mi to 4Ti. A smaller workspace is grown.
	//
	// +kubebuilder:validation:XValidation:rule=`self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))`,message="must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or T without a B, such as 500Mi or 1.5Gi"
	// +kubebuilder:validation:Schemaless
	// +kubebuilder:validation:Type=string
	// +kubebuilder:validation:MaxLength=32
	// +optional
	Size *resource.Quantity `json:"size,omitempty"`
	// saveIntervalSeconds is the time between automatic saves while the workspace is mounted. A new workspace defaults
	// to 60, or up to 300 after a slow save.
	//
	// +kubebuilder:validation:Minimum=5
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	SaveIntervalSeconds int32 `json:"saveIntervalSeconds,omitempty"`
	// history defines which checkpoints are kept. Omitted fields keep their current values in an existing workspace.
	//
	// +optional
	History History `json:"history,omitzero"`
	// idleTTLSeconds deletes the workspace after it has been unused for this long. Omitting the field keeps the current
	// TTL of an existing workspace.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	IdleTTLSeconds int32 `json:"idleTTLSeconds,omitempty"`
	// attempt is a counter. Increase it to apply an unchanged template again, for example after the Workspace was
	// deleted.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=2147483647
	// +optional
	Attempt int32 `json:"attempt,omitempty"`

	// HomeOf is set only by [MountBinding.AddHome]. Such a template creates a workspace, and continues any.
	HomeOf string `json:"-"`
}

// Revision is a branch, a tag or HEAD.
//
// +kubebuilder:validation:MinLength=1
// +kubebuilder:validation:MaxLength=256
type Revision = string

// HasBase reports whether the template specifies what the workspace starts from.
func (t *WorkspaceTemplate) HasBase() bool {
	hasFiles := t.Git != nil || t.Image != nil || t.Snapshot != nil
	return hasFiles || t.Fork != nil || t.Empty != nil
}

// CanCreate reports whether the template asks for a missing workspace to be created. A name alone does not, because it
// may be mistyped.
func (t *WorkspaceTemplate) CanCreate() bool {
	return t.HasBase() || t.Size != nil || t.Temporary || t.HomeOf != ""
}

// Continues reports whether the template can reuse a workspace with this spec: either the bases match, or the template
// sets no base. A template that can create a workspace must also agree on whether the workspace is temporary, because
// that decides whether the files are retained or purged.
func (t *WorkspaceTemplate) Continues(s WorkspaceSpec) bool {
	switch {
	case t.HomeOf != "":
		return true
	case t.DiffersInLifetime(s):
		return false
	case t.Fork != nil:
		return s.Fork != nil && t.continuesFork(*s.Fork)
	case t.Git != nil:
		return s.Git != nil && t.continuesRepository(s)
	case t.Image != nil:
		return s.Image != nil && !s.InheritsBase() && t.continuesImage(s.Image)
	case t.Snapshot != nil:
		return s.Snapshot != nil && s.Snapshot.Name == t.Snapshot.Name
	case t.Empty != nil:
		return s.StartsEmpty()
	}
	return true
}

// DiffersInLifetime reports whether one of the template and the spec is temporary, and the other is not. A fork that sets
// neither temporary nor persistent agrees with both.
func (t *WorkspaceTemplate) DiffersInLifetime(s WorkspaceSpec) bool {
	if t.Fork != nil {
		lacksPersistence := t.Fork.Persistent && s.Temporary
		lacksExpiry := t.Temporary && !s.IsTemporary()
		return lacksPersistence || lacksExpiry
	}
	return t.CanCreate() && t.Temporary != s.IsTemporary()
}

func (t *WorkspaceTemplate) continuesFork(existing ForkSource) bool {
	digestsAgree := t.Fork.Digest == existing.Digest || t.Fork.Digest == "" || existing.Digest == ""
	return t.Fork.Workspace == existing.Workspace && t.Fork.Checkpoint == existing.Checkpoint && digestsAgree
}

func (t *WorkspaceTemplate) continuesImage(existing *ImageSource) bool {
	if digest := t.Image.digest(); digest != "" {
		return digest == existing.digest()
	}
	tagged, _, _ := strings.Cut(existing.Reference, "@")
	return t.Image.Reference == tagged
}

func (t *WorkspaceTemplate) continuesRepository(s WorkspaceSpec) bool {
	sameCommit := t.Git.Commit == s.Git.Commit
	if !isSameRepository(t.Git.URL, s.Git.URL) && !sameCommit {
		return false
	}
	sameBranch := t.Git.Branch == "" || t.Git.Branch == s.Git.Branch
	sameDepth := t.Git.Depth == 0 || t.Git.Depth == s.Git.Depth
	if !sameBranch || !sameDepth {
		return false
	}
	revision := cmp.Or(t.Revision, t.Git.Commit)
	return sameCommit || slices.Contains([]string{"HEAD", s.Revision, s.Git.Branch}, revision)
}

// isSameRepository ignores the endings ".git" and "/", of which forges show some and accept all.
func isSameRepository(a, b string) bool {
	trim := func(url string) string { return strings.TrimSuffix(strings.TrimRight(url, "/"), ".git") }
	return trim(a) == trim(b)
}

// Spec returns the spec of the Workspace that the template creates for a MountBinding with this access.
func (t *WorkspaceTemplate) Spec(access Access) WorkspaceSpec {
	spec := WorkspaceSpec{
		Access: access, FromTemplate: true,
		Git: t.Git, Revision: t.Revision, Image: t.Image, Snapshot: t.Snapshot, Fork: t.Fork, Temporary: t.Temporary,
		Size: t.Size, SaveIntervalSeconds: t.SaveIntervalSeconds, IdleTTLSeconds: t.IdleTTLSeconds, History: t.History,
	}
	return *spec.DeepCopy()
}

// WorkspaceMountStatus describes the workspace at one target of a MountBinding.
type WorkspaceMountStatus struct {
	// target is the mount's target.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=383
	// +required
	Target string `json:"target,omitempty"`
	// name is the name of the Workspace.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=253
	// +required
	Name string `json:"name,omitempty"`
	// appliedTemplate is a digest of the mount's template, once the controller has applied it.
	//
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	// +optional
	AppliedTemplate string `json:"appliedTemplate,omitempty"`
	// created is true if the mount's template created the Workspace.
	//
	// +optional
	Created bool `json:"created,omitzero"`
	// writer is the ID of the workspace's writable copy in the selected Pod. It is set from the mount until the final
	// save is stored.
	//
	// +optional
	Writer WriterID `json:"writer,omitempty"`
	// awaitedRecord is the number of the last store record that the writer reported. It is set while the Workspace's
	// status does not show the writer yet. The final save is not confirmed until the Workspace's status.record reaches
	// this number.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	AwaitedRecord int64 `json:"awaitedRecord,omitempty"`
	// totalBytes estimates the size of a long save or restore that the mount or the unmount waits for.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	TotalBytes int64 `json:"totalBytes,omitempty"`
	// writtenBytes is how many of the totalBytes have been written.
	//
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9007199254740991
	// +optional
	WrittenBytes int64 `json:"writtenBytes,omitempty"`
}

// IsReleased reports whether the status of w confirms that the mount's writer released the workspace.
func (s WorkspaceMountStatus) IsReleased(w *Workspace) bool {
	return w.Status.Writer != s.Writer && w.Status.Record >= s.AwaitedRecord
}
