package catalog

import (
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file converts between what a record and what an API object show about a directory's content.

// RetainedSpec returns the base and the size from the spec of the workspace that a record describes.
func RetainedSpec(head records.Record) *v1alpha1.RetainedWorkspaceSpec {
	stored := head.Object
	spec := &v1alpha1.RetainedWorkspaceSpec{Revision: stored.Origin.Revision, Size: resource.NewQuantity(stored.Size, resource.BinarySI), Temporary: stored.Temporary}
	if origin := stored.Origin.Fork; origin.ID != "" {
		spec.Fork = &v1alpha1.ForkSource{Workspace: origin.Name, Checkpoint: origin.Checkpoint, Digest: origin.Root.String(), Persistent: !stored.Temporary}
		return spec
	}
	if ref, err := grant.ParseObjectRef(stored.Origin.Snapshot); err == nil {
		spec.Snapshot = &v1alpha1.SnapshotSource{Name: ref.Name}
		return spec
	}
	base := v1alpha1.BaseOf(stored.Origin.Base, stored.Origin.Secret)
	spec.Git, spec.Image = base.Git, base.Image
	spec.ImageDigest = grant.ImageDigest(head.Base.Source)
	if spec.Git != nil {
		spec.Git.Branch = stored.Origin.Branch
	}
	return spec
}

// SameRepository reports whether two image references differ only in their spelling, tag or digest.
func SameRepository(a, b string) bool {
	first, _ := grant.SplitImage(a)
	second, _ := grant.SplitImage(b)
	return slices.Equal(first, second)
}

// DescribeOrigin names a base for a user.
func DescribeOrigin(origin records.Origin) string {
	if origin.Fork.ID != "" {
		return fmt.Sprintf("the checkpoint %d of the workspace %s", origin.Fork.Checkpoint, origin.Fork.Name)
	}
	if ref, err := grant.ParseObjectRef(origin.Snapshot); err == nil {
		return "the snapshot " + ref.Name
	}
	if origin.Base.Kind == grant.KindGit { // with the whole commit, which a spec needs
		return origin.Base.Source + "@" + origin.Base.Revision
	}
	return origin.Base.String()
}

// GitBaseBytes returns what the Git base of a workspace counts against limits.stored. Only a node learns its size, so
// the largest possible checkout is charged for as long as a node may still store it (docs/design/store.md#git-bases).
func GitBaseBytes(head records.Record, checkoutSize int64) int64 {
	stored := pack.TotalSize(head.Git.Packs)
	isIntact := head.Git.Exists() && !head.HasDamagedGit()
	if isIntact || head.IsFork() || head.Object.Origin.Base.Kind != grant.KindGit {
		return stored
	}
	return stored + checkoutSize
}

// HistoryBytes returns what the history of a workspace counts against limits.stored. That is its budget, or what the packs
// still take beyond the workspace's own share, because only the next prune applies a lowered budget.
func HistoryBytes(head records.Record) int64 {
	beyondShare := pack.TotalSize(head.Packs) - grant.StoreFactor*head.Object.Size
	return max(grant.HistoryBudget(head.Object.Size, head.Object.HistoryBudget), beyondShare)
}

// KeepOf returns the numbers of checkpoints that a spec.history keeps.
func KeepOf(history v1alpha1.History) records.Keep {
	history = history.Or(HistoryOf(records.Keep{}))
	return records.Keep{Last: int(history.KeepLast), Hourly: int(*history.KeepHourly), Daily: int(*history.KeepDaily)}.Effective()
}

// HistoryOf returns the spec.history that keeps these numbers of checkpoints.
func HistoryOf(keep records.Keep) v1alpha1.History {
	keep = keep.Effective()
	return v1alpha1.History{KeepLast: int32(keep.Last), KeepHourly: new(int32(keep.Hourly)), KeepDaily: new(int32(keep.Daily))}
}

// RootOf parses a digest. It returns zero for one that is empty or invalid; the API server validates those in a spec.
func RootOf(digest v1alpha1.Digest) pack.Digest {
	root, _ := pack.ParseDigest(digest)
	return root
}

// SnapshotEntry describes a snapshot as a grant entry. Its base is unset until its checkpoint has been selected.
func SnapshotEntry(s *v1alpha1.MountSnapshot) grant.Mount {
	m := v1alpha1.Mount{Snapshot: &v1alpha1.SnapshotSource{}}.FromSnapshot(s)
	m.Snapshot = s.Ref()
	return m
}

// TakeoverAllowed reports whether a workspace is locked by a writer from which the next Pod may take it over.
func TakeoverAllowed(w *v1alpha1.Workspace) bool {
	return w.Status.Writer != "" && w.Status.Takeover == w.Status.Writer
}
