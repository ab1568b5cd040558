package workspaces

import (
	"context"
	"fmt"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// adopt prepares a workspace with retained data, and returns the head. The data keeps its base and its size, and is
// charged already, so neither the base nor room under the limits is needed. A larger spec.size is a growth, which follows.
func (r *reconciler) adopt(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory, allowed permission) (head records.Record, err error) {
	if dir.State == catalog.Unreadable {
		return head, access.Problemf(v1alpha1.ReasonRetainedDataConflict,
			"the store has data of a Workspace with this name that cannot be read (%v): ask an administrator to restore the directory %s from a backup, or to purge it; or choose another name", dir.Err, dir.ID)
	}
	if err := r.retention.CheckAdoption(ctx, w, dir, allowed.namespace); err != nil {
		return head, err
	}
	if err := retention.CheckPolicy(w, dir); err != nil {
		return head, err
	}
	if isTemporary := dir.Head.Object.Temporary; isTemporary != w.Spec.IsTemporary() {
		setting := fmt.Sprint("temporary to ", isTemporary)
		if dir.Head.IsFork() && !isTemporary {
			setting += " and fork.persistent to true"
		}
		return head, access.Problemf(v1alpha1.ReasonRetainedDataConflict,
			"an earlier Workspace of this name has left retained data: set %s to get it back, choose another name, or purge it with `node-mounts retained purge %s -n %s`", setting, w.Name, w.Namespace)
	}
	if !continuesBase(w.Spec, catalog.RetainedSpec(dir.Head)) {
		return head, access.Problemf(v1alpha1.ReasonRetainedDataConflict,
			"the retained data of an earlier Workspace of this name has another base, %s: use that base to get it back, choose another name, or purge it with `node-mounts retained purge %s -n %s`",
			catalog.DescribeOrigin(dir.Head.Object.Origin), w.Name, w.Namespace)
	}
	setAdoptedContent(w, dir)
	var newSize int64 // under its own policy, the data keeps its size even if maxSize has been lowered
	if dir.Owner().Policy != w.Spec.PolicyName() {
		newSize = dir.Head.Object.Size
	}
	if _, err := allowed.decide(w, newSize, 0); err != nil {
		return head, err
	}
	if head, err = r.retention.Adopt(ctx, w, dir, allowed.namespace); err != nil {
		return head, err
	}
	setGitBase(&w.Status, head, r.GitCheckoutSize)
	setImageBase(w, head)
	inheritResults(w, head)
	return head, nil
}

// continuesBase reports whether a spec continues retained data. The rule is that of a template, so a revision may have
// moved, and the same commit or digest may come from another location.
func continuesBase(spec v1alpha1.WorkspaceSpec, retained *v1alpha1.RetainedWorkspaceSpec) bool {
	template := v1alpha1.WorkspaceTemplate{Git: spec.Git, Revision: spec.Revision, Image: spec.Image, Snapshot: spec.Snapshot, Fork: spec.Fork, Temporary: spec.Temporary}
	if spec.StartsEmpty() {
		template.Empty = &v1alpha1.EmptySource{}
	}
	if spec.InheritsBase() {
		template.Image = nil // it is only a location
	}
	return template.Continues(retained.Spec(spec.Access).WithImageDigest(retained.ImageDigest))
}

// setAdoptedContent sets the directory, the size and the base in the status. The base keeps the URL of the spec for the
// policy's check: an adoption reveals no file, and a mount needs that URL to have served the commit.
func setAdoptedContent(w *v1alpha1.Workspace, dir catalog.Directory) {
	status, head := &w.Status, dir.Head
	origin := head.Object.Origin
	status.StoreID, status.ObjectUID = dir.ID, w.UID
	status.Size = resource.NewQuantity(head.Object.Size, resource.BinarySI)
	status.HistoryBytes = statusNumber(catalog.HistoryBytes(head))
	status.Base = v1alpha1.BaseOf(origin.Base, origin.Secret)
	if git := catalog.RetainedSpec(head).Git; git != nil && !isSameCheckout(*git, *w.Spec.Git) {
		status.Git = git
	}
	if origin.Snapshot != "" {
		status.Snapshot = v1alpha1.BaseSnapshot{Ref: origin.Snapshot, Bytes: pack.TotalSize(head.Snapshot.Packs), DiskBytes: head.Snapshot.DiskBytes, Shared: origin.SnapshotIsShared}
	}
	setBaseFromSpec(w)
}

func isSameCheckout(a, b v1alpha1.GitSource) bool {
	return a.Commit == b.Commit && a.Branch == b.Branch && a.Depth == b.Depth
}
